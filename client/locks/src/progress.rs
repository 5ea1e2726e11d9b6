//! Reports the progress of a journal replay to the leader.

use dlm_core::SessionId;
use dlm_core::cluster::Endpoint;
use glockwork_proto::internal::relay;
use glockwork_proto::wire::ReplayProgress;
use glockwork_proto::wire::replays_client::ReplaysClient;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::client::{Client, attestation};
use crate::cluster_id::check_server;
use crate::endpoints::{Servers, transport};
use crate::limits::LATE_ANSWER_MAX;

/// Reports the bytes that were read and written for the journal of `dead`. The report goes to all servers at once,
/// because one server has often died together with that session. The caller repeats the report, so failures are
/// ignored.
pub async fn report_replay_progress(client: &Client, dead: SessionId, [read, written]: [u64; 2]) {
    let (own, servers) = (attestation(client), client.servers());
    let progress = ReplayProgress {
        session: own.session.0,
        nonce: own.nonce.to_be_bytes().to_vec().into(),
        dead: dead.0,
        read_bytes: read,
        written_bytes: written,
    };
    let mut calls = JoinSet::new();
    for dialer in servers
        .endpoints()
        .iter()
        .flat_map(|at| transport(at, servers.tls()))
    {
        calls.spawn(timeout(
            LATE_ANSWER_MAX,
            send(dialer.connect_lazy(), servers.clone(), progress.clone()),
        ));
    }
    while let Some(ended) = calls.join_next().await {
        if matches!(ended, Ok(Ok(Some(())))) {
            return;
        }
    }
}

async fn send(channel: Channel, servers: Servers, progress: ReplayProgress) -> Option<()> {
    check_server(&channel, &servers).await.ok()?;
    let reply = ReplaysClient::new(channel.clone())
        .progress(progress.clone())
        .await;
    if let Some(leader) = reply.ok()?.into_inner().leader {
        let origin = relay::origin(&Endpoint::new(leader).ok()?, "");
        ReplaysClient::with_origin(channel, origin)
            .progress(progress)
            .await
            .ok()?;
    }
    Some(())
}
