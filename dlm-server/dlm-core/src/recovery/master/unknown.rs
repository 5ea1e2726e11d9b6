//! Tracks the lockspaces of a slot (a shard of the resources) in which dead sessions may hold locks that its master
//! does not know.

use alloc::collections::{BTreeMap, BTreeSet};

use crate::ids::{LockspaceId, SessionId};

/// Sessions that have not claimed their locks and are no longer awaited, and the lockspaces where they may hold some.
#[derive(Clone, Debug, Default)]
pub(super) struct Unknown {
    sessions: BTreeMap<SessionId, BTreeSet<LockspaceId>>,
    /// The number of such sessions in each lockspace.
    counts: BTreeMap<LockspaceId, usize>,
}

impl Unknown {
    pub(super) fn insert(&mut self, session: SessionId, open: BTreeSet<LockspaceId>) {
        self.remove(session);
        for &lockspace in &open {
            *self.counts.entry(lockspace).or_default() += 1;
        }
        self.sessions.insert(session, open);
    }

    pub(super) fn extend(&mut self, all: impl Iterator<Item = (SessionId, BTreeSet<LockspaceId>)>) {
        all.for_each(|(session, open)| self.insert(session, open));
    }

    /// Removes a session, and returns the lockspaces that now have no unknown locks.
    pub(super) fn remove(&mut self, session: SessionId) -> BTreeSet<LockspaceId> {
        let mut open = self.sessions.remove(&session).unwrap_or_default();
        open.retain(|lockspace| {
            let count = self
                .counts
                .get_mut(lockspace)
                .expect("lockspace has a count");
            *count -= 1;
            *count == 0 && self.counts.remove(lockspace).is_some()
        });
        open
    }

    /// Removes a session from one lockspace, and returns whether the lockspace thereby lost its last unknown locks.
    pub(super) fn leave(&mut self, session: SessionId, lockspace: LockspaceId) -> bool {
        let Some(mut open) = self.sessions.get(&session).cloned() else {
            return false;
        };
        let was_there = open.remove(&lockspace);
        self.insert(session, open);
        was_there && !self.counts.contains_key(&lockspace)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&SessionId, &BTreeSet<LockspaceId>)> {
        self.sessions.iter()
    }

    pub(super) fn lockspaces(&self) -> impl Iterator<Item = LockspaceId> {
        self.counts.keys().copied()
    }
}
