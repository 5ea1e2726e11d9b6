//! The cluster's status: servers, sessions, slots and blocked work.

use dlm_locks::Servers;
use glockwork_proto::wire;
use glockwork_proto::wire::cluster_client::ClusterClient;
use glockwork_views::ClusterStatus;

use super::{InspectError, answer, channel, unreadable};

/// Fetches the cluster's status from any of its servers.
///
/// # Errors
/// [`InspectError`]; [`InspectError::Unknown`] if the server has no cluster service.
pub async fn cluster(servers: &Servers) -> Result<ClusterStatus, InspectError> {
    let (endpoint, channel) = channel(servers).await?;
    let mut client = ClusterClient::new(channel);
    let asking = client.status(wire::ClusterStatusRequest::default());
    let reply = answer(&endpoint, asking).await?;
    ClusterStatus::try_from(reply).map_err(|why| unreadable(&endpoint, why))
}
