//! Helpers for the deadlock detector's tests, which are in the submodules. They build the detector's inputs (the lock
//! table's view, and the nodes' reports on their tasks) and format the resulting wait-for graph as text.

mod cycle_model;
mod nodes;
mod sessions;
mod victim;

use super::*;
use crate::ids::{LockId, OpId, Owner};
use crate::tests::{LOCKSPACE, name, table_of};
use crate::{Input, LockTable, Mode, RequestFlags};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};

fn task(session: u64, owner: u64) -> Task {
    Task {
        session: SessionId(session),
        owner: Owner(owner),
    }
}

/// Makes a lock of the task `owner`. The lock's id is the owner's number.
fn lock(session: u64, owner: u64, granted: Option<Mode>, requested: Option<Mode>) -> LockView {
    let queue = match (granted, requested) {
        (Some(_), None) => Queue::Granted,
        (Some(_), Some(_)) => Queue::Converting,
        (None, _) => Queue::Waiting,
    };
    LockView {
        session: SessionId(session),
        lock: LockId(owner),
        owner: Owner(owner),
        queue,
        granted,
        requested,
        since: Tick(1000),
        serial: 100 * session + owner,
        flags: RequestFlags::empty(),
    }
}

fn held(session: u64, owner: u64, mode: Mode) -> LockView {
    lock(session, owner, Some(mode), None)
}

fn waiting(session: u64, owner: u64, mode: Mode) -> LockView {
    lock(session, owner, None, Some(mode))
}

fn converting(session: u64, owner: u64, from: Mode, to: Mode) -> LockView {
    lock(session, owner, Some(from), Some(to))
}

fn resource(text: &str, locks: Vec<LockView>) -> ResourceView {
    ResourceView {
        lockspace: LOCKSPACE,
        name: name(text),
        locks,
    }
}

/// Makes a task's hold of a glock.
fn holder(serial: u64, owner: u64, mode: Mode) -> HolderReport {
    HolderReport {
        serial,
        owner: Owner(owner),
        mode,
        granted: true,
        role: Role::Operation,
        pins: 0,
        age_us: 7,
    }
}

/// Makes a task's wait for a glock.
fn waiter(serial: u64, owner: u64, mode: Mode) -> HolderReport {
    HolderReport {
        granted: false,
        ..holder(serial, owner, mode)
    }
}

fn glock(text: &str, holders: Vec<HolderReport>) -> GlockReport {
    GlockReport {
        lockspace: LOCKSPACE,
        name: name(text),
        holders,
    }
}

fn node(session: u64, glocks: Vec<GlockReport>) -> NodeReport {
    NodeReport {
        session: SessionId(session),
        tasks: Vec::new(),
        glocks,
    }
}

/// Formats the edges. `1.2>3.4 r Holds` means that task 2 of session 1 waits for task 4 of session 3 on `r`.
fn drawn(graph: &Graph) -> Vec<String> {
    graph.edges.iter().map(draw).collect()
}

fn draw(edge: &Edge) -> String {
    let end = |task: Task| format!("{}.{}", task.session.0, task.owner.0);
    let (waiter, holder) = (end(edge.waiter), end(edge.holder));
    format!("{waiter}>{holder} {} {:?}", edge.name, edge.reason)
}

/// Formats each cycle's edges in order, after checking that they do form a cycle.
fn cycles(graph: &Graph) -> Vec<Vec<String>> {
    for cycle in &graph.cycles {
        let ring = cycle.iter().zip(cycle.iter().cycle().skip(1));
        for (&edge, &next) in ring {
            assert_eq!(
                graph.edges[edge].holder, graph.edges[next].waiter,
                "not a cycle: {cycle:?}"
            );
        }
    }
    let edges = |cycle: &Vec<usize>| cycle.iter().map(|&edge| draw(&graph.edges[edge])).collect();
    graph.cycles.iter().map(edges).collect()
}

/// Builds a graph of session 1's tasks from `(waiter, holder, reason)` edges.
fn graph_of(arcs: &[(u64, u64, Reason)]) -> Graph {
    let edges: Vec<Edge> = arcs
        .iter()
        .map(|&(waiter, holder, reason)| Edge {
            waiter: task(1, waiter),
            holder: task(1, holder),
            lockspace: LOCKSPACE,
            name: name(&holder.to_string()),
            wants: Mode::Ex,
            holds: Mode::Ex,
            reason,
            role: Role::Operation,
            pins: 0,
            waited_us: 0,
            waiter_serial: waiter,
            holder_serial: holder,
        })
        .collect();
    let cycles = cycles::cycles(&edges, |_| true);
    Graph { edges, cycles }
}
