//! Remembers the names of sessions and lockspaces for the history of lock events, whose entries have only ids. An event
//! is read a little later than it happened. By then a short-lived session and its lockspace may have ended, and the
//! cluster's state no longer has their names.

use std::collections::BTreeMap;

use dlm_core::cluster::{ClusterState, Name};
use dlm_core::{LockspaceId, SessionId};

use crate::limits::NAMES_REMEMBERED_MAX;

#[derive(Debug, Default)]
pub struct NamesKnown {
    sessions: BTreeMap<SessionId, Name>,
    lockspaces: BTreeMap<LockspaceId, Name>,
}

impl NamesKnown {
    pub fn joined(&mut self, state: &ClusterState, session: SessionId) {
        if let Some(known) = state.sessions().get(&session) {
            remember(&mut self.sessions, session, known.name.clone());
        }
    }

    pub fn opened(&mut self, state: &ClusterState, lockspace: LockspaceId) {
        if let Some(known) = state.lockspaces().get(&lockspace) {
            remember(&mut self.lockspaces, lockspace, known.name.clone());
        }
    }

    /// Returns the name of a session, even after its end.
    #[must_use]
    pub fn session(&self, session: SessionId) -> Option<&Name> {
        self.sessions.get(&session)
    }

    /// Returns the name of a lockspace, even after its end.
    #[must_use]
    pub fn lockspace(&self, lockspace: LockspaceId) -> Option<&Name> {
        self.lockspaces.get(&lockspace)
    }
}

/// Inserts a name. At the limit it drops the smallest id, usually the oldest. Names that are still in use are in
/// the cluster's state too.
fn remember<K: Ord>(names: &mut BTreeMap<K, Name>, key: K, name: Name) {
    names.insert(key, name);
    if names.len() > NAMES_REMEMBERED_MAX {
        names.pop_first();
    }
}
