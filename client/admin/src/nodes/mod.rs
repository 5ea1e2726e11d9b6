//! Finds filesystem nodes, queries them and runs workloads on them.
//!
//! [`find`] lists the nodes of a volume, and [`NodeHandle`] is the client for one of them. A node implements
//! [`Orders`] and serves it through [`NodeService`], so it needs no gRPC code of its own.

mod decode;
#[doc(hidden)]
pub mod diagnostics;
mod encode;
mod find;
mod handle;
#[doc(hidden)]
pub mod here;
#[allow(missing_docs, reason = "node.proto describes the same fields")]
mod latencies;
mod mounts;
mod service;
#[allow(missing_docs, reason = "node.proto describes the same fields")]
mod status;
#[allow(missing_docs, reason = "node.proto describes the same fields")]
mod tally;
#[allow(missing_docs, reason = "node.proto describes the same fields")]
mod workload;

pub use find::{FoundNode, find, only_volume};
pub use glockwork_proto::Name;
pub use glockwork_proto::limits::STORE_DELAY_US_MAX;
pub use glockwork_proto::node::{NODE_AT, NODE_NAMED, nodes_lockspace};
pub use handle::{NodeCallError, NodeHandle, Reports};
pub use latencies::Latencies;
pub use mounts::{
    FREEZE_LIMIT, FoundMount, Hindrance, announce_fault, announce_hindrance, announce_mount,
    announce_stall, find_faults, find_mounts, stalls,
};
pub use service::{NodeService, NodeServiceError, OrderError, Orders};
pub use status::{
    NodeCounters, NodeStatus, QUOTAS_MAX, Quota, QuotaLimits, QuotaOwner, QuotaPage, StoreFailure,
    StoreFault, WorkloadPhase,
};
pub use tally::{Errors, Tally};
pub use workload::{
    Group, HoldRule, INTERVAL_US, IoEvent, LEDGER_PAGES_MAX, LIVELOCK_RETRIES, LIVELOCK_TIME,
    Legal, PART_PAGES_MAX, Policy, Progress, Report, WORKLOAD_FILES_MAX, WORKLOAD_NODES_MAX,
    WORKLOAD_PAGES_MAX, WORKLOAD_TASKS_MAX, Witnessed, Workload, WorkloadLedger, WorkloadResult,
};

/// The name prefix of the lock that announces a node's reservation key, if the volume uses persistent reservations.
/// Each node holds such a lock in EX in the lockspace in which the volume's nodes announce themselves.
pub const NODE_KEY: &str = "key:";

pub use glockwork_views::protection::RESERVED_VALUE_BYTES;

/// The message size limit of a node's service. The largest message is a result with all tasks' records of their writes.
const NODE_MESSAGE_BYTES_MAX: usize = 64 << 20;
