//! The errors of `dlm workload`, which runs an I/O load and a scenario of faults on a cluster's filesystem nodes.

use std::io;

use dlm_admin::inspect::InspectError;
use dlm_admin::nodes::NodeCallError;
use glockwork_runs::directory::DirectoryError;
use glockwork_runs::{ScenarioError, SettingsError};

/// Why a workload did not run, or has no result.
#[derive(Debug, thiserror::Error)]
pub enum WorkloadError {
    /// A flag is invalid, or does not fit the scenario.
    #[error("{0}")]
    Usage(String),
    #[error(transparent)]
    Scenario(#[from] ScenarioError),
    /// A query to the lock servers failed.
    #[error(transparent)]
    Cluster(#[from] InspectError),
    #[error(
        "no node of the lockspace {lockspace} is found in this cluster; start some: fs-node run --volume VOLUME --name \
         NAME"
    )]
    NoNodes { lockspace: String },
    /// A node in `--nodes` does not exist.
    #[error("there is no node {name}; there are {there}")]
    NoNode {
        name: String,
        /// The existing nodes.
        there: String,
    },
    /// A node refused or did not respond before the run started.
    #[error(transparent)]
    Node(#[from] NodeCallError),
    /// The user's program did not start, or the run could not be monitored.
    #[error("{what} failed: {why}")]
    Action { what: String, why: String },
    /// A run cannot be saved or loaded.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error("cannot write the result: {0}")]
    Output(#[from] io::Error),
}

impl From<SettingsError> for WorkloadError {
    fn from(error: SettingsError) -> Self {
        Self::Usage(error.to_string())
    }
}

impl WorkloadError {
    /// Returns 2 for a usage error and 1 for a failure.
    #[must_use]
    pub const fn exit_code(&self) -> u8 {
        match self {
            Self::Usage(_) | Self::Scenario(_) => 2,
            _ => 1,
        }
    }
}
