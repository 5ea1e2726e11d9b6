//! Prevents a client from using a lock server that belongs to another cluster.
//!
//! A server that has lost its state and founded a new cluster can still have a valid certificate. Such a server would
//! grant locks that are held in the real cluster, and would reject live sessions as unknown. So if the client's CA file
//! names a cluster id, the client compares each server's cluster id with it before an RPC.

use glockwork_net::internal::TrustedCluster;
use glockwork_proto::wire::founding_client::FoundingClient;
use glockwork_proto::{convert, render, wire};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::tls::Tls;

/// Asks a server for its cluster's id.
///
/// # Errors
/// If the call fails, or the server has no cluster yet.
pub async fn cluster_id(channel: Channel) -> Result<u128, Status> {
    // Use an `Introduction` from a nonexistent server. Servers of all versions reply to it, and do not record it,
    // because its sender is not one of their peers.
    let stranger = wire::Introduction {
        server: u64::MAX,
        identity: render::identity(0),
        ..wire::Introduction::default()
    };
    let reply = FoundingClient::new(channel).introduce(stranger).await?;
    let reply = convert::introduction(reply.into_inner());
    let reply = reply.map_err(|error| Status::internal(error.to_string()))?;
    let waits = || Status::unavailable("it has not found its cluster yet; see its log");
    reply.cluster.ok_or_else(waits)
}

/// Checks a server before a call. The result must not be cached, because a channel reconnects without notice.
///
/// # Errors
/// If `tls` names a cluster, and the server does not show that it belongs to that cluster.
pub async fn check_cluster(channel: &Channel, tls: Option<&Tls>) -> Result<(), Status> {
    let Some(tls) = tls else { return Ok(()) };
    let TrustedCluster::Only(ours) = tls.0.current().cluster() else {
        return Ok(());
    };
    // Boxed, so that the calls of other clients stay small.
    let theirs = match Box::pin(cluster_id(channel.clone())).await {
        // Only a host's certificate may ask for the id. Other clients may use a copy of a host's CA file.
        Err(status) if status.code() == Code::PermissionDenied => return Ok(()),
        asked => asked?,
    };
    // `dlm-server force-single` may have changed the id since the file was read.
    if theirs == ours || Box::pin(tls.0.fresh()).await.cluster() == TrustedCluster::Only(theirs) {
        return Ok(());
    }
    Err(Status::unavailable(format!(
        "it belongs to cluster {theirs:032x}, and this host to {ours:032x}; see \"A disk fails\" in docs/troubleshooting.md"
    )))
}
