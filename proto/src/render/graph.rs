//! Encodes the lock graph (holders, waiters, deadlocks) with names resolved, and how much of the cluster a reply
//! covers.

use std::collections::BTreeMap;

use dlm_core::deadlock::{Edge, Graph, HolderReport, LockView, NodeReport, ResourceView, Task};
use dlm_core::{Epoch, LockspaceId, Owner, ResourceName, SessionId, Tick};

use super::fields::{self, name_bytes};
use crate::coverage::Coverage;
use crate::name::Name;
use crate::wire;

/// The names of sessions and lockspaces, which the lock table knows only by number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    pub sessions: BTreeMap<SessionId, Name>,
    pub lockspaces: BTreeMap<LockspaceId, Name>,
}

impl Names {
    /// Returns the session's name, or its number if it has since ended.
    #[must_use]
    pub fn session(&self, session: SessionId) -> String {
        let name = self.sessions.get(&session);
        name.map_or_else(|| format!("session {}", session.0), Name::to_string)
    }

    /// Returns the lockspace's name, or its number if it has since been closed.
    #[must_use]
    pub fn lockspace(&self, lockspace: LockspaceId) -> String {
        let name = self.lockspaces.get(&lockspace);
        name.map_or_else(|| format!("lockspace {}", lockspace.0), Name::to_string)
    }
}

/// The inputs for a lock graph reply.
#[derive(Clone, Copy, Debug)]
pub struct GraphParts<'a> {
    /// The locks.
    pub resources: &'a [ResourceView],
    /// The sessions' reports of which tasks hold or wait for each lock.
    pub reports: &'a [NodeReport],
    /// The wait-for graph.
    pub graph: &'a Graph,
    pub names: &'a Names,
    /// The sessions that did not report in time.
    pub silent: &'a [SessionId],
    /// When the locks were read.
    pub now: Tick,
    /// Which slots and servers are missing.
    pub coverage: &'a Coverage,
}

/// Encodes the reply to a `GraphRequest`.
#[must_use]
pub fn graph_reply(parts: GraphParts<'_>) -> wire::GraphReply {
    let index = TaskIndex::new(parts.reports);
    let resource = |resource: &ResourceView| {
        let locks = resource.locks.iter().map(|lock| wire::GraphLock {
            holders: holders_behind(lock, resource, &index),
            ..graph_lock(lock, parts.names, parts.now)
        });
        wire::GraphResource {
            locks: locks.collect(),
            ..graph_resource(resource, parts.names)
        }
    };
    let cycle = |cycle: &Vec<usize>| wire::GraphCycle {
        edges: cycle.iter().map(|&edge| edge as u32).collect(),
    };
    wire::GraphReply {
        resources: parts.resources.iter().map(resource).collect(),
        edges: parts
            .graph
            .edges
            .iter()
            .map(|edge| graph_edge(edge, &index, parts.names))
            .collect(),
        cycles: parts.graph.cycles.iter().map(cycle).collect(),
        silent: parts
            .silent
            .iter()
            .map(|&session| parts.names.session(session))
            .collect(),
        coverage: Some(coverage(parts.coverage.clone())),
    }
}

/// Encodes each cycle of a graph with its own copy of the edges.
#[must_use]
pub fn cycles(graph: &Graph, reports: &[NodeReport], names: &Names) -> Vec<wire::Cycle> {
    let index = TaskIndex::new(reports);
    let edge = |&edge: &usize| graph_edge(&graph.edges[edge], &index, names);
    let cycles = graph.cycles.iter().map(|cycle| wire::Cycle {
        edges: cycle.iter().map(edge).collect(),
    });
    cycles.collect()
}

/// Encodes one server's locks for another server, each resource with its slot's epoch. Omits the tasks, which the
/// requesting server collects itself.
#[must_use]
pub fn graph_resources(
    resources: &[(Epoch, ResourceView)],
    names: &Names,
    now: Tick,
) -> Vec<wire::GraphResource> {
    let resources = resources.iter().map(|(epoch, resource)| {
        let locks = resource.locks.iter();
        wire::GraphResource {
            locks: locks.map(|lock| graph_lock(lock, names, now)).collect(),
            epoch: epoch.0,
            ..graph_resource(resource, names)
        }
    });
    resources.collect()
}

