//! Adds the programs and paths that filesystem nodes have reported to a wait-for graph, for display.

use std::collections::BTreeMap;

use dlm_core::deadlock::{NodeReport, Task};
use dlm_core::{Owner, ResourceName, SessionId};
use glockwork_proto::internal::carriers::names::add_path;
use glockwork_proto::internal::carriers::notes;
use glockwork_proto::internal::details::{Details, Program};
use glockwork_proto::{convert, wire};
use glockwork_views::graph::Object;

/// The maximum number of paths in a reply, which then stays below the size limit of a graph.
const PATHS_MAX: usize = 1 << 16;

/// What each session has reported.
#[derive(Debug)]
pub(super) struct Notes(pub(super) BTreeMap<SessionId, Details>);

impl Notes {
    pub(super) fn new(reports: &[NodeReport]) -> Self {
        Self(
            reports
                .iter()
                .map(|it| (it.session, notes::unpack(&it.tasks)))
                .collect(),
        )
    }

    pub(super) fn of(&self, session: SessionId) -> Option<&Details> {
        self.0.get(&session)
    }

    pub(super) fn host(&self, session: SessionId) -> Option<&str> {
        self.of(session)?.host.as_deref()
    }

    /// Returns the program, if the task is the owner of a mount's file locks.
    pub(super) fn program(&self, task: Task) -> Option<&Program> {
        self.of(task.session)?.programs.get(&task.owner)
    }

    /// Returns what a session has reported about a task of any kind.
    pub(super) fn task(&self, task: Task) -> Option<&Program> {
        self.program(task)
            .or_else(|| self.of(task.session)?.tasks.get(&task.owner))
    }

    /// Lists all paths, each with its file's inode number as the owner.
    pub(super) fn into_paths(self) -> Vec<wire::Program> {
        let paths = self
            .0
            .into_iter()
            .flat_map(|(SessionId(session), details)| {
                details
                    .paths
                    .into_iter()
                    .map(move |(owner, name)| wire::Program {
                        session,
                        owner,
                        name,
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
                    task: program.label.clone(),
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

    /// Appends to each task's name the path that the file has on the task's host.
    pub(super) fn add_paths(&self, reply: &mut wire::GraphReply) {
        for resource in &mut reply.resources {
            let locks = resource.locks.iter_mut();
            for lock in locks.filter(|lock| !lock.holders.is_empty()) {
                if let Some(path) = self.path(lock.session, &resource.lockspace, &resource.name) {
                    for holder in &mut lock.holders {
                        add_path(&mut holder.task, path);
                    }
                }
            }
        }
        // A drawing of the graph has one box per task, so a task needs the same name in all edges. Prefer the file that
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
                add_path(&mut task.name, path);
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
            .map(String::as_str)
    }
}
