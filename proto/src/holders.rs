//! A client session's report of which of its tasks hold or wait for its glocks (cluster locks that it caches). Servers
//! ask for it to build the graph of who waits for whom.

use dlm_core::Owner;
use dlm_core::deadlock::GlockReport;

use crate::internal::details::Details;
use crate::name::Name;

/// Identifies a server's query to a session. The report echoes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueryId(pub u64);

/// The tasks that hold or wait for a session's locks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HoldersReport {
    /// The query that this report replies to.
    pub query: QueryId,
    /// The tasks' names.
    pub tasks: Vec<(Owner, Name)>,
    /// The holders and waiters of each glock in use.
    pub glocks: Vec<GlockReport>,
    /// Boxed, because every frame has room for a report.
    pub details: Box<Details>,
}
