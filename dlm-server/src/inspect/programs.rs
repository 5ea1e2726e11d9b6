//! Adds program names and file paths to a wait-for graph, for display. Mounted filesystem nodes send them as *notes*
//! ([`Note`]): extra entries in their reports of tasks.

use std::collections::BTreeMap;

use dlm_core::deadlock::{NodeReport, Task};
use dlm_core::{Owner, ResourceName, SessionId};
use glockwork_proto::holders::Note;
use glockwork_proto::{convert, wire};
use glockwork_views::graph::Object;
use glockwork_views::internal::processes::Fact;

/// The maximum number of paths in a reply, which then stays below the size limit of a graph.
const PATHS_MAX: usize = 1 << 16;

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

    /// Returns the name of the program, if the task is the owner of a mount's file locks.
    pub(super) fn program(&self, task: Task) -> Option<&'a str> {
        self.get(task.session.0, Note::Program(task.owner))
    }

    /// Returns the name that a session has given to a task of any kind.
    pub(super) fn name(&self, task: Task) -> Option<&'a str> {
        self.program(task)
            .or_else(|| self.0.get(&(task.session.0, task.owner)).copied())
    }

    pub(super) fn fact(&self, session: SessionId, fact: Fact) -> Option<&'a str> {
        self.get(session.0, Note::Program(fact.owner()))
    }

    /// Lists all paths, each with its file's inode number as the owner.
    pub(super) fn paths(&self) -> Vec<wire::Program> {
        let (first, pieces) = (
            Note::Path { inode: 0, piece: 0 }.owner(),
            u64::from(Note::PIECES_MAX),
        );
        let path = |&(session, key): &(u64, Owner)| {
            let owner = key.0.checked_sub(first?.0).filter(|it| it % pieces == 0)? / pieces;
            let name = self.path_of(session, owner)?;
            Some(wire::Program {
                session,
                owner,
                name,
            })
        };
        self.0.keys().filter_map(path).take(PATHS_MAX).collect()
    }

    /// For each lock that a program holds without a glock, adds the program as its holder.
    pub(super) fn add_programs(&self, reply: &mut wire::GraphReply) {
        for resource in &mut reply.resources {
            let locks = resource.locks.iter_mut();
            for lock in locks.filter(|lock| lock.holders.is_empty()) {
                let Some(name) = self.get(lock.session, Note::Program(Owner(lock.owner))) else {
                    continue;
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
        // A process that waits through its command gets the file that it holds.
        let is_direct = |edge: &&wire::GraphEdge| {
            edge.holds() != wire::Mode::Nl
                || edge.holder.as_ref().is_some_and(|it| {
                    it.owner == 0 && Some(it.session) == edge.waiter.as_ref().map(|it| it.session)
                })
        };
        let waiters = reply
            .edges
            .iter()
            .filter(is_direct)
            .map(|edge| (&edge.waiter, edge));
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
        self.path_of(session, inode)
    }

    pub(super) fn path_of(&self, session: u64, inode: u64) -> Option<String> {
        let pieces =
            (0..Note::PIECES_MAX).map_while(|piece| self.get(session, Note::Path { inode, piece }));
        Some(String::from_iter(pieces)).filter(|path| !path.is_empty())
    }
}

fn append(task: &mut String, path: &str) {
    let gap = if task.is_empty() { "" } else { " " };
    *task += &format!("{gap}on {path}");
}
