//! Cluster inspection and administration. The server that gets a request queries all others and merges their replies.
//!
//! **An incomplete view is marked as such**: the reply names each server that was not reached within
//! [`OTHERS_WAIT_MAX`]. A `local` request comes from another server and is not forwarded.
//!
//! | file | what |
//! |---|---|
//! | `service.rs` | `glockwork.v1.Inspect`, `Waits` and `Failures` |
//! | `limiter.rs` | limits on concurrent requests |
//! | `ask.rs` | queries to all other servers, or all sessions |
//! | `pieces.rs` | reading this server's state in bounded pieces |
//! | `locks.rs`, `glocks.rs` | paged listings, which need not fit in memory |
//! | `caches.rs` | the sessions' glock counters |
//! | `graph.rs` | the cluster's lock graph, confirmed by a second snapshot |
//! | `programs.rs` | the programs and paths in a graph |
//! | `processes.rs` | the waits of programs for file locks, and for their commands |
//! | `waits.rs` | the waits that no task blocks |
//! | `wait_list.rs` | the graph as a typed list of waits |
//! | `nesting.rs` | the waits of nested `dlm lock` commands |
//! | `resource.rs` | the locks and past events of one resource |
//! | `elections.rs` | `glockwork.v1.Elections`: the leader of an election among clients |
//! | `summary.rs` | trimming a large graph |
//! | `failures.rs` | the recovery of dead sessions |
//! | `watch.rs` | live events |
//! | `cycles.rs` | deadlock detection for watchers |
//! | `search.rs` | deadlock breaking by the leader |
//! | `operate.rs` | `Cluster.Status` and `Lock.Purge` |
//!
//! These modules reach the server only through [`Look`].

mod ask;
mod caches;
mod cycles;
mod elections;
mod failures;
mod glocks;
mod graph;
mod limiter;
mod locks;
mod nesting;
mod operate;
mod pieces;
mod processes;
mod programs;
mod resource;
mod search;
mod service;
mod summary;
#[cfg(test)]
mod tests;
mod wait_list;
mod waits;
mod watch;

use std::time::Duration;

use dlm_core::cluster::Endpoint;
use dlm_core::{SessionId, Tick};
use glockwork_proto::glocks::{GlocksQuery, GlocksReport};
use glockwork_proto::holders::HoldersReport;
use tonic::codegen::http::Extensions;
use tonic::transport::Channel;

pub(crate) use elections::ElectionsService;
pub(crate) use failures::of_cluster as cluster_failures;
pub(crate) use operate::{cluster_status, purge};
pub(crate) use pieces::note_volumes;
pub(crate) use search::break_deadlocks;
pub(crate) use service::InspectService;

use crate::access::{AccessError, Caller};
use crate::error::LookError;
use crate::machine::{Input, OrderId, Ordered, ServerMachine};

/// If another server sends nothing for this long, it is considered stopped or unreachable.
pub(crate) const OTHERS_WAIT_MAX: Duration = Duration::from_secs(1);

/// Access to the loop that owns the server's state machine, to the sessions' streams, and to the other servers.
pub(crate) trait Look: Clone + Send + Sync + 'static {
    /// Runs `look` on the state machine inside the loop, which is blocked meanwhile.
    fn look<T: Send + 'static>(
        &self,
        look: impl FnOnce(&ServerMachine, Tick) -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, LookError>> + Send;

    /// Gives the state machine an *order* (an administrative command), and returns the outcome from its
    /// [`Output::Ordered`](crate::machine::Output::Ordered). The loop assigns the order's id.
    fn order(
        &self,
        order: impl FnOnce(OrderId) -> Input + Send + 'static,
    ) -> impl Future<Output = Result<Ordered, LookError>> + Send;

    /// Asks a session which tasks use its locks. Returns `None` if it has no stream here, or the stream ends. There is
    /// no timeout.
    fn holders(
        &self,
        session: SessionId,
    ) -> impl Future<Output = Result<Option<HoldersReport>, LookError>> + Send;

    /// Asks a session for a page of its glocks. The loop assigns the query's id.
    fn glocks(
        &self,
        session: SessionId,
        query: GlocksQuery,
    ) -> impl Future<Output = Result<Option<GlocksReport>, LookError>> + Send;

    /// Returns the caller's identity and permissions from a request's `extensions`. Fails if it cannot be identified.
    fn caller(&self, extensions: &Extensions) -> Result<Caller, AccessError>;

    /// Returns a channel to another server, which connects on first use.
    fn channel(&self, endpoint: &Endpoint) -> Result<Channel, String>;
}
