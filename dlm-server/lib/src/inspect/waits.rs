//! Adds edges to a wait-for graph for the waits that the deadlock search omits.
//!
//! The search omits a wait if no task blocks it, such as a wait for a glock that another node has cached but is not
//! using. Users still need to see these waits, and the views list waits by their edges. The edges are added after the
//! search, so they are never part of a cycle.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::deadlock::{
    Edge, Graph, LockView, NodeReport, QUEUED_EDGES_PER_WAIT_MAX, Reason, ResourceView, Role, Task,
};
use dlm_core::{LockspaceId, Mode, Owner, ResourceName, SessionId, Tick};
use glockwork_views::graph::Object;

use super::programs::Notes;
use crate::limits::GRAPH_EDGES_MAX;

pub(super) const fn task_of(lock: &LockView) -> Task {
    Task {
        session: lock.session,
        owner: lock.owner,
    }
}

/// Makes an edge that leads to the waiter's own session, and names no blocking lock.
fn bare_edge(
    (lockspace, name): (LockspaceId, &ResourceName),
    waiter: Task,
    wants: Mode,
    (waiter_serial, waited_us): (u64, u64),
) -> Edge {
    Edge {
        waiter,
        holder: Task {
            owner: Owner(0),
            ..waiter
        },
        lockspace,
        name: name.clone(),
        wants,
        holds: Mode::Nl,
        reason: Reason::Queued,
        role: Role::Operation,
        pins: 0,
        waited_us,
        waiter_serial,
        holder_serial: 0,
    }
}

/// Makes an edge without a blocker for a lock, if the lock is waiting.
pub(super) fn wait_of(resource: &ResourceView, lock: &LockView, now: Tick) -> Option<Edge> {
    let (of, wait) = (
        (resource.lockspace, &resource.name),
        (lock.serial, now.since(lock.since)),
    );
    Some(bare_edge(of, task_of(lock), lock.requested?, wait))
}

/// Identifies an edge's wait regardless of its task, because another task of the same process may represent that task.
fn identity(edge: &Edge) -> (LockspaceId, ResourceName, u64, u64) {
    (
        edge.lockspace,
        edge.name.clone(),
        edge.waiter_serial,
        edge.waited_us,
    )
}

/// Adds the missing edges, and returns whether the graph had room for all. A `dead` session waits for nothing.
pub(super) fn add(
    graph: &mut Graph,
    resources: &[ResourceView],
    reports: &[NodeReport],
    notes: &Notes,
    dead: &BTreeSet<SessionId>,
    now: Tick,
) -> bool {
    let shown = BTreeSet::from_iter(graph.edges.iter().map(identity));
    let is_new =
        |wait: &Edge| !dead.contains(&wait.waiter.session) && !shown.contains(&identity(wait));
    let mut reported = BTreeMap::<_, Vec<_>>::new();
    for &NodeReport {
        session,
        ref glocks,
        ..
    } in reports
    {
        for glock in glocks {
            for it in glock.holders.iter().filter(|it| !it.granted) {
                let (of, owner) = ((glock.lockspace, &glock.name), it.owner);
                let wait = bare_edge(of, Task { session, owner }, it.mode, (it.serial, it.age_us));
                reported.entry((session, of)).or_default().push(wait);
            }
        }
    }
    for resource in resources {
        let (mut holders, mut ahead) = (BTreeMap::new(), None::<&LockView>);
        for lock in &resource.locks {
            let Some(own) = wait_of(resource, lock, now) else {
                continue;
            };
            let (wants, of) = (own.wants, (resource.lockspace, &resource.name));
            let waits = reported
                .remove(&(lock.session, of))
                .unwrap_or_else(|| vec![own]);
            for wait in waits.into_iter().filter(is_new) {
                let holders = holders
                    .entry(wants)
                    .or_insert_with(|| excluding(resource, wants));
                let others = holders.iter().filter(|&&it| it != lock);
                let mut obstacles =
                    Vec::from_iter(others.map(|&it| (it, it.granted, Reason::Holds)));
                if obstacles.is_empty() {
                    obstacles.extend(ahead.map(|it| (it, it.requested, Reason::Queued)));
                }
                graph
                    .edges
                    .extend(obstacles.iter().map(|&(other, mode, reason)| Edge {
                        holder: keeper(resource, other, notes),
                        holds: mode.unwrap_or(Mode::Nl),
                        reason,
                        ..wait.clone()
                    }));
                graph.edges.extend(obstacles.is_empty().then_some(wait));
                if graph.edges.len() > GRAPH_EDGES_MAX {
                    return false;
                }
            }
            ahead = Some(lock);
        }
    }
    // No server knows of these waits: their nodes are busy with the glock, or their requests are still in flight.
    let mut rest = reported.into_values().flatten().filter(is_new);
    let room = GRAPH_EDGES_MAX.saturating_sub(graph.edges.len());
    graph.edges.extend(rest.by_ref().take(room));
    rest.next().is_none()
}

