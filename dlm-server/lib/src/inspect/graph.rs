//! Builds the wait-for graph of the whole cluster, whose vertices are tasks. The servers know which session holds or
//! awaits each lock. A filesystem node shares one cached lock (a *glock*) among its tasks, so each session is also
//! asked which tasks use its locks.
//!
//! Servers and sessions reply at different moments, so a cycle counts as a deadlock only if two snapshots show it. A
//! graph has a size limit, and `LeftOut` says what it omits: nothing, idle locks, or even waits. `Look` gives access to
//! this server's state.

use std::collections::BTreeSet;

use dlm_core::deadlock::{self, Graph, NodeReport, ResourceView, Task};
use dlm_core::{LockspaceId, ResourceName, SessionId, Tick};
use glockwork_proto::coverage::Coverage;
use glockwork_proto::holders::HoldersReport;
use glockwork_proto::limits::GRAPH_REPLY_BYTES_MAX;
use glockwork_proto::render::{GraphParts, Names};
use glockwork_proto::{convert, render, wire};
use glockwork_views::graph::Object;
use glockwork_views::graph::part::{LEFT_OUT_KEY, LeftOut, RESOURCE_KEY, SUMMARY_KEY};
use glockwork_views::pattern::fits_object;
use tokio::time::sleep;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::ask::{holders, others};
use super::processes::{self, Processes};
use super::programs::Notes;
use super::{Look, nesting, pieces, summary, waits};
use crate::access::{Caller, Policy};
use crate::aside::compute;
use crate::error::LookError;
use crate::limits::{GRAPH_EDGES_MAX, SECOND_LOOK_AFTER};
use crate::view::graph::{breaking, dead};
use crate::view::merge::{self, Joined};
use crate::view::names;

/// Selects the resources of a graph.
#[derive(Debug)]
pub(super) struct Scope {
    /// Empty for all lockspaces that the caller may see.
    pub(super) lockspace: String,
    pub(super) caller: Caller,
    pub(super) pattern: Option<String>,
    /// Whether to select only resources for which a request waits.
    pub(super) waited_for: bool,
    /// Whether a partial graph is acceptable if the whole is too large.
    pub(super) summary: bool,
    /// Whether to add the paths of files. The server's web page gets no paths, because no access rule applies to it.
    pub(super) paths: bool,
}

impl Scope {
    /// Selects all resources, or a part if they are too many, with the server's own permissions.
    pub(super) fn summary(lockspace: &str) -> Self {
        Self {
            lockspace: lockspace.to_owned(),
            caller: Policy::Everything.caller(&[]),
            pattern: None,
            waited_for: false,
            summary: true,
            paths: false,
        }
    }

    /// Selects the resources that a deadlock search needs.
    pub(super) fn waits(lockspace: &str) -> Self {
        Self {
            waited_for: true,
            ..Self::summary(lockspace)
        }
    }

    /// Makes the request for another server's part.
    pub(super) fn request(&self) -> Request<wire::GraphRequest> {
        let mut request = Request::new(wire::GraphRequest {
            lockspace: self.lockspace.clone(),
            local: true,
            waited_for: self.waited_for,
            ..wire::GraphRequest::default()
        });
        let metadata = request.metadata_mut();
        metadata.insert(SUMMARY_KEY, MetadataValue::from_static("1"));
        if let Some(pattern) = &self.pattern {
            metadata.insert_bin(RESOURCE_KEY, MetadataValue::from_bytes(pattern.as_bytes()));
        }
        request
    }

    /// Fails if the graph omits waits and the caller did not ask for a summary.
    fn check_left_out(&self, left_out: LeftOut) -> Result<(), Status> {
        if left_out <= LeftOut::Idle || self.summary {
            return Ok(());
        }
        Err(Status::resource_exhausted(
            "too many locks are waiting to fit into one graph; ask for less with dlm graph --lockspace, --resource or \
             --cycles-only, or list them with dlm locks --waiting",
        ))
    }
}

/// A graph, or a server's part of one.
pub(crate) type Reply = (wire::GraphReply, LeftOut);

/// Asks another server for its part.
pub(super) async fn fetch_part(
    channel: Channel,
    request: Request<wire::GraphRequest>,
) -> Result<Response<Reply>, Status> {
    let client = wire::inspect_client::InspectClient::new(channel);
    let reply = client
        .max_decoding_message_size(GRAPH_REPLY_BYTES_MAX)
        .graph(request)
        .await?;
    let left_out = LeftOut::read(reply.metadata().get(LEFT_OUT_KEY));
    Ok(reply.map(|reply| (reply, left_out)))
}

