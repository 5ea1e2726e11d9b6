//! The errors that end `fs-node bench` early.

use std::io;

use fs_node_filesystem::{IoError, NodeError, VolumeError};

use crate::demo::DemoError;
use crate::demo::volume::PrepareError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum BenchError {
    #[error(transparent)]
    Prepare(#[from] PrepareError),
    #[error(transparent)]
    Server(#[from] DemoError),
    #[error(transparent)]
    Delay(#[from] glockwork_workload::WorkloadError),
    #[error("the ring has failed: {0}")]
    Ring(String),
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error("an operation failed: {0}")]
    Operation(#[from] IoError),
    /// The plain file that serves as the baseline for direct I/O cannot be opened.
    #[error(transparent)]
    BaselineFile(#[from] VolumeError),
    #[error("{what}: {source}")]
    System {
        what: &'static str,
        source: io::Error,
    },
    #[error("the benchmark's thread panicked; see the message above")]
    Panicked,
    #[error("cannot write the result: {0}")]
    Output(io::Error),
}

impl BenchError {
    pub(super) fn system(what: &'static str) -> impl Fn(io::Error) -> Self {
        move |source| Self::System { what, source }
    }
}
