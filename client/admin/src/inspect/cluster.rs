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
    let (endpoint, reply) = status(servers).await?;
    ClusterStatus::try_from(reply).map_err(|why| unreadable(&endpoint, why))
}

/// Returns whether the leader says that it has a fence command. Servers of earlier versions do not say so.
///
/// # Errors
/// As [`cluster`].
pub async fn has_fence_command(servers: &Servers) -> Result<bool, InspectError> {
    Ok(status(servers).await?.1.fence_command)
}

async fn status(servers: &Servers) -> Result<(String, wire::ClusterStatusReply), InspectError> {
    let (endpoint, channel) = channel(servers).await?;
    let mut client = ClusterClient::new(channel);
    let asking = client.status(wire::ClusterStatusRequest::default());
    let reply = answer(&endpoint, asking).await?;
    Ok((endpoint, reply))
}