fn excluding(resource: &ResourceView, wants: Mode) -> Vec<&LockView> {
    let excludes = |lock: &&LockView| lock.granted.is_some_and(|held| !held.compatible(wants));
    resource
        .locks
        .iter()
        .filter(excludes)
        .take(QUEUED_EDGES_PER_WAIT_MAX)
        .collect()
}

/// Returns the task that holds a lock. A glock belongs to its node, regardless of which task last requested it.
fn keeper(resource: &ResourceView, lock: &LockView, notes: &Notes) -> Task {
    let (lockspace, name, mut task) = (String::new(), resource.name.clone(), task_of(lock));
    if (Object { lockspace, name }).glock().is_some() && notes.program(task).is_none() {
        task.owner = Owner(0);
    }
    task
}

#[cfg(test)]
mod tests {
    use dlm_core::deadlock::{self, GlockReport, HolderReport, Queue};
    use dlm_core::{LockId, RequestFlags};

    use super::*;

    #[test]
    fn a_wait_for_a_cached_glock_leads_to_the_node_that_has_it() {
        let (lockspace, name) = (
            LockspaceId(1),
            ResourceName::new(b"       2           102ab").unwrap(),
        );
        let lock = |session, queue| LockView {
            session: SessionId(session),
            lock: LockId(1),
            owner: Owner(9),
            queue,
            granted: (queue == Queue::Granted).then_some(Mode::Ex),
            requested: (queue != Queue::Granted).then_some(Mode::Ex),
            since: Tick(0),
            serial: session,
            flags: RequestFlags::empty(),
        };
        let reports = [1, 2].map(|session| {
            let holders = vec![HolderReport {
                serial: 1,
                owner: Owner(5),
                mode: Mode::Ex,
                granted: false,
                role: Role::Operation,
                pins: 0,
                age_us: session,
            }];
            let glocks = vec![GlockReport {
                lockspace,
                name: name.clone(),
                holders,
            }];
            NodeReport {
                session: SessionId(session),
                tasks: Vec::new(),
                glocks,
            }
        });
        let locks = vec![lock(1, Queue::Granted), lock(2, Queue::Waiting)];
        let resources = [ResourceView {
            lockspace,
            name,
            locks,
        }];
        let mut graph = deadlock::build(&resources, &reports);
        // The second round finds an edge for every wait.
        for _ in 0..2 {
            assert!(add(
                &mut graph,
                &resources,
                &reports,
                &Notes::default(),
                &BTreeSet::new(),
                Tick(7)
            ));
            let ends =
                |edge: &Edge| [edge.waiter, edge.holder].map(|it| (it.session.0, it.owner.0));
            assert_eq!(
                Vec::from_iter(graph.edges.iter().map(ends)),
                [[(2, 5), (1, 0)], [(1, 5), (1, 0)]]
            );
        }
    }
}
