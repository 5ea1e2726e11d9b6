//! Prevents a client from using a lock server that belongs to another cluster.
//!
//! A server that has lost its state and founded a new cluster can still have its address and a valid certificate. Such
//! a server would grant locks that are held in the real cluster, and would reject live sessions as unknown. A client
//! therefore compares each server's cluster id with the id that it was given, either in its endpoints or in its CA
//! file. A client without an id compares its endpoints with each other. `session_cluster.rs` has the rules for a
//! session.

use std::time::Duration;

use dlm_core::cluster::Endpoint;
use glockwork_net::TrustedCluster;
use glockwork_proto::wire::founding_client::FoundingClient;
use glockwork_proto::{convert, render, wire};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::endpoints::{Servers, transport};
use crate::error::{ConnectError, Tried};
use crate::tls::Tls;

/// How long a survey waits for its first reply.
const FIRST_REPLY_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long it then waits until most endpoints have replied.
const MAJORITY_WAIT_MAX: Duration = Duration::from_millis(500);
/// How long it then waits for the other endpoints. A host that is down delays every client by this time.
const REST_WAIT_MAX: Duration = Duration::from_millis(50);

/// Asks a server for its cluster's id.
///
/// # Errors
/// If the call fails, or the server has no cluster yet.
pub async fn cluster_id(channel: Channel) -> Result<u128, Status> {
    // Use an `Introduction` from a nonexistent server. A server replies to it, and does not record it,
    // because its sender is not one of their peers.
    let stranger = wire::Introduction {
        server: glockwork_proto::internal::NOT_A_SERVER,
        identity: render::identity(0),
        ..wire::Introduction::default()
    };
    let reply = FoundingClient::new(channel).introduce(stranger).await?;
    let reply = convert::introduction(reply.into_inner());
    let reply = reply.map_err(|error| Status::internal(error.to_string()))?;
    let waits = || Status::unavailable("it has not found its cluster yet; see its log");
    Ok(reply.cluster.ok_or_else(waits)?.0)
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
        Err(status) if keeps_id_secret(&status) => return Ok(()),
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

/// Returns whether the error of [`cluster_id`] means that this client cannot learn the server's id. A server tells
/// it only to a certificate that may look at some lockspace.
pub(crate) fn keeps_id_secret(status: &Status) -> bool {
    status.code() == Code::PermissionDenied
}

/// Returns whether the CA file names the cluster.
pub(crate) fn names_cluster(tls: Option<&Tls>) -> bool {
    tls.is_some_and(|tls| matches!(tls.0.current().cluster(), TrustedCluster::Only(_)))
}

pub(crate) fn foreign(theirs: u128, ours: u128) -> Status {
    Status::unavailable(format!(
        "it belongs to cluster {theirs:032x}, and this client to {ours:032x}; see \"A server belongs to another \
         cluster\" in docs/troubleshooting.md"
    ))
}

/// Works like [`check_cluster`], and also checks the id in `servers`.
///
/// # Errors
/// If the server does not show that it belongs to the cluster.
pub async fn check_server(channel: &Channel, servers: &Servers) -> Result<(), Status> {
    check_cluster(channel, servers.tls()).await?;
    let Some(ours) = servers.cluster() else {
        return Ok(());
    };
    match Box::pin(cluster_id(channel.clone())).await {
        Ok(theirs) if theirs == ours => Ok(()),
        Ok(theirs) => Err(foreign(theirs, ours)),
        Err(status) if keeps_id_secret(&status) => Ok(()),
        Err(status) => Err(status),
    }
}

/// Asks all endpoints for their cluster's id, unless the client was given an id or has only one endpoint. Returns the
/// servers that have replied, with that id.
///
/// # Errors
/// [`ConnectError::Unreachable`] if the endpoints belong to different clusters.
pub async fn survey(servers: &Servers) -> Result<Vec<(Endpoint, u128)>, ConnectError> {
    let endpoints = servers.endpoints();
    if endpoints.len() < 2 || servers.cluster().is_some() || names_cluster(servers.tls()) {
        return Ok(Vec::new());
    }
    let mut asking = JoinSet::new();
    for (index, endpoint) in endpoints.iter().enumerate() {
        let channel = transport(endpoint, servers.tls())?.connect_lazy();
        asking.spawn(async move { (index, cluster_id(channel).await) });
    }
    let (mut replies, mut deadline) = (Vec::new(), Instant::now() + FIRST_REPLY_WAIT_MAX);
    while let Ok(Some(Ok((index, reply)))) = timeout_at(deadline, asking.join_next()).await {
        match reply {
            Ok(id) => replies.push((index, id)),
            Err(status) if keeps_id_secret(&status) => {}
            Err(_) => continue,
        }
        let has_majority = 2 * replies.len() > endpoints.len();
        let rest = if has_majority {
            REST_WAIT_MAX
        } else {
            MAJORITY_WAIT_MAX
        };
        deadline = deadline.min(Instant::now() + rest);
    }
    replies.sort_unstable();
    let replies = Vec::from_iter(
        replies
            .into_iter()
            .map(|(index, id)| (endpoints[index].clone(), id)),
    );
    if replies.iter().all(|(_, id)| *id == replies[0].1) {
        return Ok(replies);
    }
    let described = replies.iter().map(|(endpoint, id)| {
        (
            endpoint.to_string(),
            format!("it belongs to cluster {id:032x}"),
        )
    });
    let mut tried = Vec::from_iter(described);
    if let Some((_, last)) = tried.last_mut() {
        *last += "; endpoints of different clusters are refused, so see \"A server belongs to another cluster\" in \
                  docs/troubleshooting.md";
    }
    let tried = Tried(tried);
    Err(ConnectError::Unreachable { tried })
}