fn graph_resource(resource: &ResourceView, names: &Names) -> wire::GraphResource {
    wire::GraphResource {
        lockspace: names.lockspace(resource.lockspace),
        lockspace_id: resource.lockspace.0,
        name: name_bytes(&resource.name),
        ..wire::GraphResource::default()
    }
}

/// An index of the task names and holders in the sessions' reports.
struct TaskIndex<'a> {
    tasks: BTreeMap<(SessionId, Owner), &'a str>,
    holders: BTreeMap<(SessionId, LockspaceId, &'a ResourceName), &'a [HolderReport]>,
}

impl<'a> TaskIndex<'a> {
    fn new(reports: &'a [NodeReport]) -> Self {
        let mut index = Self {
            tasks: BTreeMap::new(),
            holders: BTreeMap::new(),
        };
        for report in reports {
            for (owner, name) in &report.tasks {
                index.tasks.insert((report.session, *owner), name);
            }
            for glock in &report.glocks {
                let key = (report.session, glock.lockspace, &glock.name);
                index.holders.insert(key, &glock.holders);
            }
        }
        index
    }

    fn task(&self, session: SessionId, owner: Owner) -> String {
        match (self.tasks.get(&(session, owner)), owner) {
            (Some(&name), _) => name.into(),
            (None, Owner(0)) => String::new(),
            (None, Owner(number)) => format!("task {number}"),
        }
    }
}

fn holders_behind(
    lock: &LockView,
    resource: &ResourceView,
    index: &TaskIndex<'_>,
) -> Vec<wire::GraphHolder> {
    let key = (lock.session, resource.lockspace, &resource.name);
    let holders = index.holders.get(&key).into_iter().copied().flatten();
    holders
        .map(|holder| graph_holder(lock.session, holder, index))
        .collect()
}

fn graph_lock(lock: &LockView, names: &Names, now: Tick) -> wire::GraphLock {
    wire::GraphLock {
        session: lock.session.0,
        session_name: names.session(lock.session),
        lock: lock.lock.0,
        queue: fields::queue(lock.queue).into(),
        granted: fields::mode_or_none(lock.granted).into(),
        requested: fields::mode_or_none(lock.requested).into(),
        age_us: now.since(lock.since),
        owner: lock.owner.0,
        serial: lock.serial,
        flags: lock.flags.bits(),
        holders: Vec::new(),
    }
}

fn graph_holder(
    session: SessionId,
    holder: &HolderReport,
    index: &TaskIndex<'_>,
) -> wire::GraphHolder {
    wire::GraphHolder {
        task: index.task(session, holder.owner),
        mode: fields::mode(holder.mode).into(),
        granted: holder.granted,
        role: fields::role(holder.role).into(),
        pins: holder.pins,
        age_us: holder.age_us,
        owner: holder.owner.0,
        path: String::new(),
    }
}

fn graph_edge(edge: &Edge, index: &TaskIndex<'_>, names: &Names) -> wire::GraphEdge {
    let task = |task: Task| wire::GraphTask {
        session: task.session.0,
        session_name: names.session(task.session),
        owner: task.owner.0,
        name: index.task(task.session, task.owner),
        ..wire::GraphTask::default()
    };
    wire::GraphEdge {
        waiter: Some(task(edge.waiter)),
        holder: Some(task(edge.holder)),
        lockspace: names.lockspace(edge.lockspace),
        name: name_bytes(&edge.name),
        wants: fields::mode(edge.wants).into(),
        holds: fields::mode(edge.holds).into(),
        reason: fields::reason(edge.reason).into(),
        role: fields::role(edge.role).into(),
        pins: edge.pins,
        waited_us: edge.waited_us,
    }
}

/// Encodes a view's coverage.
#[must_use]
pub fn coverage(coverage: Coverage) -> wire::Coverage {
    let unreachable = coverage.unreachable.into_iter();
    let unreachable = unreachable.map(|(server, one)| wire::Unreachable {
        server: server.0,
        endpoint: one.endpoint.unwrap_or_default(),
        why: one.why,
    });
    wire::Coverage {
        slots: coverage.slots.iter().map(|slot| slot.number()).collect(),
        unreachable: unreachable.collect(),
    }
}

#[cfg(test)]
mod tests;
