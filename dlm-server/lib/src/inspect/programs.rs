//! Adds the programs and paths that filesystem nodes have reported to a wait-for graph, for display.

use std::collections::BTreeMap;

use dlm_core::deadlock::Task;
use dlm_core::{Owner, ResourceName, SessionId};
use glockwork_proto::holders::HoldersReport;
use glockwork_proto::internal::details::{Details, FilePath, Program};
use glockwork_proto::{Name, convert, wire};
use glockwork_views::graph::Object;

/// The maximum number of paths in a reply, which then stays below the size limit of a graph.
const PATHS_MAX: usize = 1 << 16;

/// Splits a session's default name, such as `one:812`.
pub(super) fn host_and_process(session: &str) -> Option<(&str, u32)> {
    let (host, id) = session.rsplit_once(':')?;
    Some((host, id.parse().ok()?))
}

/// Splits a task's name, such as `sqlite3[812]`.
pub(super) fn program_and_process(task: &str) -> Option<(&str, u32)> {
    let (program, rest) = task.rsplit_once('[')?;
    Some((program, rest.split_once(']')?.0.parse().ok()?))
}

/// What each session has reported.
#[derive(Debug, Default)]
pub(super) struct Notes {
    pub(super) details: BTreeMap<SessionId, Details>,
    tasks: BTreeMap<Task, Name>,
}

impl Notes {
    pub(super) fn new(reports: &BTreeMap<SessionId, HoldersReport>) -> Self {
        let mut notes = Self::default();
        for (&session, report) in reports {
            notes
                .details
                .insert(session, Details::clone(&report.details));
            for (owner, name) in report.tasks.iter().cloned() {
                notes.tasks.insert(Task { session, owner }, name);
            }
        }
        notes
    }

    pub(super) fn of(&self, session: SessionId) -> Option<&Details> {
        self.details.get(&session)
    }

    pub(super) fn host(&self, session: SessionId) -> Option<&str> {
        self.of(session)?.host.as_ref().map(Name::as_str)
    }

    /// Returns the program, if the task is the owner of a mount's file locks.
    pub(super) fn program(&self, task: Task) -> Option<&Program> {
        self.of(task.session)?.programs.get(&task.owner)
    }

    /// Returns the name of a task of any kind, or an empty name.
    pub(super) fn name(&self, task: Task) -> &str {
        let program = self.program(task).map(|it| &it.name);
        program
            .or_else(|| self.tasks.get(&task))
            .map_or("", Name::as_str)
    }

    /// Lists all paths, each with its file's inode number as the owner.
    pub(super) fn into_paths(self) -> Vec<wire::Program> {
        let paths = self
            .details
            .into_iter()
            .flat_map(|(SessionId(session), details)| {
                details
                    .paths
                    .into_iter()
                    .map(move |(owner, path)| wire::Program {
                        session,
                        owner,
                        name: path.as_str().into(),
                    })
            });
        paths.take(PATHS_MAX).collect()
    }

    /// For each lock that a program holds without a glock, adds the program as its holder.
    pub(super) fn add_programs(&self, reply: &mut wire::GraphReply) {
        for resource in &mut reply.resources {
            let locks = resource.locks.iter_mut();
            for lock in locks.filter(|lock| lock.holders.is_empty()) {
                let (session, owner) = (SessionId(lock.session), Owner(lock.owner));
                let Some(program) = self.program(Task { session, owner }) else {
                    continue;
                };
                let wants = convert::mode(lock.requested).ok();
                lock.holders.push(wire::GraphHolder {
                    task: program.name.to_string(),
                    mode: wants.map_or(lock.granted, |_| lock.requested),
                    granted: wants.is_none(),
                    role: wire::Role::Operation.into(),
                    pins: 0,
                    age_us: lock.age_us,
                    owner: lock.owner,
                    path: String::new(),
                });
            }
        }
    }

    /// Gives each task the path that its file has on the task's host.
    pub(super) fn add_paths(&self, reply: &mut wire::GraphReply) {
        for resource in &mut reply.resources {
            let locks = resource.locks.iter_mut();
            for lock in locks.filter(|lock| !lock.holders.is_empty()) {
                if let Some(path) = self.path(lock.session, &resource.lockspace, &resource.name) {
                    for holder in &mut lock.holders {
                        holder.path = path.into();
                    }
                }
            }
        }
        // A drawing of the graph has one box per task, so a task needs the same path in all edges. Prefer the file that
        // it waits for.
        let mut paths = BTreeMap::new();
        // A process that waits only indirectly, for a command that it has started, is labelled with the file whose lock
        // it holds.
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
                task.path = (*path).into();
            }
        }
    }

    fn path(&self, session: u64, lockspace: &str, resource: &[u8]) -> Option<&str> {
        let inode = Object {
            lockspace: lockspace.into(),
            name: ResourceName::new(resource).ok()?,
        }
        .inode()?;
        self.path_of(session, inode)
    }

    pub(super) fn path_of(&self, session: u64, inode: u64) -> Option<&str> {
        self.of(SessionId(session))?
            .paths
            .get(&inode)
            .map(FilePath::as_str)
    }
}
