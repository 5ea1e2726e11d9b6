//! The limits of the glock state machine, each with its reason.

/// The maximum number of holders of one glock, granted or waiting. A further holder fails with
/// [`crate::Failure::QueueLength`].
///
/// Every holder is a task of this node with an operation on the object, so a node with a few thousand threads never
/// reaches the limit. The queue is searched linearly, which becomes slow at a length in the thousands.
pub const HOLDERS_PER_GLOCK_MAX: usize = 4096;

/// How long a request for a new lock may wait, in microseconds, before the glock takes the lock in NL and converts it
/// instead; conversions are granted first and could starve the request. Other nodes hold a glock for some milliseconds
/// each, so this time covers a few of them, and few requests wait that long.
pub(crate) const NEWCOMER_WAITS_US_MAX: u64 = 20_000;

/// If a holder waits longer than this, in microseconds, the glock increases its minimum hold time (gfs2: one second).
pub const WAIT_LONG_US: u64 = 1_000_000;
