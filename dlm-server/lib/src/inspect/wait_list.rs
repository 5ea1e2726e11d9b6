//! Implements `Waits.List`: filters the edges of the cluster's wait-for graph, and returns them as structured records.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use dlm_core::deadlock::{Edge, Reason, Task};
use dlm_core::{Mode, Owner, SessionId};
use glockwork_proto::render::wire_mode;
use glockwork_proto::wire::{
    CycleKind, Obstacle, Wait, WaitCycle, WaitParty, WaitsReply, WaitsRequest,
};
use glockwork_views::graph::part::LeftOut;
use glockwork_views::graph::{self as view, Object};
use glockwork_views::pattern::{fits, fits_object};
use tonic::Status;

use super::Look;
use super::graph::{Scope, Snapshot, confirmed};
use super::programs::{host_and_process, program_and_process};
use crate::access::Caller;
use crate::aside::compute;

/// The maximum number of waits in a reply. Even with the longest names and paths, a reply then stays below the 4 MiB
/// that gRPC's clients accept by default.
const WAITS_MAX: usize = 2048;

/// A volume's lockspace, and an inode number there.
type File = (String, u64);

pub(super) async fn answer<L: Look>(
    look: &L,
    caller: Caller,
    request: &WaitsRequest,
) -> Result<WaitsReply, Status> {
    let scope = Scope {
        caller,
        ..Scope::summary(&request.lockspace)
    };
    let snapshot = confirmed(look, &scope).await?;
    compute(|| {
        let list = List {
            snapshot: &snapshot,
        };
        let files = (!request.path.is_empty()).then(|| list.files_at(&request.path));
        if files.as_ref().is_some_and(BTreeSet::is_empty) {
            return Err(Status::not_found(
                "no node reports a file with this path; give its inode number from ls -i as the resource",
            ));
        }
        Ok(list.reply(request.cycles_only, |edge| {
            list.matches(edge, request, files.as_ref())
        }))
    })
}

struct List<'a> {
    snapshot: &'a Snapshot,
}

