//! A filesystem node's status, quotas and injected storage faults. A *glock* is a cluster lock that the node caches.

use std::collections::BTreeMap;
use std::fmt;

use dlm_core::SessionId;
use glockwork_proto::Name;
pub use glockwork_proto::wire::NodeCounters;

use super::workload::Policy;

/// A node's progress through a workload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WorkloadPhase {
    #[default]
    Idle,
    /// The node's part of the files exists, or is being written.
    Prepared,
    /// The tasks are running.
    Running,
    /// The tasks have ended.
    Ended,
}

impl WorkloadPhase {
    /// Returns the name used in JSON documents.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Prepared => "prepared",
            Self::Running => "running",
            Self::Ended => "ended",
        }
    }
}

/// A fault of the storage under a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StoreFault {
    #[default]
    None,
    /// Every read and write waits.
    Stall,
    /// Every read and write takes longer.
    Delay {
        /// The added delay in microseconds, at most [`STORE_DELAY_US_MAX`](super::STORE_DELAY_US_MAX).
        us: u64,
    },
    /// Every read and write fails.
    Fail,
}

impl fmt::Display for StoreFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("none"),
            Self::Stall => f.write_str("stall"),
            Self::Delay { us } => write!(f, "delay {us} us"),
            Self::Fail => f.write_str("fail"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// The node's name in the cluster.
    pub name: Name,
    /// The program's version.
    pub version: String,
    /// Chosen at random when the process starts, so a change means a restart.
    pub incarnation: u64,
    pub uptime_us: u64,
    pub session: SessionId,
    /// The time left on the session's lease by the node's own clock, in microseconds. `None` if it has expired.
    pub lease_left_us: Option<u64>,
    /// The volume's lockspace.
    pub lockspace: Name,
    /// The volume's path on the node.
    pub volume: String,
    /// The volume's total capacity for files.
    pub bytes_total: u64,
    /// The free capacity, as far as this node knows.
    pub bytes_free: u64,
    /// The direct-I/O policy.
    pub policy: Policy,
    pub phase: WorkloadPhase,
    /// The workload that `phase` refers to, or 0 if there is none.
    pub run: u64,
    pub counters: NodeCounters,
    /// The fault currently injected into its storage.
    pub store_fault: StoreFault,
    /// The settings that affect its performance, by name.
    pub settings: BTreeMap<String, String>,
}

/// A request to inject a fault into a node's storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreFailure {
    pub fault: StoreFault,
    /// The duration in microseconds. With `None`, the fault lasts until another replaces it.
    pub for_us: Option<u64>,
}

/// The maximum number of quotas in one reply.
pub const QUOTAS_MAX: usize = 10_000;

/// A user's or group's limits and usage, as far as one node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    pub owner: QuotaOwner,
    pub limits: QuotaLimits,
    /// The bytes in use. Negative if space was freed that had never been counted.
    pub bytes: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuotaOwner {
    /// A user, by number.
    User(u32),
    /// A group, by number.
    Group(u32),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuotaLimits {
    /// The hard limit. `None` means unlimited.
    pub bytes_max: Option<u64>,
    /// The usage at which programs that support warnings should warn the owner. `None` means never.
    pub bytes_warn: Option<u64>,
}

/// A page of quotas, and the start of the next page if there is one.
pub type QuotaPage = (Vec<Quota>, Option<u64>);
