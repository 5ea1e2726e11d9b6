//! The lockspaces that a lock server lists for inspection tools, in decoded form.

use dlm_core::{LockspaceId, LockspaceOptions, SessionId};

/// A lockspace's options and counters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockspaceListing {
    pub name: String,
    /// Never reused.
    pub id: LockspaceId,
    pub options: LockspaceOptions,
    /// The sessions that have it open, with their names.
    pub sessions: Vec<(SessionId, String)>,
    /// Resources with a lock on them.
    pub resources: u64,
    /// Locks, held or waited for.
    pub locks: u64,
    /// Converting or waiting locks.
    pub waiting: u64,
    /// Locks whose task is gone.
    pub orphans: u64,
}
