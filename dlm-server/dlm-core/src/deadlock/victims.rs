//! Chooses the wait that is ended to break a deadlock.

use super::{Edge, Graph, LockView, ResourceView};
use crate::flags::RequestFlags;
use crate::ids::{LockId, SessionId};

/// A wait that is to end: the fields of [`Input::EndWait`](crate::Input::EndWait).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Victim {
    pub session: SessionId,
    pub lock: LockId,
    /// Identifies the wait, so that a later wait of the same lock is not ended by mistake.
    pub serial: u64,
}

/// Chooses the lock in a cycle that has waited at the server for the shortest time. That lock has the least to lose,
/// and in a long queue it is not the next to be granted.
///
/// A lock with [`NODLCKWT`](RequestFlags::NODLCKWT) is exempt. Returns `None` if all locks are exempt, or if every task
/// waits for another task of its own node: the server cannot end such a wait.
///
/// `resources` is the view that the graph was built from. The cycle should be confirmed first
/// ([`confirm`](super::confirm)), because a false positive must not make a request fail.
#[must_use]
pub fn victim(resources: &[ResourceView], graph: &Graph, cycle: &[usize]) -> Option<Victim> {
    let edges = cycle.iter().filter_map(|&edge| graph.edges.get(edge));
    let waits = edges.filter_map(|edge| wait_of(resources, edge));
    let may_end = |lock: &&LockView| !lock.flags.contains(RequestFlags::NODLCKWT);
    let youngest = waits
        .filter(may_end)
        .max_by_key(|lock| (lock.since, lock.serial))?;
    Some(Victim {
        session: youngest.session,
        lock: youngest.lock,
        serial: youngest.serial,
    })
}

/// Finds the queued lock that causes this edge.
fn wait_of<'a>(resources: &'a [ResourceView], edge: &Edge) -> Option<&'a LockView> {
    let resource = resources
        .iter()
        .find(|resource| (resource.lockspace, &resource.name) == (edge.lockspace, &edge.name))?;
    let session = edge.waiter.session;
    let causes_edge = |lock: &&LockView| {
        let waits = lock.session == session && lock.requested.is_some();
        // A task that a node reported has a serial of its own, not the lock's. Its edge counts only if it leads to
        // another session, because ending the lock's wait cannot end a wait within the node.
        waits && (lock.serial == edge.waiter_serial || edge.holder.session != session)
    };
    let own = |lock: &&LockView| lock.serial == edge.waiter_serial;
    let mut locks = resource.locks.iter().filter(causes_edge);
    locks.clone().find(own).or_else(|| locks.next())
}