/// Returns this server's part of the graph, for another server.
pub(super) async fn of_this_server<L: Look>(look: &L, scope: &Scope) -> Result<Reply, Status> {
    let lockspaces = pieces::lockspaces(look, &scope.lockspace, &scope.caller).await?;
    let (part, left_out) = pieces::graph_part(
        look,
        &lockspaces,
        scope.waited_for,
        scope.pattern.as_deref(),
    )
    .await?;
    scope.check_left_out(left_out)?;
    let (names, now) = look.look(|machine, now| (names(machine), now)).await?;
    let reply = wire::GraphReply {
        resources: compute(|| render::graph_resources(&part.resources, &names, now)),
        coverage: Some(render::coverage(Coverage::of(part.slots))),
        ..wire::GraphReply::default()
    };
    Ok((reply, left_out))
}

/// One snapshot of the cluster's locks.
#[derive(Debug)]
pub(super) struct Snapshot {
    /// The resources and locks of all servers, merged.
    pub(super) joined: Joined,
    pub(super) graph: Graph,
    pub(super) left_out: LeftOut,
    /// Which tasks hold or await the locks, as reported by the sessions that have a stream to this server.
    pub(super) reports: Vec<NodeReport>,
    pub(super) notes: Notes,
    /// The tasks of cycles that appear to wait but may still be able to proceed.
    pub(super) doubted: BTreeSet<Task>,
    /// The sessions that did not reply.
    pub(super) silent: Vec<SessionId>,
    /// Dead sessions, which hold their locks until they are fenced.
    pub(super) dead: BTreeSet<SessionId>,
    /// The lockspaces with deadlock breaking enabled.
    pub(super) breaking: BTreeSet<LockspaceId>,
    pub(super) names: Names,
    /// Which shards of the lock table are included, and which servers did not reply.
    pub(super) coverage: Coverage,
    /// The time of the snapshot, by this server's clock.
    pub(super) now: Tick,
}

impl Snapshot {
    /// Builds the graph of these resources, and returns whether it has all their edges.
    pub(super) fn graph_of(&self, resources: &[ResourceView]) -> (Graph, bool) {
        let (graph, is_whole) =
            deadlock::build_within(self.now, resources, &self.reports, GRAPH_EDGES_MAX);
        (graph.without_waits_of(&self.dead), is_whole)
    }

    /// Builds the graph, after adding the waits that no server sees.
    fn build_graph(&mut self) {
        // A task may wait behind another task of its own node, for a glock that the node has. The server sees no waiter
        // there, and may have omitted the resource as idle, so it is rebuilt from the node's report. That is valid only
        // if nothing but idle resources was omitted: otherwise the node's lock might itself be waiting.
        if self.left_out == LeftOut::Idle {
            let resources = &mut self.joined.resources;
            let known = resources.len();
            *resources = merge::with_local_waits(std::mem::take(resources), &self.reports);
            for lock in resources[known..].iter_mut().flat_map(|one| &mut one.locks) {
                lock.since = self.now;
            }
        }
        let is_whole;
        (self.graph, is_whole) = self.graph_of(&self.joined.resources);
        if !is_whole {
            self.left_out = LeftOut::Unsearched;
        }
    }

    /// Adds the waits of programs, which are only for display. Returns the tasks that appear to wait but may still be
    /// able to proceed.
    fn add_programs(&mut self) -> BTreeSet<Task> {
        nesting::add(&mut self.graph, &self.reports, &self.names);
        let mut processes = Processes::new(&self.notes);
        if !processes.add_locks(&mut self.graph, &self.joined.resources, self.now) {
            self.left_out = LeftOut::Unsearched;
        }
        processes.add_commands(&mut self.graph, &self.names)
    }

    /// Returns the resources in these lockspaces.
    pub(super) fn within(&self, lockspaces: &BTreeSet<LockspaceId>) -> Vec<ResourceView> {
        let resources = self.joined.resources.iter();
        let wanted = resources.filter(|one| lockspaces.contains(&one.lockspace));
        wanted.cloned().collect()
    }
}

