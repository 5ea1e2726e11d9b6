//! Encodes the lock manager's Rust types as the protobuf messages of its gRPC protocol. `convert.rs` decodes them.

mod cluster;
mod cluster_state;
mod fault_injection;
mod fence;
pub(crate) mod fields;
mod from_server;
mod graph;
mod listing;
mod peer;
mod reports;
mod to_server;

pub use cluster::{
    call, call_answer, command, entry, join, join_reply, keepalive_reply, map_reply,
    open_lockspace_reply, plain_reply,
};
pub use cluster_state::{death as wire_death, fenced as wire_fenced};
pub use cluster_state::{snapshot, status};
pub use fault_injection::{active_faults, faults_missed, heal_faults, inject_fault};
pub use fence::{fence_answer, fence_order};
pub use fields::mode as wire_mode;
pub use fields::options as cluster_options;
pub use from_server::from_server_frame;
pub use graph::{GraphParts, Names, coverage, cycles, graph_reply, graph_resources};
pub use listing::{ListedResource, LocksPages, event, event_kind, history, lockspaces};
pub use peer::{identity, introduction, peer_frame, peer_welcome};
pub use reports::{caches_reply, glocks_page};
pub(crate) use to_server::claim;
pub use to_server::to_server_frame;
