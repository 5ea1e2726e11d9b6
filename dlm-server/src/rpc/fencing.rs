//! Implements `Servers`, which gives fences access to the loop and the other servers.

use std::sync::Arc;
use std::time::Duration;

use dlm_core::{ServerId, SessionId};
use glockwork_net::address::certified_host;
use glockwork_proto::wire;
use tokio::time::sleep;

use super::context::ServiceContext;
use crate::aside;
use crate::fence::servers::{Servers, Sighting};
use crate::inspect::Look;

/// How often, and how many times, a leader looks whether it has handed over. Raft gives up after an election timeout.
const HAND_OVER_LOOK: Duration = Duration::from_millis(100);
const HAND_OVER_LOOKS: u32 = 10;

#[tonic::async_trait]
impl Servers for Arc<ServiceContext> {
    async fn leader_for(&self, session: SessionId) -> Result<ServerId, String> {
        let is_due = self.look(move |machine, _| {
            let mut wanted = machine.state().fences_wanted();
            machine.replica().knows_all() && wanted.any(|(dead, _)| dead == session)
        });
        match is_due.await.map_err(|error| error.to_string())? {
            true => Ok(self.server),
            false => Err("the leader has changed, or the session needs no fence any more".into()),
        }
    }

    async fn voters(&self) -> Result<Vec<Sighting>, String> {
        let context = Arc::clone(self);
        let status =
            aside::run(async move { context.status(wire::ClusterStatusRequest::default()).await });
        let reports = status.await.map_err(|error| error.to_string())?.reports;
        let voters = self.look(move |machine, _| {
            let voters = machine
                .replica()
                .members()
                .iter()
                .filter(|(_, one)| one.voter);
            let sighting = |(server, _): (ServerId, _)| {
                let report = reports.iter().find(|report| report.server == server.0);
                let known = machine.state().servers().get(&server);
                let peer =
                    known.map(|known| certified_host(known.peer_endpoint.as_str()).to_owned());
                let own = report.map(|report| report.host.clone());
                let hosts = peer.into_iter().chain(own).collect();
                let runs = report.is_some();
                Sighting {
                    server,
                    runs,
                    hosts,
                }
            };
            voters.map(sighting).collect()
        });
        voters.await.map_err(|error| error.to_string())
    }

    async fn hand_over(&self, to: ServerId) -> bool {
        let Ok(handle) = self.handle() else {
            return false;
        };
        handle.hand_over(to).await;
        for _ in 0..HAND_OVER_LOOKS {
            sleep(HAND_OVER_LOOK).await;
            if handle.look(|machine, _| machine.leader()).await.ok() != Some(Some(self.server)) {
                return true;
            }
        }
        false
    }
}
