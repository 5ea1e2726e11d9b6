//! Errors that end the benchmark.

use std::io;

use dlm_admin::inspect::InspectError;
use dlm_locks::{ConnectError, LockError};

/// Why the benchmark has no result. A failure of another lock service is not an error: that service is left out.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    #[error("the benchmark failed: {0}")]
    Io(#[from] io::Error),
    #[error("{what} needs servers that the benchmark starts itself; add --start 3")]
    NeedsServers { what: String },
    #[error("cannot run {program:?}: {source}")]
    NotStarted { program: String, source: io::Error },
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Inspect(#[from] InspectError),
    #[error(transparent)]
    Lock(#[from] LockError),
}
