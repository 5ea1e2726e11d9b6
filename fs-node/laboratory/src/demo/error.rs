//! The errors that end `fs-node demo` early. The demo runs a lock server and filesystem nodes as child processes, and
//! gives them workloads (`group`) under several locking policies.

use std::io;

use glockwork_workload::WorkloadError;

use super::volume::PrepareError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum DemoError {
    #[error("cannot record the timeline of an I/O: {0}")]
    Story(anyhow::Error),
    #[error(transparent)]
    Prepare(#[from] PrepareError),
    #[error(transparent)]
    Workload(#[from] WorkloadError),
    #[error("cannot start a process of this program: {0}")]
    Start(io::Error),
    #[error("{name} died: {how}")]
    Died { name: String, how: String },
    #[error("{0} does not respond; if the host is overloaded, try fewer --nodes or --tasks")]
    Silent(String),
    #[error("{0} did not stop by itself and was killed")]
    Hangs(String),
    #[error("cannot write the result: {0}")]
    Output(io::Error),
    #[error("cannot write {path}: {1}; give another path with --svg", path = .0.display())]
    Svg(std::path::PathBuf, #[source] io::Error),
}
