//! Adds edges to a wait-for graph for programs that wait for `flock` and `fcntl` locks on a mount.
//!
//! Each open file can be a separate lock owner, so a graph of owners would miss a cycle through a process that has two
//! files open. The vertices here are therefore processes. A process that runs a command while it holds a lock, as
//! `flock FILE COMMAND` and `dlm lock` do, also waits for whatever that command waits for.
//!
//! These edges are based on what the mounts read in `/proc`, and Linux itself does not break such cycles. The edges are
//! therefore only displayed, and never cause a request to fail.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;

use dlm_core::deadlock::{
    self, Edge, Graph, LockView, NodeReport, QUEUED_EDGES_PER_WAIT_MAX, Reason, ResourceView, Task,
};
use dlm_core::{Mode, Owner, SessionId, Tick};
use glockwork_proto::internal::details::ProcessKind;
use glockwork_proto::limits::NAME_BYTES_MAX;
use glockwork_proto::render::Names;
use glockwork_proto::{Name, wire};

use super::programs::{Notes, host_and_process, program_and_process};
use super::waits::{task_of, wait_of};
use crate::limits::GRAPH_EDGES_MAX;

/// Limits the depth of a traversal from parent to child processes, because a mount reads these relations at different
/// moments.
const GENERATIONS_MAX: usize = 64;

/// The session of a host's first mount, and a process id on that host.
type Process = (SessionId, u32);

pub(super) struct Processes<'a> {
    notes: &'a Notes,
    /// The sessions of each host's mounts.
    machines: BTreeMap<&'a Name, Vec<SessionId>>,
    /// The task that stands for a process, or for one of its threads.
    vertices: BTreeMap<(Process, Option<u32>), Task>,
}

impl<'a> Processes<'a> {
    pub(super) fn new(notes: &'a Notes) -> Self {
        let mut machines = BTreeMap::<_, Vec<_>>::new();
        for (&session, details) in &notes.details {
            if let Some(machine) = &details.machine {
                machines.entry(machine).or_default().push(session);
            }
        }
        Self {
            notes,
            machines,
            vertices: BTreeMap::new(),
        }
    }

    fn mounts_beside(&self, session: SessionId) -> Option<&Vec<SessionId>> {
        self.machines.get(self.notes.of(session)?.machine.as_ref()?)
    }

    /// Returns the process behind the owner of a file lock.
    fn process_of(&self, task: Task) -> Option<Process> {
        let (_, id) = program_and_process(self.notes.program(task)?.name.as_str())?;
        let machine = self
            .mounts_beside(task.session)
            .map_or(task.session, |all| all[0]);
        Some((machine, id))
    }

    /// Returns the process of a `dlm lock`, whose session has a name like `host:812`. A long host name is truncated
    /// there.
    fn command_named(&self, name: &str) -> Option<Process> {
        let (start, id) = host_and_process(name)?;
        let is_host =
            |host: &str| host == start || name.len() == NAME_BYTES_MAX && host.starts_with(start);
        self.machines
            .values()
            .map(|all| (all[0], id))
            .find(|&process| {
                self.notes.host(process.0).is_some_and(is_host)
                    && self.state(process).0 == ProcessKind::Dlm
            })
    }

    /// Returns a process's kind, and the child that it waits for.
    fn state(&self, (machine, id): Process) -> (ProcessKind, Option<Process>) {
        let mut mounts = self.mounts_beside(machine).into_iter().flatten();
        let known = mounts.find_map(|&mount| self.notes.of(mount)?.processes.get(&id));
        let process = known.copied().unwrap_or_default();
        (process.kind, process.child.map(|child| (machine, child)))
    }

    fn vertex(&mut self, task: Task, by_thread: bool) -> Task {
        let Some(process) = self.process_of(task) else {
            return task;
        };
        let thread = self.notes.program(task).map(|it| it.thread);
        *self
            .vertices
            .entry((process, thread.filter(|_| by_thread)))
            .or_insert(task)
    }

    /// Adds an edge from each program that waits for a file lock to the holders. Such a request overtakes other
    /// waiters, so no waiter blocks it. Returns whether the graph had room for all edges.
    pub(super) fn add_locks(
        &mut self,
        graph: &mut Graph,
        resources: &[ResourceView],
        now: Tick,
    ) -> bool {
        let mut waits = Vec::new();
        // The holder of a file's serialization lock waits for no other program.
        for resource in resources
            .iter()
            .filter(|it| !it.name.as_bytes().ends_with(b" door"))
        {
            for lock in resource.locks.iter().filter(|it| it.requested.is_some()) {
                if self.notes.program(task_of(lock)).is_some() {
                    self.vertex(task_of(lock), false);
                    self.vertex(task_of(lock), true);
                    waits.extend(wait_of(resource, lock, now).map(|wait| (resource, wait)));
                }
            }
        }
        let waiting = BTreeSet::from_iter(self.vertices.keys().map(|key| key.0));
        let mut blockers = BTreeMap::new();
        for (resource, wait) in waits {
            let known = blockers.entry((resource.lockspace, &resource.name, wait.wants));
            let locks = known.or_insert_with(|| self.blockers(resource, wait.wants, &waiting));
            for lock in locks.iter().filter(|it| task_of(it) != wait.waiter) {
                // Threads of one process that alternate in holding a lock do not form a cycle.
                let by_thread = self.process_of(wait.waiter) == self.process_of(task_of(lock));
                graph.edges.push(Edge {
                    waiter: self.vertex(wait.waiter, by_thread),
                    holder: self.vertex(task_of(lock), by_thread),
                    holds: lock.granted.unwrap_or(Mode::Nl),
                    reason: Reason::Holds,
                    holder_serial: lock.serial,
                    ..wait.clone()
                });
            }
            if graph.edges.len() > GRAPH_EDGES_MAX {
                return false;
            }
        }
        true
    }

