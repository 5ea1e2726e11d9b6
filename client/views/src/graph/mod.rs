//! The lock graph as a client sees it: holders, waiters and deadlocks.
//!
//! [`GraphSnapshot`] is plain data, built from a server's reply. The submodules render it: [`text`] for people,
//! [`json`] for programs, [`dot`] for graphviz, and [`svg`] as a picture without graphviz. Nothing here does any I/O.

use std::fmt;

use dlm_core::deadlock::{Queue, Reason, Role};
use dlm_core::{Mode, ResourceName};
use serde::{Serialize, Serializer};

use crate::Coverage;

pub mod dot;
pub mod filter;
pub mod json;
pub mod nesting;
pub mod part;
pub mod svg;
pub mod text;

mod explanation;
mod labels;
mod reply;

pub use labels::time;

/// The locks that a server reported at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct GraphSnapshot {
    /// Everything that is locked or waited for, by lockspace and name.
    pub resources: Vec<Resource>,
    /// The wait-for edges.
    pub edges: Vec<Edge>,
    /// Cycles of tasks that wait for each other, as indexes into `edges` in cycle order. Each was seen twice with the
    /// same edges, so it is a deadlock and not a sampling artifact.
    pub cycles: Vec<Vec<usize>>,
    /// Sessions that did not report their tasks in time. An edge to one of them ends at the session.
    pub silent: Vec<String>,
    /// Which slots (shards of the resources) and servers were not read. A deadlock that involves them is not detected.
    pub coverage: Coverage,
}

impl GraphSnapshot {
    /// Returns the edges of a cycle, in order.
    pub fn cycle(&self, cycle: usize) -> impl Iterator<Item = &Edge> {
        self.cycles[cycle].iter().map(|&edge| &self.edges[edge])
    }

    /// Returns the cycles that are certainly deadlocks: all their sessions reported their tasks, and the cycle is not
    /// merely [suspected](Cycle::is_suspected).
    ///
    /// If a session did not report its tasks (it is in `silent`), the task that last requested a lock is assumed to
    /// hold it. But a node caches locks that no task holds, so a cycle through a stopped or dead node may be only a
    /// wait for that node.
    pub fn proven(&self) -> impl Iterator<Item = usize> {
        let speaks = |edge: &Edge| {
            !self.silent.contains(&edge.waiter.session_name) && !edge.waiter.name.may_continue
        };
        (0..self.cycles.len()).filter(move |&cycle| self.cycle(cycle).all(speaks))
    }

    /// Returns the cycles that are only [suspected](Cycle::is_suspected).
    pub fn suspected(&self) -> impl Iterator<Item = usize> {
        self.rings()
            .enumerate()
            .filter_map(|(at, cycle)| cycle.is_suspected().then_some(at))
    }

    /// Returns each cycle with its own copy of the edges.
    pub fn rings(&self) -> impl Iterator<Item = Cycle> {
        (0..self.cycles.len()).map(|cycle| Cycle {
            edges: self.cycle(cycle).cloned().collect(),
        })
    }

    /// Returns a copy with all durations set to zero, for comparing snapshots.
    #[must_use]
    pub fn without_times(&self) -> Self {
        let mut timeless = self.clone();
        for lock in timeless.resources.iter_mut().flat_map(|one| &mut one.locks) {
            lock.age_us = 0;
            for holder in &mut lock.holders {
                holder.age_us = 0;
            }
        }
        for edge in &mut timeless.edges {
            edge.waited_us = 0;
        }
        timeless
    }

    /// Returns whether the edge is part of a cycle.
    #[must_use]
    pub fn in_cycle(&self, edge: usize) -> bool {
        self.cycles.iter().any(|cycle| cycle.contains(&edge))
    }
}

/// One deadlock. Each edge's holder is the next edge's waiter, and the last edge leads back to the first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Cycle {
    /// In cycle order.
    pub edges: Vec<Edge>,
}

impl Cycle {
    /// Returns whether a thread or a process outside the cycle may break the cycle.
    #[must_use]
    pub fn is_suspected(&self) -> bool {
        self.edges.iter().any(|edge| edge.waiter.name.may_continue)
    }

    /// Returns whether `other` is the same deadlock. Ignores wait times, and task names, which may contain paths.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        let timeless = |cycle: &Self| {
            let edges = cycle.edges.iter().cloned();
            let mut edges: Vec<Edge> = edges
                .map(|edge| Edge {
                    waited_us: 0,
                    ..edge
                })
                .collect();
            for edge in &mut edges {
                edge.waiter.name = TaskName::default();
                edge.holder.name = TaskName::default();
            }
            // A cycle may start at any edge.
            edges.sort_by(|a, b| (&a.waiter, &a.holder).cmp(&(&b.waiter, &b.holder)));
            edges
        };
        timeless(self) == timeless(other)
    }
}

/// Identifies a resource by lockspace and name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Object {
    pub lockspace: String,
    pub name: ResourceName,
}

/// An object with the locks on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Resource {
    #[serde(flatten)]
    pub object: Object,
    /// The granted, then the converting, then the waiting locks, each in queue order.
    pub locks: Vec<Lock>,
}

