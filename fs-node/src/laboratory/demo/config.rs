//! The settings of `fs-node demo`, which runs a direct I/O workload on a local cluster once for each locking *policy*,
//! to show which policies deadlock.

use std::path::PathBuf;
use std::time::Duration;

use dlm_locks::internal::HoldRule;
use fs_node::Policy;

use crate::laboratory::workload::layout::{Layout, PAGE_BYTES};

pub(crate) const SVG_DEFAULT: &str = "glockwork-deadlock.svg";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DemoConfig {
    /// The numbers of nodes, tasks and files, and the size of an I/O.
    pub(crate) layout: Layout,
    /// How long the main workload, `cross`, runs under each policy.
    pub(crate) length: Duration,
    /// The policies, in the order in which they run.
    pub(crate) policies: Vec<Policy>,
    /// The seed of all random choices.
    pub(crate) seed: u64,
    /// The volume to use, or `None` for a temporary one.
    pub(crate) volume: Option<PathBuf>,
    /// The file that gets a picture of the first deadlock.
    pub(crate) svg: PathBuf,
    /// Whether the result is one JSON document.
    pub(crate) json: bool,
    /// The minimum time for which a node keeps a lock that another node wants, or `None` for the nodes' default.
    pub(crate) hold_ms: Option<u64>,
    pub(crate) hold_rule: HoldRule,
    /// Whether the nodes lose data on purpose.
    pub(crate) skips_write_backs: bool,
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
