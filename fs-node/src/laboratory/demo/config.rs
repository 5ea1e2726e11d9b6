//! The settings of `fs-node demo`, which runs a direct I/O workload on a local cluster once for each locking *policy*,
//! to show which policies deadlock or livelock.

use std::path::PathBuf;
use std::time::Duration;

use dlm_locks::internal::HoldRule;
use fs_node::Policy;

use crate::laboratory::link_delay::LinkDelay;
use crate::laboratory::workload::layout::{Layout, PAGE_BYTES};

pub(crate) const SVG_DEFAULT: &str = "glockwork-deadlock.svg";

/// The default duration of each policy's stress test.
const STRESS_LENGTH: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DemoConfig {
    /// The numbers of nodes, tasks and files of the stress test, and the size of its I/Os.
    pub(crate) layout: Layout,
    /// How long each part and each policy's stress test runs, if the user has specified a duration.
    pub(crate) length: Option<Duration>,
    /// The policies, in the order in which they run.
    pub(crate) policies: Vec<Policy>,
    /// The seed of all random choices.
    pub(crate) seed: u64,
    /// The volume to use, or `None` for a temporary one.
    pub(crate) volume: Option<PathBuf>,
    /// The file to which a picture of the first deadlock is written.
    pub(crate) svg: PathBuf,
    /// Whether the result is one JSON document.
    pub(crate) json: bool,
    /// The minimum time for which a node keeps a lock that another node wants, or `None` for the nodes' default.
    pub(crate) hold_ms: Option<u64>,
    /// The hold rule for the whole demo, if the user has chosen one.
    pub(crate) hold_rule: Option<HoldRule>,
    /// The one-way link delay for the whole demo, if the user has chosen one.
    pub(crate) delay: Option<LinkDelay>,
    /// Whether to print the wide tables of counters.
    pub(crate) counters: bool,
    /// Whether the nodes deliberately lose data by skipping write-backs.
    pub(crate) skips_write_backs: bool,
}

impl DemoConfig {
    pub(crate) fn stress_rule(&self) -> HoldRule {
        self.hold_rule.unwrap_or_default()
    }

    pub(crate) fn stress_delay(&self) -> LinkDelay {
        self.delay.unwrap_or_default()
    }

    pub(crate) fn stress_length(&self) -> Duration {
        self.length.unwrap_or(STRESS_LENGTH)
    }

    /// Describes the stress test.
    pub(crate) fn describe_stress(&self) -> String {
        format!(
            "Stress test of each policy (hold rule {}, {}):\n   {} nodes with {} tasks each read and write {} files, {} KiB \
             at a time, for {} s, with seed {}.",
            self.stress_rule().name(),
            self.stress_delay().describe(),
            self.layout.nodes,
            self.layout.tasks,
            self.layout.files,
            self.layout.io_pages * PAGE_BYTES / 1024,
            self.stress_length().as_secs(),
            self.seed
        )
    }
}
