//! Indexes of the lock servers' replicated state, so that applying a Raft log entry about one session does not scan all
//! sessions. A replay is the recovery of a dead session's filesystem journal by a live session.
//!
//! They are derived from the rest of the state, and are not part of snapshots.

use alloc::collections::{BTreeMap, BTreeSet};

use super::{Lockspace, Session, SessionPhase};
use crate::ids::{LockspaceId, SessionId};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Indexes {
    pub(super) by_nonce: BTreeMap<u128, SessionId>,
    pub(super) open: BTreeSet<(SessionId, LockspaceId)>,
    /// The sessions in [`SessionPhase::Dead`].
    pub(super) dead: BTreeSet<SessionId>,
    /// Assigned replays: the replaying session, the lockspace, the dead session.
    pub(super) assigned: BTreeSet<(SessionId, LockspaceId, SessionId)>,
    /// Unassigned replays: the lockspace and the dead session.
    pub(super) unassigned: BTreeSet<(LockspaceId, SessionId)>,
}

impl Indexes {
    pub(super) fn of(
        sessions: &BTreeMap<SessionId, Session>,
        lockspaces: &BTreeMap<LockspaceId, Lockspace>,
    ) -> Self {
        let mut indexes = Self::default();
        for (&id, session) in sessions {
            indexes.by_nonce.insert(session.nonce, id);
            match &session.phase {
                SessionPhase::Live => {}
                SessionPhase::Dead { .. } => indexes.dead.extend([id]),
                SessionPhase::Fenced { replays, .. } => {
                    for (&lockspace, by) in replays {
                        match *by {
                            Some(by) => indexes.assigned.insert((by, lockspace, id)),
                            None => indexes.unassigned.insert((lockspace, id)),
                        };
                    }
                }
            }
        }
        for (&id, lockspace) in lockspaces {
            let sessions = lockspace.sessions.iter();
            indexes.open.extend(sessions.map(|&session| (session, id)));
        }
        indexes
    }

    /// Lists the replays assigned to a session.
    pub(super) fn owed_by(&self, by: SessionId) -> impl Iterator<Item = (SessionId, LockspaceId)> {
        let from = self.assigned.range((by, LockspaceId(0), SessionId(0))..);
        from.map_while(move |&(assigned, lockspace, dead)| {
            (assigned == by).then_some((dead, lockspace))
        })
    }
}
