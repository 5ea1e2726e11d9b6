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
use crate::endpoints::transport;
use crate::limits::LATE_ANSWER_MAX;

/// Reports the bytes that were read and written for the journal of `dead`. The report goes to all servers at once,
/// because one server has often died together with that session. The caller repeats the report, so failures are
/// ignored.
pub async fn report_replay_progress(client: &Client, dead: SessionId, [read, written]: [u64; 2]) {
    let (own, servers, mut progress) = (
        attestation(client),
        client.servers(),
        ReplayProgress::default(),
    );
    (progress.session, progress.dead) = (own.session.0, dead.0);
    (progress.read_bytes, progress.written_bytes) = (read, written);
    progress.nonce = own.nonce.to_be_bytes().to_vec().into();
    let mut calls = JoinSet::new();
    for dialer in servers
        .endpoints()
        .iter()
        .flat_map(|at| transport(at, servers.tls()))
    {
        calls.spawn(timeout(
            LATE_ANSWER_MAX,
            send(dialer.connect_lazy(), progress.clone()),
        ));
    }
    while let Some(ended) = calls.join_next().await {
        if matches!(ended, Ok(Ok(Some(())))) {
            return;
        }
    }
}

async fn send(channel: Channel, progress: ReplayProgress) -> Option<()> {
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
