//! Encodes domain types as wire messages.

mod caches;
mod call;
mod claims;
mod cluster;
mod cluster_state;
mod coverage;
pub(crate) mod enums;
mod events;
mod fault_injection;
mod fence;
mod fields;
mod founding;
mod from_server;
mod glocks;
mod graph;
mod holders;
mod listing;
mod node;
mod peer;
mod peer_image;
mod quota;
mod slot_map;
mod to_server;
mod workload;

pub use caches::caches_reply;
pub use call::{call, call_answer};
pub use cluster::{
    command, join, join_reply, keepalive_reply, map_reply, open_lockspace_reply, plain_reply,
};
pub use cluster_state::{snapshot, status};
pub use coverage::coverage;
pub use events::{event, event_kind, history};
pub use fault_injection::{active_faults, faults_missed, heal_faults, inject_fault};
pub use fence::{fence_answer, fence_order};
pub use fields::options as cluster_options;
pub use founding::{identity, introduction};
pub use from_server::from_server_frame;
pub use glocks::glocks_page;
pub use graph::{GraphParts, Names, cycles, graph_reply, graph_resources};
pub use listing::{ListedResource, LocksPages, lockspaces};
pub use node::{node_status, store_failure};
pub use peer::{peer_frame, peer_welcome};
pub use quota::{quota_limits, quotas};
pub use to_server::to_server_frame;
pub use workload::{ledgers, workload, workload_errors, workload_report};

pub(crate) use fields::value_bytes;
