//! The fields of the lock servers' replicated state. `mod.rs` lists the files that change them.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use super::indexes::Indexes;
use super::numbers::LockspaceNumbers;
use super::records::{Lockspace, Server, Session, SessionLease, Slot};
use crate::ids::{LockspaceId, LogIndex, ServerId, SessionId};

/// The state after some entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterState {
    pub(super) applied: LogIndex,
    pub(super) session_next: SessionId,
    pub(super) numbers: LockspaceNumbers,
    pub(super) servers: BTreeMap<ServerId, Server>,
    pub(super) sessions: BTreeMap<SessionId, Session>,
    /// The length of each session's lease. Sessions admitted by a server of an older version are missing, until a
    /// server of this version has started.
    pub(super) leases: BTreeMap<SessionId, SessionLease>,
    pub(super) distrusted: BTreeSet<String>,
    /// The sessions that pause at the end of their lease, instead of ending.
    pub(super) pausable: BTreeSet<SessionId>,
    /// The nonces of the most recently evicted sessions, oldest first. Unlike session ids, nonces do not recur in
    /// another cluster.
    pub(super) evicted: VecDeque<u128>,
    pub(super) lockspaces: BTreeMap<LockspaceId, Lockspace>,
    pub(super) slots: Vec<Slot>,
    pub(super) indexes: Indexes,
}
