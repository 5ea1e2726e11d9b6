//! Implements `Servers`, which the leader uses before it fences (switches off) a dead session's host. That host may
//! also run a Raft voter, so the leader checks which voters run and where, and can hand over its leadership.
//! `look` runs a closure on the server's state machine.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dlm_core::call::CallAnswer;
use dlm_core::{ServerId, SessionId};
use glockwork_net::address::certified_host;
use glockwork_proto::wire;
use tokio::time::sleep;

use super::context::ServiceContext;
use crate::aside;
use crate::fence::reboots::GRACE;
use crate::fence::servers::{Servers, VoterStatus};
use crate::inspect::Look;

/// The interval for polling the server's Raft state.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How many times a leader checks whether its handover has succeeded. Raft gives up after an election timeout.
const HAND_OVER_POLLS: u32 = 10;

#[tonic::async_trait]
impl Servers for Arc<ServiceContext> {
    async fn leader_for(&self, session: SessionId) -> Result<ServerId, String> {
        loop {
            let is_current = self.look(move |machine, _| {
                let mut wanted = machine.state().fences_wanted();
                let leads = machine.leader() == Some(machine.server());
                let is_due = leads && wanted.any(|(dead, _)| dead == session);
                is_due.then(|| machine.replica().knows_all())
            });
            match is_current.await.map_err(|error| error.to_string())? {
                Some(true) => return Ok(self.server),
                // This leader has not yet applied its predecessors' entries, but soon does or steps down. Wait, because
                // an error would cost this fence its place in the queue of fences.
                Some(false) => sleep(POLL_INTERVAL).await,
                None => {
                    return Err(
                        "the leader has changed, or the session needs no fence any more".into(),
                    );
                }
            }
        }
    }

    async fn is_attested(&self, session: SessionId) -> Result<bool, String> {
        if !self.reboots.take(session) {
            return Ok(false);
        }
        let began = Instant::now();
        while began.elapsed() < GRACE {
            sleep(POLL_INTERVAL).await;
            let is_wanted = self.look(move |machine, _| {
                let mut wanted = machine.state().fences_wanted();
                wanted.any(|(dead, _)| dead == session)
            });
            if !is_wanted.await.map_err(|error| error.to_string())? {
                return Ok(true);
            }
        }
        self.leader_for(session).await.map(|_| false)
    }

    async fn is_distrusted(&self, machine: &str) -> Result<bool, String> {
        let handle = self
            .handle()
            .map_err(|status| status.message().to_owned())?;
        // Once this empty entry is applied, so are the results of all earlier checks.
        let barrier = handle.propose_volumes(wire::VolumeTable::default()).await;
        if matches!(barrier, Ok(CallAnswer::NotLeader(_)) | Err(_)) {
            return Err("the leader has changed".into());
        }
        let host = machine.to_owned();
        let found = handle.look(move |machine, _| machine.state().distrusted().contains(&host));
        found.await.map_err(|error| error.to_string())
    }

    async fn set_distrusted(&self, machine: &str, is_distrusted: bool) {
        let (Ok(handle), host) = (self.handle(), machine.to_owned()) else {
            return;
        };
        // This fails only if the server is stopping.
        let _ = handle
            .tell(move |machine, _| machine.set_distrusted(host, is_distrusted))
            .await;
    }

    async fn voters(&self) -> Result<Vec<VoterStatus>, String> {
        let context = Self::clone(self);
        let status =
            aside::run(async move { context.status(wire::ClusterStatusRequest::default()).await });
        let reports = status.await.map_err(|error| error.to_string())?.reports;
        let voters = self.look(move |machine, _| {
            let voters = machine
                .replica()
                .members()
                .iter()
                .filter(|(_, one)| one.voter);
            let voter_status = |(server, _): (ServerId, _)| {
                let report = reports.iter().find(|report| report.server == server.0);
                let known = machine.state().servers().get(&server);
                let peer =
                    known.map(|known| certified_host(known.peer_endpoint.as_str()).to_owned());
                let own = report.map(|report| report.host.clone());
                let hosts = peer.into_iter().chain(own).collect();
                let runs = report.is_some();
                VoterStatus {
                    server,
                    runs,
                    hosts,
                }
            };
            voters.map(voter_status).collect()
        });
        voters.await.map_err(|error| error.to_string())
    }

    async fn hand_over(&self, to: ServerId) -> bool {
        let Ok(handle) = self.handle() else {
            return false;
        };
        handle.hand_over(to).await;
        for _ in 0..HAND_OVER_POLLS {
            sleep(POLL_INTERVAL).await;
            if handle.look(|machine, _| machine.leader()).await.ok() != Some(Some(self.server)) {
                return true;
            }
        }
        false
    }
}
