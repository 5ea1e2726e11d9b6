//! Inspects and operates a cluster of lock servers without opening a session. Any server takes a request and queries
//! the others. A result's [`Coverage`] names the parts of the cluster that the result lacks.

mod caches;
mod cluster;
pub mod dump;
mod glocks;
mod locks;
mod lockspaces;
mod request;
mod watch;

use dlm_locks::Servers;
use glockwork_proto::wire;
use serde::Serialize;
use tonic::metadata::MetadataValue;

pub use caches::{Cache, Caches, SilentSession, caches};
pub use cluster::{
    Overview, add_server, cluster, confirm_fence, confirm_unless_fenced, evict, has_fence_command,
    overview, remove_server,
};
pub use dlm_core::deadlock::Queue;
pub use glocks::{Glocks, NodeGlock, NodeGlocks, glocks};
pub use glockwork_views::protection::Guard;
pub use glockwork_views::{
    Blocked, ClusterServer, ClusterSession, ClusterStatus, Coverage, Named, Report, SLOTS, Slots,
    Unreachable,
};
pub use locks::{ListedLock, Lock, Locks, Resource, locks, search};
pub use lockspaces::{
    LockspaceSession, LockspaceStatus, Purged, lockspaces, lockspaces_seen, purge,
};
pub use request::{ANSWER_WAIT_MAX, InspectError};
pub use watch::{Heard, Missed, News, WATCH_SILENCE_MAX, Watch, WatchFilter, history, watch};

use crate::graph::GraphSnapshot;
use crate::graph::part::{
    LEFT_OUT_KEY, LeftOut, PATHS_KEY, RESOURCE_KEY, SUMMARY_KEY, WAITED_FOR_KEY,
};
pub(crate) use request::{answer, channel, unreadable};
use request::{connect, next, refused};

/// A cluster's counters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ServerStatus {
    /// The contacted server's version.
    pub version: String,
    /// The contacted server's uptime in microseconds.
    pub uptime_us: u64,
    /// The contacted server's id.
    pub server: u64,
    /// The leader's id, or 0 if the contacted server knows of none.
    pub leader: u64,
    /// The lockspaces that are open.
    pub lockspaces: Vec<String>,
    /// The counters of each session.
    pub sessions: Vec<SessionStatus>,
    /// How many resources have a lock on them.
    pub resources: u64,
    /// How many locks there are, held or waited for.
    pub locks: u64,
    /// How many of the locks are waiting or converting.
    pub waiting: u64,
    /// The parts of the cluster that these counters lack.
    pub coverage: Coverage,
}

/// A session's counters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct SessionStatus {
    /// The session's id.
    pub session: u64,
    /// The session's name.
    pub name: String,
    /// How many locks the session holds or waits for.
    pub locks: u64,
    /// How many of the session's locks are waiting or converting.
    pub waiting: u64,
    /// How many messages the servers have received from the session since they started.
    pub operations: u64,
    /// Whether the session is dead. It keeps its locks until it is fenced.
    pub dead: bool,
    /// The number of servers to which the session has a stream.
    pub streams: u32,
}

/// Fetches the lock graph of all lockspaces, with its cycles. A server with very many locks omits those that block no
/// other lock; [`graph_part`] reports whether it did.
pub async fn graph(servers: &Servers) -> Result<GraphSnapshot, InspectError> {
    graph_of(servers, "").await
}

/// Fetches the lock graph of one lockspace. It misses cycles that span several lockspaces.
pub async fn graph_of(servers: &Servers, lockspace: &str) -> Result<GraphSnapshot, InspectError> {
    let query = GraphQuery {
        lockspace: Some(lockspace.into()),
        ..GraphQuery::default()
    };
    Ok(graph_part(servers, &query).await?.0)
}

/// Selects a part of the lock graph. Cycles that leave this part are missed.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct GraphQuery {
    /// Only this lockspace.
    pub lockspace: Option<String>,
    /// Only resources whose names match this pattern.
    pub resource: Option<String>,
    /// If too many locks wait, return the deadlocks and the longest waits instead of an error.
    pub summary: bool,
    /// Only resources with a waiter.
    #[doc(hidden)]
    pub waited_for: bool,
}

