//! The parameters, progress reports and results of a *workload*: an I/O stress test that `dlm workload` runs on several
//! filesystem nodes at once. Tasks write *stamps* (words that identify the write) into pages, and record each page's
//! expected contents (`WorkloadLedger`). A *witness* task on each node checks that a lock is exclusive.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

pub use glock_core::direct_io::Policy;
pub use glock_core::glock::HoldRule;
pub use glockwork_proto::wire::WorkloadProgress as Progress;
use serde::{Deserialize, Serialize};

use super::tally::{Errors, Tally};

/// How long an interval of a [`Progress`] is, in microseconds.
pub const INTERVAL_US: u64 = 100_000;
/// An I/O counts as livelocked once it has retried for this long without transferring a byte. Shorter series of
/// retries are normal under contention.
pub const LIVELOCK_TIME: Duration = Duration::from_secs(1);
/// The fewest retries in a livelock. A write that ends in our bounded fallback needs two, however slow the link is.
pub const LIVELOCK_RETRIES: u64 = 3;
/// The maximum number of nodes in a workload. A stamp has five bits for the node, and half of the values are reserved.
pub const WORKLOAD_NODES_MAX: usize = 16;
/// The maximum number of tasks on a node. Each is a thread.
pub const WORKLOAD_TASKS_MAX: usize = 32;
/// The maximum number of files. Every node maps each file in full.
pub const WORKLOAD_FILES_MAX: usize = 256;
/// The maximum number of pages in one I/O (4 MiB): far more than a node handles in one piece.
pub const WORKLOAD_PAGES_MAX: usize = 1024;
/// The maximum number of pages in one task's part of a file (64 MiB). A task has memory for two parts.
pub const PART_PAGES_MAX: usize = 1 << 14;
/// The maximum number of pages that a node's tasks write across all files. The expected contents of these pages must
/// fit into one message.
pub const LEDGER_PAGES_MAX: usize = 1 << 20;

/// Which operations a workload is made of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Group {
    /// Direct I/O whose buffer is mapped from other files, which needs two or more cluster locks at once.
    Cross,
    /// Direct and buffered I/O whose buffer is mapped from the same file, and private mappings.
    SameFile,
    /// Loads and stores of counters in mapped pages that all nodes share.
    Counters,
    /// Buffered I/O, direct I/O, loads and stores in any order on the same files.
    Mixed,
    /// Logs to which the tasks of all nodes append records.
    Append,
    /// Mailboxes: messages are written under a temporary name, renamed into place, consumed, and unlinked.
    Spool,
    /// Trees of directories that are made, moved, listed and removed.
    Tree,
    /// Files that are unlinked while open.
    Unlinked,
    /// All other groups on one volume, except `Counters`, whose pages have a different layout, and `Ring`.
    Everything,
    /// Each node does direct I/O on its own file, with a buffer that maps the files of the next nodes.
    Ring,
}

impl Group {
    pub const ALL: [Self; 10] = [
        Self::Cross,
        Self::SameFile,
        Self::Counters,
        Self::Mixed,
        Self::Append,
        Self::Spool,
        Self::Tree,
        Self::Unlinked,
        Self::Everything,
        Self::Ring,
    ];

    /// Returns the name used on the command line and in reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Cross => "cross",
            Self::SameFile => "same-file",
            Self::Counters => "counters",
            Self::Mixed => "mixed",
            Self::Append => "append",
            Self::Spool => "spool",
            Self::Tree => "tree",
            Self::Unlinked => "unlinked",
            Self::Everything => "everything",
            Self::Ring => "ring",
        }
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Group {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let found = Self::ALL.into_iter().find(|group| group.name() == text);
        found.ok_or(
            "a workload is one of cross, same-file, counters, mixed, append, spool, tree, unlinked, everything, ring",
        )
    }
}

/// An event in a direct I/O, at which a scenario can inject a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoEvent {
    /// The task has released its glocks for a lock cycle, and has not requested the next one yet.
    LockCycle,
    /// The task is about to retry its I/O.
    Retry,
}

impl IoEvent {
    /// Returns the name used in scenarios and reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::LockCycle => "lock-cycle",
            Self::Retry => "retry",
        }
    }
}

impl FromStr for IoEvent {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut all = [Self::LockCycle, Self::Retry].into_iter();
        all.find(|event| event.name().eq_ignore_ascii_case(text))
            .ok_or("an event is lock-cycle or retry")
    }
}

/// One node's workload parameters. All fields except `index` are the same on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Workload {
    /// A unique number for this run, chosen by the caller.
    pub run: u64,
    pub group: Group,
    /// The direct-I/O policy.
    pub policy: Policy,
    /// How many nodes run it, 1 to [`WORKLOAD_NODES_MAX`].
    pub nodes: usize,
    /// This node's index, from 0.
    pub index: usize,
    /// Tasks per node, 1 to [`WORKLOAD_TASKS_MAX`].
    pub tasks: usize,
    /// The number of files in the directory `workload`, 2 to [`WORKLOAD_FILES_MAX`], not counting the witness's file.
    pub files: usize,
    /// Pages of 4 KiB in one I/O, 1 to [`WORKLOAD_PAGES_MAX`].
    pub io_pages: usize,
    /// The size of each task's own part of each file, in I/Os: at least 2, and at most [`PART_PAGES_MAX`] pages.
    pub part_ios: usize,
    /// Seeds all random choices, together with the node and task indexes.
    pub seed: u64,
    /// The percentage of operations that are reads.
    pub reads_percent: u8,
    /// How long it runs, in microseconds.
    pub length_us: u64,
    /// For [`Group::Ring`]: how many files each buffer maps.
    pub mappings: usize,
    /// The hold rule while the tasks run. `None` keeps the node's own.
    pub hold_rule: Option<HoldRule>,
}

/// A message from a node that runs a workload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    Progress(Progress),
    Ended(Box<WorkloadResult>),
}

/// The result of a workload on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WorkloadResult {
    /// The sum over its tasks.
    pub tally: Tally,
    /// The expected contents of each task's pages.
    pub ledgers: Vec<WorkloadLedger>,
    /// The longest time in which no operation ended, in microseconds.
    pub stall_us: u64,
    /// When the longest stall began, in microseconds from the start.
    pub stall_at_us: u64,
    /// The findings of the witness task.
    pub witness: Witnessed,
}

/// The result of the mutual exclusion check, in which the nodes repeatedly take the same lock, and each holder writes
/// its fencing token to a shared file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Witnessed {
    /// How many times the lock was granted.
    pub grants: u64,
    /// Grants during which another holder wrote to the file, or before which another holder had written a later token.
    pub violations: Errors,
    /// The longest time without a grant, in microseconds.
    pub stall_us: u64,
}

/// The range of sequence numbers that one page may contain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Legal {
    /// The last write that is known to have succeeded.
    pub certain: u64,
    /// The last write that was attempted.
    pub attempted: u64,
}

/// The expected contents of the pages that only one task writes, by file and then by page.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Ledger", expecting = "struct Ledger")]
pub struct WorkloadLedger {
    /// The node's index.
    pub node: u8,
    /// The task's index on that node.
    pub task: u8,
    /// All pages of all files.
    pub files: Vec<Vec<Legal>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip() {
        for group in Group::ALL {
            assert_eq!(group.name().parse(), Ok(group));
        }
        assert!("all".parse::<Group>().unwrap_err().contains("mixed"));
    }
}
