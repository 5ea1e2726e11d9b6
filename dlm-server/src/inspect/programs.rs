//! Adds program names and file paths to a wait-for graph, for display. Mounted filesystem nodes send them as *notes*
//! ([`Note`]): extra entries in their reports of tasks.
//!
//! The locks of `flock` and `fcntl` are not glocks (the locks that a node caches), so the deadlock search sees no task
//! for them. Their holders and edges are added here, after that search, and only for display.

use std::collections::BTreeMap;

use dlm_core::deadlock::{NodeReport, QUEUED_EDGES_PER_WAIT_MAX};
use dlm_core::{Owner, ResourceName};
use glockwork_proto::holders::Note;
use glockwork_proto::{convert, wire};
use glockwork_views::graph::Object;

/// The notes of all sessions.
pub(super) struct Notes<'a>(BTreeMap<(u64, Owner), &'a str>);

impl<'a> Notes<'a> {
    pub(super) fn new(reports: &'a [NodeReport]) -> Self {
        let of = |report: &'a NodeReport| {
            let tasks = report.tasks.iter();
            tasks.map(|(owner, text)| ((report.session.0, *owner), text.as_str()))
        };
        Self(reports.iter().flat_map(of).collect())
    }

    fn get(&self, session: u64, note: Note) -> Option<&'a str> {
        self.0.get(&(session, note.owner()?)).copied()
    }

    /// For each lock that a program holds without a glock, adds the program as its holder, and the edges of its wait.
    pub(super) fn add_programs(&self, reply: &mut wire::GraphReply) {
        for resource in &mut reply.resources {
            let mut blockers: Vec<(wire::GraphTask, i32)> = Vec::new();
            let locks = resource.locks.iter_mut();
            for lock in locks.filter(|lock| lock.holders.is_empty()) {
                let Some(name) = self.get(lock.session, Note::Program(Owner(lock.owner))) else {
                    continue;
                };
                let task = wire::GraphTask {
                    session: lock.session,
                    session_name: lock.session_name.clone(),
                    owner: lock.owner,
                    name: name.into(),
                };
                let wants = convert::mode(lock.requested).ok();
                lock.holders.push(wire::GraphHolder {
                    task: name.into(),
                    mode: wants.map_or(lock.granted, |_| lock.requested),
                    granted: wants.is_none(),
                    role: wire::Role::Operation.into(),
                    pins: 0,
                    age_us: lock.age_us,
                    owner: lock.owner,
                });
                let excludes = |(_, holds): &&(wire::GraphTask, i32)| {
                    wants
                        .zip(convert::mode(*holds).ok())
                        .is_some_and(|(wants, holds)| !wants.compatible(holds))
                };
                let in_the_way = blockers.iter().filter(|_| wants.is_some()).filter(excludes);
                for (holder, holds) in in_the_way.take(QUEUED_EDGES_PER_WAIT_MAX) {
                    reply.edges.push(wire::GraphEdge {
                        waiter: Some(task.clone()),
                        holder: Some(holder.clone()),
                        lockspace: resource.lockspace.clone(),
                        name: resource.name.clone(),
                        wants: lock.requested,
                        holds: *holds,
                        reason: wire::Reason::Holds.into(),
                        role: wire::Role::Operation.into(),
                        pins: 0,
                        waited_us: lock.age_us,
                    });
                }
                // Granted locks come first.
                if convert::mode(lock.granted).is_ok() {
                    blockers.push((task, lock.granted));
                }
            }
        }
    }

    /// Appends to each task's name the path that the file has on the task's machine.
    pub(super) fn add_paths(&self, reply: &mut wire::GraphReply) {
        for resource in &mut reply.resources {
            let locks = resource.locks.iter_mut();
            for lock in locks.filter(|lock| !lock.holders.is_empty()) {
                if let Some(path) = self.path(lock.session, &resource.lockspace, &resource.name) {
                    for holder in &mut lock.holders {
                        append(&mut holder.task, &path);
                    }
                }
            }
        }
        // A drawing of the graph has one box per task, so a task needs the same name in all edges. Prefer the file that
        // it waits for.
        let mut paths = BTreeMap::new();
        let waiters = reply.edges.iter().map(|edge| (&edge.waiter, edge));
        let holders = reply.edges.iter().map(|edge| (&edge.holder, edge));
        for (task, edge) in waiters.chain(holders) {
            if let Some(task) = task.as_ref().filter(|task| task.owner != 0) {
                let path = || self.path(task.session, &edge.lockspace, &edge.name);
                paths.entry((task.session, task.owner)).or_insert_with(path);
            }
        }
        let ends = reply
            .edges
            .iter_mut()
            .flat_map(|edge| [&mut edge.waiter, &mut edge.holder]);
        for task in ends.flatten() {
            if let Some(Some(path)) = paths.get(&(task.session, task.owner)) {
                append(&mut task.name, path);
            }
        }
    }

    fn path(&self, session: u64, lockspace: &str, resource: &[u8]) -> Option<String> {
        let inode = Object {
            lockspace: lockspace.into(),
            name: ResourceName::new(resource).ok()?,
        }
        .inode()?;
        let pieces =
            (0..Note::PIECES_MAX).map_while(|piece| self.get(session, Note::Path { inode, piece }));
        Some(String::from_iter(pieces)).filter(|path| !path.is_empty())
    }
}

fn append(task: &mut String, path: &str) {
    let gap = if task.is_empty() { "" } else { " " };
    *task += &format!("{gap}on {path}");
}