/// Fetches a part of the lock graph, and what the servers omitted from it because of its size.
pub async fn graph_part(
    servers: &Servers,
    query: &GraphQuery,
) -> Result<(GraphSnapshot, LeftOut), InspectError> {
    let (endpoint, mut client) = connect(servers).await?;
    let mut request = tonic::Request::new(wire::GraphRequest {
        lockspace: query.lockspace.clone().unwrap_or_default(),
        ..wire::GraphRequest::default()
    });
    let metadata = request.metadata_mut();
    if let Some(pattern) = &query.resource {
        metadata.insert_bin(RESOURCE_KEY, MetadataValue::from_bytes(pattern.as_bytes()));
    }
    if query.summary {
        metadata.insert(SUMMARY_KEY, MetadataValue::from_static("1"));
    }
    if query.waited_for {
        metadata.insert(WAITED_FOR_KEY, MetadataValue::from_static("1"));
    }
    // Wrap the response again, so that its metadata survives unwrapping.
    let asking = async { client.graph(request).await.map(tonic::Response::new) };
    let reply = answer(&endpoint, asking).await?;
    let left_out = LeftOut::read(reply.metadata().get(LEFT_OUT_KEY));
    let graph = GraphSnapshot::try_from(reply.into_inner());
    Ok((graph.map_err(|why| unreadable(&endpoint, why))?, left_out))
}

/// Fetches the cluster's counters.
pub async fn status(servers: &Servers) -> Result<ServerStatus, InspectError> {
    let (endpoint, mut client) = connect(servers).await?;
    let reply = answer(&endpoint, client.status(wire::StatusRequest::default())).await?;
    let coverage = Coverage::read(reply.coverage);
    let coverage = coverage.map_err(|why| unreadable(&endpoint, why))?;
    let sessions = reply.sessions.into_iter().map(|session| SessionStatus {
        session: session.session,
        name: session.name,
        locks: session.locks,
        waiting: session.waiting,
        operations: session.operations,
        dead: session.dead,
        streams: session.streams,
    });
    Ok(ServerStatus {
        version: reply.version,
        uptime_us: reply.uptime_us,
        lockspaces: reply.lockspaces,
        sessions: sessions.collect(),
        resources: reply.resources,
        locks: reply.locks,
        waiting: reply.waiting,
        server: reply.server,
        leader: reply.leader,
        coverage,
    })
}

/// A program that has a lockspace open through an *agent*: the daemon that shares one session among a host's programs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Program {
    /// The session of the agent that serves the program.
    pub session: u64,
    /// The owner id that the program's locks carry.
    pub owner: u64,
    /// The program's name and process id, such as `lvmlockd[812]`.
    pub name: String,
}

/// Lists the programs of those `sessions` that are agents and reply in time.
///
/// # Errors
/// [`InspectError`].
pub async fn programs(servers: &Servers, sessions: Vec<u64>) -> Result<Vec<Program>, InspectError> {
    let (endpoint, mut client) = connect(servers).await?;
    let asking = client.programs(wire::ProgramsRequest { sessions });
    let programs = answer(&endpoint, asking).await?.programs.into_iter();
    let programs = programs.map(|one| Program {
        session: one.session,
        owner: one.owner,
        name: one.name,
    });
    Ok(programs.collect())
}

/// Lists the inode number and the path of each file that a volume's mounts are using.
#[doc(hidden)]
pub async fn paths(servers: &Servers, volume: &str) -> Result<Vec<(u64, String)>, InspectError> {
    let (endpoint, mut client) = connect(servers).await?;
    let mut request = tonic::Request::new(wire::ProgramsRequest::default());
    let volume = MetadataValue::from_bytes(volume.as_bytes());
    request.metadata_mut().insert_bin(PATHS_KEY, volume);
    let files = answer(&endpoint, client.programs(request)).await?.programs;
    Ok(files.into_iter().map(|it| (it.owner, it.name)).collect())
}
