//! Collects one server's locks as input for the wait-for graph and the deadlock search. A *slot* is a shard of the lock
//! table; its *epoch* grows whenever another server takes it over.

use std::collections::BTreeSet;

use dlm_core::deadlock::ResourceView;
use dlm_core::{Epoch, LockspaceId, SessionId, SlotId};

use crate::machine::ServerMachine;

/// The locks of some slots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotLocks {
    /// The locks, each resource with its slot's epoch.
    pub resources: Vec<(Epoch, ResourceView)>,
    /// The slots that were visited.
    pub slots: BTreeSet<SlotId>,
}

/// Returns the lockspaces that have deadlock breaking enabled.
#[must_use]
pub fn breaking(machine: &ServerMachine) -> BTreeSet<LockspaceId> {
    let all = machine.state().lockspaces().iter();
    let breaking = all.filter(|(_, one)| one.options.locks.breaks_deadlocks);
    breaking.map(|(&id, _)| id).collect()
}

/// Returns the dead sessions that are still in the cluster state.
#[must_use]
pub fn dead(machine: &ServerMachine) -> BTreeSet<SessionId> {
    let all = machine.state().sessions().iter();
    let dead = all.filter(|(_, session)| !session.is_live());
    dead.map(|(&session, _)| session).collect()
}

/// Returns whether this server must search for deadlocks: it leads, and a lockspace enables deadlock breaking.
pub(crate) fn searches(machine: &ServerMachine) -> bool {
    machine.leader() == Some(machine.server()) && !breaking(machine).is_empty()
}