impl List<'_> {
    /// Finds files through their locks, because a lock identifies the volume, and the locks are already limited to what
    /// the caller may see.
    fn files_at(&self, pattern: &str) -> BTreeSet<File> {
        let mut files = BTreeSet::new();
        for resource in &self.snapshot.joined.resources {
            let lockspace = self.snapshot.names.lockspace(resource.lockspace);
            let name = resource.name.clone();
            files.extend(Object { lockspace, name }.file().filter(|&(_, inode)| {
                let locks = resource.locks.iter();
                let mut paths =
                    locks.filter_map(|it| self.snapshot.notes.path_of(it.session.0, inode));
                paths.any(|path| fits(pattern, path))
            }));
        }
        files
    }

    fn matches(&self, edge: &Edge, request: &WaitsRequest, files: Option<&BTreeSet<File>>) -> bool {
        let is_named = |it: SessionId| {
            [it.0.to_string(), self.snapshot.names.session(it)].contains(&request.session)
        };
        edge.waited_us >= request.waited_us_min
            && (request.session.is_empty()
                || is_named(edge.waiter.session)
                || is_named(edge.holder.session))
            && (request.resource.is_empty() || fits_object(&request.resource, &self.object(edge)))
            && files.is_none_or(|all| self.object(edge).file().is_some_and(|it| all.contains(&it)))
    }

    fn reply(&self, cycles_only: bool, is_wanted: impl Fn(&Edge) -> bool) -> WaitsReply {
        let Snapshot {
            graph,
            left_out,
            coverage,
            silent,
            ..
        } = self.snapshot;
        let (mut reply, mut room) = (WaitsReply::default(), WAITS_MAX);
        reply.incomplete =
            *left_out == LeftOut::Unsearched || !coverage.is_whole() || !silent.is_empty();
        reply.truncated = *left_out >= LeftOut::Waits;
        for cycle in &graph.cycles {
            let edges = Vec::from_iter(cycle.iter().map(|&at| &graph.edges[at]));
            if !edges.iter().any(|edge| is_wanted(edge)) {
                reply.other_cycles += 1;
            } else if let Some(rest) = room.checked_sub(edges.len()) {
                room = rest;
                reply.cycles.push(self.cycle(&edges));
            } else {
                (reply.truncated, reply.incomplete) = (true, true);
            }
        }
        if !cycles_only {
            let in_cycles = BTreeSet::from_iter(graph.cycles.iter().flatten());
            let others = graph.edges.iter().enumerate();
            let mut others = Vec::from_iter(
                others.filter(|(at, edge)| !in_cycles.contains(at) && is_wanted(edge)),
            );
            others.sort_by_key(|(_, edge)| Reverse(edge.waited_us));
            reply.truncated |= others.len() > room;
            reply.waits = others
                .iter()
                .take(room)
                .map(|(_, edge)| self.wait(edge, false))
                .collect();
        }
        reply
    }

    fn cycle(&self, edges: &[&Edge]) -> WaitCycle {
        let is_doubted = |edge: &&Edge| self.snapshot.doubted.contains(&edge.waiter);
        let is_silent = |edge: &&Edge| self.snapshot.silent.contains(&edge.waiter.session);
        let mut cycle = WaitCycle::default();
        cycle.set_kind(if edges.iter().any(is_silent) {
            CycleKind::Unconfirmed
        } else if edges.iter().any(is_doubted) {
            CycleKind::Suspected
        } else {
            CycleKind::Deadlock
        });
        cycle.waits = edges
            .iter()
            .map(|it| self.wait(it, is_doubted(it)))
            .collect();
        cycle
    }

    fn wait(&self, edge: &Edge, may_continue: bool) -> Wait {
        let edge = self.named(edge);
        let obstacle = match edge.reason {
            Reason::Holds => Obstacle::Held,
            Reason::Queued if edge.is_nested() => Obstacle::Command,
            Reason::Queued if edge.is_unopposed() => Obstacle::None,
            Reason::Queued => Obstacle::Queued,
        };
        let mode = if obstacle == Obstacle::Command {
            edge.wants
        } else {
            edge.holds
        };
        let (object, mut wait) = (edge.object, Wait::default());
        wait.set_obstacle(obstacle);
        wait.waited_us = edge.waited_us;
        wait.waiter
            .insert(self.party(&edge.waiter, &object, edge.wants))
            .may_continue = may_continue;
        wait.blocker =
            (obstacle != Obstacle::None).then(|| self.party(&edge.holder, &object, mode));
        wait.resource = match object.resource() {
            quoted if quoted.starts_with('"') => object.name.to_string(),
            decoded => decoded,
        };
        wait.lockspace = object.lockspace;
        wait
    }

    fn party(&self, task: &view::Task, object: &Object, mode: Mode) -> WaitParty {
        let mut party = WaitParty::default();
        party.set_mode(wire_mode(mode));
        (party.session, party.session_name) = (task.session, task.session_name.clone());
        let (host, process) = host_and_process(&task.session_name).unwrap_or_default();
        let (notes, session) = (&self.snapshot.notes, SessionId(task.session));
        party.host = notes.host(session).unwrap_or(host).into();
        let name = notes.name(Task {
            session,
            owner: Owner(task.owner),
        });
        let (program, process) = program_and_process(name).unwrap_or((name, process));
        (party.task, party.process) = (program.into(), process);
        let path = object
            .inode()
            .and_then(|inode| notes.path_of(task.session, inode));
        party.path = path.unwrap_or_default().into();
        party
    }

    fn object(&self, edge: &Edge) -> Object {
        Object {
            lockspace: self.snapshot.names.lockspace(edge.lockspace),
            name: edge.name.clone(),
        }
    }

    fn named(&self, edge: &Edge) -> view::Edge {
        let task = |task: Task| view::Task {
            session: task.session.0,
            session_name: self.snapshot.names.session(task.session),
            owner: task.owner.0,
            name: self.snapshot.notes.name(task).into(),
        };
        view::Edge {
            waiter: task(edge.waiter),
            holder: task(edge.holder),
            object: self.object(edge),
            wants: edge.wants,
            holds: edge.holds,
            reason: edge.reason,
            role: edge.role,
            pins: edge.pins,
            waited_us: edge.waited_us,
        }
    }
}