/// Takes one snapshot from all servers.
pub(super) async fn take_snapshot<L: Look>(look: &L, scope: &Scope) -> Result<Snapshot, LookError> {
    let lockspaces = pieces::lockspaces(look, &scope.lockspace, &scope.caller).await?;
    let pattern = scope.pattern.as_deref();
    // Query the nodes first, so that the requests they report have reached the servers by the time of the snapshot.
    let (reports, silent) = holders(look, |_| true).await?;
    let mut others = others(look, false).await?;
    let (theirs, ours) = tokio::join!(
        others.ask(|channel| fetch_part(channel, scope.request())),
        pieces::graph_part(look, &lockspaces, scope.waited_for, pattern),
    );
    let (ours, mut left_out) = ours?;
    let known = look.look(|machine, now| (breaking(machine), names(machine), dead(machine), now));
    let (breaking, names, dead, now) = known.await?;
    compute(|| {
        others.coverage.slots.extend(ours.slots);
        let mut resources = ours.resources;
        for (reply, omitted) in theirs {
            resources.extend(convert::graph_resources(now, reply.resources)?);
            others.cover(reply.coverage)?;
            left_out = left_out.max(omitted);
        }
        // Filter again: the other servers reply with a server's permissions.
        let lockspaces = BTreeSet::from_iter(lockspaces);
        let is_wanted = |lockspace, name: &ResourceName| {
            let object = || Object {
                lockspace: names.lockspace(lockspace),
                name: name.clone(),
            };
            lockspaces.contains(&lockspace) && pattern.is_none_or(|it| fits_object(it, &object()))
        };
        resources.retain(|(_, one)| is_wanted(one.lockspace, &one.name));
        let notes = Notes::new(&reports);
        let mut reports = Vec::from_iter(reports.into_iter().filter_map(node_report));
        for report in &mut reports {
            report
                .glocks
                .retain(|one| is_wanted(one.lockspace, &one.name));
        }
        let mut snapshot = Snapshot {
            joined: merge::join(resources),
            graph: Graph::default(),
            left_out,
            notes,
            doubted: BTreeSet::new(),
            reports,
            silent,
            dead,
            breaking,
            names,
            coverage: others.coverage,
            now,
        };
        snapshot.build_graph();
        Ok(snapshot)
    })
}

/// Converts a session's report. Returns `None` for an empty one, which comes from a client that does not track its
/// tasks. The graph then assumes one task per lock owner, instead of concluding that no task uses the locks.
fn node_report((session, report): (SessionId, HoldersReport)) -> Option<NodeReport> {
    let reports =
        !report.tasks.is_empty() || !report.glocks.is_empty() || report.details.host.is_some();
    reports.then(|| NodeReport {
        session,
        tasks: report
            .tasks
            .into_iter()
            .map(|(owner, name)| (owner, name.into()))
            .collect(),
        glocks: report.glocks,
    })
}

/// Returns the graph with only the cycles that two snapshots show. Servers and nodes reply at different moments, so a
/// single snapshot could show a cycle that never existed.
pub(super) async fn confirmed<L: Look>(look: &L, scope: &Scope) -> Result<Snapshot, Status> {
    let take = || async {
        let mut taken = take_snapshot(look, scope).await?;
        let doubted = compute(|| taken.add_programs());
        scope.check_left_out(taken.left_out)?;
        Ok::<_, Status>((taken, doubted))
    };
    let (mut last, mut doubted) = take().await?;
    if !last.graph.cycles.is_empty() {
        sleep(SECOND_LOOK_AFTER).await;
        let first = last.graph;
        (last, doubted) = take().await?;
        last.graph = compute(|| processes::confirm(first, &last.graph, &doubted));
    }
    compute(|| {
        if !waits::add(
            &mut last.graph,
            &last.joined.resources,
            &last.reports,
            &last.notes,
            &last.dead,
            last.now,
        ) {
            last.left_out = last.left_out.max(LeftOut::Waits);
        }
        let in_cycles = last.graph.cycles.iter().flatten();
        let waiters = in_cycles.map(|&at| last.graph.edges[at].waiter);
        last.doubted = waiters.filter(|it| doubted.contains(it)).collect();
        processes::name_tasks(&mut last.reports, &last.notes, &last.graph, &last.doubted);
    });
    Ok(last)
}

/// Asks the mounts of a volume for the paths of the files that they are using.
pub(super) async fn paths<L: Look>(
    look: &L,
    volume: String,
) -> Result<Vec<wire::Program>, LookError> {
    let members = look.look(move |machine, _| {
        let mut open = machine.state().lockspaces().values();
        open.find(|it| it.name.as_str() == volume)
            .map(|it| it.sessions.clone())
    });
    let members = members.await?.unwrap_or_default();
    let (reports, _) = holders(look, move |session| members.contains(session)).await?;
    Ok(compute(|| Notes::new(&reports).into_paths()))
}

/// Builds the reply to a client, with the graph over all servers.
pub(super) async fn of_cluster<L: Look>(look: &L, scope: &Scope) -> Result<Reply, Status> {
    let mut snapshot = confirmed(look, scope).await?;
    compute(move || {
        if scope.summary && summary::cut(&mut snapshot.joined.resources, &mut snapshot.graph) {
            snapshot.left_out = snapshot.left_out.max(LeftOut::Waits);
        }
        let mut reply = render::graph_reply(GraphParts {
            resources: &snapshot.joined.resources,
            reports: &snapshot.reports,
            graph: &snapshot.graph,
            names: &snapshot.names,
            silent: &snapshot.silent,
            now: snapshot.now,
            coverage: &snapshot.coverage,
        });
        processes::mark_doubted(&mut reply.edges, &snapshot.doubted);
        snapshot.notes.add_programs(&mut reply);
        if scope.paths {
            snapshot.notes.add_paths(&mut reply);
        }
        Ok((reply, snapshot.left_out))
    })
}