    /// Lists the programs' locks that conflict with `wants`: the first few, and all that may be part of a cycle.
    fn blockers<'r>(
        &self,
        resource: &'r ResourceView,
        wants: Mode,
        waiting: &BTreeSet<Process>,
    ) -> Vec<&'r LockView> {
        let (mut found, waits) = (Vec::new(), |it| {
            waiting.contains(&it) || self.state(it).1.is_some()
        });
        for lock in &resource.locks {
            if lock.granted.is_some_and(|held| !held.compatible(wants))
                && self.notes.program(task_of(lock)).is_some()
                && (found.len() < QUEUED_EDGES_PER_WAIT_MAX
                    || self.process_of(task_of(lock)).is_some_and(waits))
            {
                found.push(lock);
            }
        }
        found
    }

    /// Adds an edge from each process to its nearest descendant that waits for a lock, and searches for cycles again.
    /// Returns the tasks that appear to wait but may still be able to proceed.
    pub(super) fn add_commands(mut self, graph: &mut Graph, names: &Names) -> BTreeSet<Task> {
        let (mut doubted, mut added) = (BTreeSet::new(), Vec::new());
        if self.vertices.is_empty() {
            return doubted;
        }
        for (&session, name) in &names.sessions {
            let (process, owner) = (self.command_named(name.as_str()), Owner(0));
            self.vertices
                .extend(process.map(|it| ((it, None), Task { session, owner })));
        }
        let waits = BTreeMap::from_iter(graph.edges.iter().map(|edge| (edge.waiter, edge)));
        let holders = BTreeSet::from_iter(graph.edges.iter().map(|edge| edge.holder));
        for (&(process, thread), &task) in self
            .vertices
            .iter()
            .filter(|it| holders.contains(it.1) || waits.contains_key(it.1))
        {
            for parent in successors(Some(process), |&it| self.state(it).1).take(GENERATIONS_MAX) {
                let (kind, child) = self.state(parent);
                // A `dlm lock` that waits already has its edge from `nesting.rs`.
                if task.owner == Owner(0) && waits.contains_key(&task) {
                    break;
                }
                doubted.extend((kind == ProcessKind::Other).then_some(task));
                if let Some(&wait) = child.and_then(|it| waits.get(self.vertices.get(&(it, None))?))
                {
                    added.extend(thread.is_none().then(|| Edge {
                        waiter: task,
                        holder: wait.waiter,
                        holds: Mode::Nl,
                        reason: Reason::Queued,
                        holder_serial: wait.waiter_serial,
                        ..wait.clone()
                    }));
                    break;
                }
            }
        }
        graph.edges.append(&mut added);
        *graph = deadlock::confirm(graph, graph);
        doubted
    }
}

/// Works like [`deadlock::confirm`], but ensures that a cycle through a `doubted` task, which may not really be
/// blocked, does not hide a definite cycle.
pub(super) fn confirm(mut first: Graph, second: &Graph, doubted: &BTreeSet<Task>) -> Graph {
    let all = deadlock::confirm(&first, second);
    if doubted.is_empty() {
        return all;
    }
    first.edges.retain(|edge| !doubted.contains(&edge.waiter));
    let mut certain = deadlock::confirm(&first, second);
    let is_doubted = |&edge: &usize| doubted.contains(&second.edges[edge].waiter);
    certain.cycles.extend(
        all.cycles
            .into_iter()
            .filter(|it| it.iter().any(is_doubted)),
    );
    certain
}

/// Adds the names of the graph's programs to the reports. A `doubted` task that is no program is a `dlm lock`.
pub(super) fn name_tasks(
    reports: &mut Vec<NodeReport>,
    notes: &Notes,
    graph: &Graph,
    doubted: &BTreeSet<Task>,
) {
    let tasks = BTreeSet::from_iter(graph.edges.iter().flat_map(|it| [it.waiter, it.holder]));
    let named = Vec::from_iter(tasks.into_iter().filter_map(|task| {
        let name = match notes.program(task) {
            Some(program) => program.name.to_string(),
            None if doubted.contains(&task) => "dlm lock".into(),
            None => return None,
        };
        Some(NodeReport {
            session: task.session,
            tasks: vec![(task.owner, name)],
            glocks: Vec::new(),
        })
    }));
    reports.extend(named);
}

/// Marks the `doubted` tasks in the edges of a reply.
pub(super) fn mark_doubted(edges: &mut [wire::GraphEdge], doubted: &BTreeSet<Task>) {
    for edge in edges {
        for task in edge.waiter.iter_mut().chain(&mut edge.holder) {
            let (session, owner) = (SessionId(task.session), Owner(task.owner));
            task.may_continue = doubted.contains(&Task { session, owner });
        }
    }
}
