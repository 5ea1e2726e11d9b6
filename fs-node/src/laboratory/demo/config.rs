//! The settings of a demo.

use std::path::PathBuf;
use std::time::Duration;

use fs_node::Policy;

use crate::laboratory::workload::layout::{Layout, PAGE_BYTES};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DemoConfig {
    pub(crate) layout: Layout,
    /// How long each policy runs its cross group.
    pub(crate) length: Duration,
    /// The policies, in the order in which they run.
    pub(crate) policies: Vec<Policy>,
    /// The seed of all random choices.
    pub(crate) seed: u64,
    /// `None`: a temporary volume.
    pub(crate) volume: Option<PathBuf>,
    /// Where the deadlock is drawn.
    pub(crate) svg: PathBuf,
    /// Whether the result is one JSON document.
    pub(crate) json: bool,
    /// A fixed minimum hold time.
    pub(crate) hold_ms: Option<u64>,
}

impl DemoConfig {
    /// Describes the run in one line.
    pub(crate) fn describe(&self) -> String {
        format!(
            "{} nodes with {} tasks each, {} files, {} KiB in each I/O, {} s for each policy, seed {}",
            self.layout.nodes,
            self.layout.tasks,
            self.layout.files,
            self.layout.io_pages * PAGE_BYTES / 1024,
            self.length.as_secs(),
            self.seed
        )
    }
}
