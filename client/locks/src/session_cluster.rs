//! Ties a session to the cluster that it has joined.
//!
//! A server of another cluster does not know the session, and would tell it that it is dead. The session therefore
//! treats such a server as unreachable, and keeps its locks with the other servers.
//!
//! There are two exceptions, in which the session's cluster no longer exists and a paused session would wait forever.
//! Either every server of the cluster has been replaced, as when a single server without `--data` restarts. Or
//! `dlm-server force-single` has made a new cluster from the old one, which ends all sessions.

use std::collections::BTreeSet;

use dlm_core::cluster::Endpoint;
use glockwork_proto::internal::is_successor;
use parking_lot::Mutex;
use tonic::Status;

use crate::cluster_id::foreign;

#[derive(Debug, Default)]
pub(crate) struct SessionCluster(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The id that was given, or else that of the first server that the session has called.
    id: Option<u128>,
    /// The servers in the last slot map. Empty until the session has joined.
    members: BTreeSet<Endpoint>,
    /// The members that belonged to another cluster when they were last checked.
    replaced: BTreeSet<Endpoint>,
}

impl SessionCluster {
    pub(crate) fn new(id: Option<u128>) -> Self {
        Self(Mutex::new(State {
            id,
            ..State::default()
        }))
    }

    pub(crate) fn id(&self) -> Option<u128> {
        self.0.lock().id
    }

    pub(crate) fn set_members(&self, members: BTreeSet<Endpoint>) {
        if !members.is_empty() {
            let mut state = self.0.lock();
            state.replaced.retain(|server| members.contains(server));
            state.members = members;
        }
    }

    /// Adds the servers of a map that may have only the changed slots.
    pub(crate) fn add_members(&self, more: BTreeSet<Endpoint>) {
        self.0.lock().members.extend(more);
    }

    /// Decides whether the session may call a server that belongs to the cluster `theirs`.
    pub(crate) fn admit(&self, server: &Endpoint, theirs: u128) -> Result<(), Status> {
        let mut state = self.0.lock();
        let ours = *state.id.get_or_insert(theirs);
        if theirs == ours {
            state.replaced.remove(server);
            return Ok(());
        }
        if state.members.contains(server) && state.replaced.insert(server.clone()) {
            tracing::warn!(
                target: "dlm_client::connect",
                "the lock server at {server} now belongs to cluster {theirs:032x}, and this session to {ours:032x}"
            );
        }
        let has_joined = !state.members.is_empty();
        if has_joined && (state.replaced == state.members || is_successor(theirs, ours)) {
            return Ok(());
        }
        Err(foreign(theirs, ours))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: u128 = 1 << 100;
    const THEIRS: u128 = 2 << 100;

    #[test]
    fn another_clusters_server_counts_only_if_the_sessions_cluster_is_gone() {
        let [a, b] = ["a:1", "b:1"].map(Endpoint::lossy);
        let cluster = SessionCluster::new(Some(OURS));
        assert!(cluster.admit(&a, THEIRS).is_err() && cluster.admit(&a, OURS + 1).is_err());
        cluster.set_members([a.clone(), b.clone()].into());
        assert!(cluster.admit(&a, THEIRS).is_err());
        assert!(cluster.admit(&a, OURS).is_ok());
        assert!(cluster.admit(&b, THEIRS).is_err());
        assert!(cluster.admit(&b, OURS + 1).is_ok(), "it was forced");
        assert!(
            cluster.admit(&a, THEIRS).is_ok(),
            "all servers are replaced"
        );
        assert_eq!(cluster.id(), Some(OURS));
    }
}
