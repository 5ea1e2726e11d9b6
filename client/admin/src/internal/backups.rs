//! Asks the lock servers which other server keeps a copy of the locks of the clients on their own host.

use std::collections::BTreeMap;
use std::time::Duration;

use dlm_locks::Servers;
use glockwork_proto::wire::ShowBackupRequest;
use glockwork_proto::wire::backups_client::BackupsClient;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::inspect::{ClusterStatus, channel, with_endpoint};

const REPLY_WAIT_MAX: Duration = Duration::from_secs(1);

/// Returns each server's backup, or `None` if it has none. Omits the servers that do not reply.
pub async fn backups(servers: &Servers, cluster: &ClusterStatus) -> BTreeMap<u64, Option<u64>> {
    let running = cluster.servers.iter().filter(|one| one.report.is_some());
    let asking = JoinSet::from_iter(running.map(|one| {
        let endpoint = one.endpoint.as_ref().unwrap_or(&one.peer_endpoint);
        let (id, server) = (one.server, with_endpoint(servers, endpoint));
        timeout(REPLY_WAIT_MAX, async move {
            let mut client = BackupsClient::new(channel(&server).await.ok()?.1);
            let reply = client.show(ShowBackupRequest::default()).await.ok()?;
            Some((id, Some(reply.get_ref().backup).filter(|&id| id != 0)))
        })
    }));
    asking
        .join_all()
        .await
        .into_iter()
        .flatten()
        .flatten()
        .collect()
}