impl Resource {
    /// Returns whether the resource has a waiter, either in the server's queues or locally on a node.
    #[must_use]
    pub fn is_contended(&self) -> bool {
        let waits = |lock: &Lock| {
            lock.queue != Queue::Granted || lock.holders.iter().any(|holder| !holder.granted)
        };
        self.locks.iter().any(waits)
    }
}

/// One session's lock on a resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Lock {
    /// The session's number.
    pub session: u64,
    pub session_name: String,
    /// The lock's number in the session.
    pub lock: u64,
    #[serde(serialize_with = "json::queue")]
    pub queue: Queue,
    /// The mode it has.
    #[serde(serialize_with = "json::mode_or_none")]
    pub granted: Option<Mode>,
    /// The mode it waits for.
    #[serde(serialize_with = "json::mode_or_none")]
    pub requested: Option<Mode>,
    /// The time spent in the current queue, in microseconds.
    pub age_us: u64,
    /// The tasks that hold or wait for it, if the session reports them.
    pub holders: Vec<Holder>,
}

/// A task that holds or waits for a node's lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Holder {
    /// Its name.
    pub task: TaskName,
    /// The mode it holds or wants.
    #[serde(serialize_with = "json::mode")]
    pub mode: Mode,
    /// False if it is still waiting.
    pub granted: bool,
    /// Why the task needs the lock.
    #[serde(serialize_with = "json::role")]
    pub role: Role,
    /// How many pages it has pinned.
    pub pins: u32,
    /// How long it has held or waited, in microseconds.
    pub age_us: u64,
}

/// A task's name, with what the server knows about the task. It is displayed and serialized as one string, such as
/// `flock[812] (may continue) on /mnt/lock`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskName {
    /// The name that the task's session has reported.
    pub reported: String,
    /// Whether a thread or a process outside the task's cycle may release the task's locks.
    pub may_continue: bool,
    /// The path of the task's file on its host, or empty.
    pub path: String,
}

impl From<&str> for TaskName {
    fn from(reported: &str) -> Self {
        Self {
            reported: reported.into(),
            ..Self::default()
        }
    }
}

impl fmt::Display for TaskName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = self.reported.clone();
        if self.may_continue {
            text += " (may continue)";
        }
        if !self.path.is_empty() {
            let gap = if text.is_empty() { "" } else { " " };
            text += &format!("{gap}on {}", self.path);
        }
        f.pad(&text)
    }
}

impl Serialize for TaskName {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

/// A task of a session, or a session as a whole.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Task {
    /// The session's number.
    pub session: u64,
    pub session_name: String,
    /// The task's number in the session; 0 is the session as a whole.
    pub owner: u64,
    /// The task's name; empty for the session as a whole.
    pub name: TaskName,
}

impl Task {
    /// Returns the task without the path in its name. The path names the file that the task waits for, so it would be
    /// misleading next to a lock that the task holds.
    #[must_use]
    pub fn without_path(&self) -> Self {
        let mut task = self.clone();
        task.name.path.clear();
        task
    }
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.name == TaskName::default() {
            f.pad(&self.session_name)
        } else {
            f.pad(&format!("{}/{}", self.session_name, self.name))
        }
    }
}

/// One task waits for another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Edge {
    pub waiter: Task,
    pub holder: Task,
    #[serde(flatten)]
    pub object: Object,
    /// The mode the waiter wants.
    #[serde(serialize_with = "json::mode")]
    pub wants: Mode,
    /// The mode that `holder` holds, or wants if it is ahead in the queue.
    #[serde(serialize_with = "json::mode")]
    pub holds: Mode,
    /// Why it waits.
    #[serde(serialize_with = "json::reason")]
    pub reason: Reason,
    /// Why `holder` needs the lock.
    #[serde(serialize_with = "json::role")]
    pub role: Role,
    /// How many pages `holder` has pinned under the lock.
    pub pins: u32,
    /// How long `waiter` has waited, in microseconds.
    pub waited_us: u64,
}

#[cfg(test)]
pub(crate) mod examples;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_format_says_that_a_cycle_is_only_suspected() {
        let mut graph = examples::cross();
        graph.edges[0].waiter.name = "job (may continue)".into();
        assert_eq!(graph.proven().count(), 1);
        let name = &mut graph.edges[0].waiter.name;
        (name.reported, name.may_continue, name.path) = ("job[7]".into(), true, "/mnt/a".into());
        assert!(json::render(&graph).contains("\"job[7] (may continue) on /mnt/a\""));
        assert_eq!(graph.proven().count(), 0);
        for render in [text::render, json::render, dot::render, svg::render] {
            assert!(render(&graph).to_lowercase().contains("suspected"));
        }
    }

    #[test]
    fn a_cycle_through_a_silent_session_is_not_proven() {
        let mut graph = examples::cross();
        assert_eq!(graph.proven().collect::<Vec<_>>(), [0]);
        graph.silent = vec!["node2".into()];
        assert_eq!(graph.proven().count(), 0);
    }
}
