//! Asks a lock server for its slot map, so that a test can find the master of each lock. Lock names hash to slots, and
//! the map assigns each slot to one server, its master.

use std::time::Duration;

use dlm_core::link::SlotMap;
use dlm_core::{LockspaceId, ResourceName, SlotId};
use glockwork_proto::cluster::CallOutcome;
use glockwork_proto::convert;
use glockwork_proto::wire::MapRequest;
use glockwork_proto::wire::cluster_client::ClusterClient;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

/// The timeout for an answer. A suspended server never answers.
const ANSWER_WAIT: Duration = Duration::from_millis(500);

/// A connection to one server, for repeated requests of its slot map.
#[derive(Clone, Debug)]
pub struct Masters(ClusterClient<Channel>);

impl Masters {
    /// Connects to the server at `endpoint`. Returns `None` if that fails.
    pub async fn at(endpoint: &str) -> Option<Self> {
        let transport = Endpoint::from_shared(format!("http://{endpoint}")).ok()?;
        let connecting = timeout(ANSWER_WAIT, transport.connect());
        let channel = connecting.await.ok()?.ok()?;
        Some(Self(ClusterClient::new(channel)))
    }

    /// Returns the server's current slot map, or `None` if the request fails.
    pub async fn map(&mut self) -> Option<SlotMap> {
        let asking = self.0.map(MapRequest::default());
        let reply = timeout(ANSWER_WAIT, asking).await.ok()?.ok()?.into_inner();
        match convert::map_reply(reply).ok()? {
            CallOutcome::Done(map) => Some(map),
            CallOutcome::Leader(_) | CallOutcome::Refused(_) => None,
        }
    }
}

/// Returns the server that masters a lock, if any.
#[must_use]
pub fn master_of(map: &SlotMap, lockspace: LockspaceId, name: &str) -> Option<usize> {
    let name = ResourceName::new(name.as_bytes()).expect("the name of a lock");
    let slot = SlotId::of(lockspace, &name);
    let place = map.slots.iter().find(|place| place.slot == slot)?;
    let server = place.master.as_ref()?.server;
    usize::try_from(server.0).ok()
}

/// Counts the slots that a server masters.
#[must_use]
pub fn slots_of(map: &SlotMap, server: usize) -> usize {
    let masters = map.slots.iter().filter_map(|place| place.master.as_ref());
    masters.filter(|it| it.server.0 == server as u64).count()
}

/// Counts the slots that are not served.
#[must_use]
pub fn not_served(map: &SlotMap) -> usize {
    map.slots.iter().filter(|place| !place.serving).count()
}
