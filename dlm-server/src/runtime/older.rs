//! Adopts the lease durations of servers that run an older version, during a rolling upgrade.
//!
//! An older leader applies its own lease settings to every session and server, and records no lease in the log. So a
//! server that starts beside older ones asks for their leases, and runs with those.

use std::collections::BTreeMap;
use std::time::Duration;

use dlm_core::ServerId;
use dlm_core::cluster::{Command, LeaseSettings, Timing};
use glockwork_proto::wire::cluster_client::ClusterClient;
use glockwork_proto::{convert, wire};
use raft::eraftpb::EntryType;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::warn;

use super::Channels;
use crate::config::Config;
use crate::settings::durations::{LEASE_MS_MAX, with_server_lease, with_session_lease};
use crate::storage::Stored;

/// How long startup waits for a peer's reply. Sessions may be waiting for this server to complete a majority.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(1);

/// Returns the durations with the older servers' leases, or `None` if no such server replies.
pub(super) async fn timing(
    config: &Config,
    stored: &Stored,
    channels: &Channels,
) -> Option<Timing> {
    let nonces = last_nonces(stored);
    let mut asked = JoinSet::new();
    for (&server, endpoint) in &config.peers {
        let announced = nonces.get(&server).copied();
        if server != config.server
            && announced.and_then(LeaseSettings::in_nonce).is_none()
            && let Ok(channel) = channels.lazy(server, endpoint)
        {
            asked.spawn(timeout(ANSWER_WAIT_MAX, async {
                let request = wire::ClusterStatusRequest { local: true };
                ClusterClient::new(channel).status(request).await
            }));
        }
    }
    let answers = asked.join_all().await.into_iter().flatten().flatten();
    let older = answers
        .map(tonic::Response::into_inner)
        .filter(|reply| reply.reports.iter().all(|one| one.session_lease_us == 0));
    let ms = |us: u64| us.div_ceil(1000).min(LEASE_MS_MAX);
    let leases_ms = older.map(|reply| (ms(reply.session_lease_us), ms(reply.server_lease_us)));
    let (session_ms, server_ms) = leases_ms.max()?;
    let own = config.timing;
    let theirs = with_server_lease(with_session_lease(own, session_ms), server_ms);
    theirs.check().ok()?;
    if (session_ms, server_ms) != (ms(own.session_lease_us), ms(own.server_lease_us)) {
        warn!(
            "older servers run with session-lease-ms = {session_ms} and server-lease-ms = {server_ms}, so this \
             server uses these values too; its own settings apply if you restart it after all servers are upgraded"
        );
    }
    Some(theirs)
}

/// Finds the nonce with which each server last announced itself, as far as the storage still has it. A current version
/// encodes its lease settings in that nonce; an older one does not.
fn last_nonces(stored: &Stored) -> BTreeMap<ServerId, u128> {
    let mut nonces = BTreeMap::new();
    if let Ok(state) = convert::snapshot(&stored.snapshot.data) {
        for (&server, known) in state.servers() {
            nonces.extend(known.process().map(|process| (server, process.nonce)));
        }
    }
    for entry in &stored.entries {
        if entry.entry_type == EntryType::EntryNormal
            && let Ok(Command::ServerStarted(started)) = convert::command(&entry.data)
        {
            nonces.insert(started.server, started.nonce);
        }
    }
    nonces
}
