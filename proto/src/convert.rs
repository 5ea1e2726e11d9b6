//! Parses wire messages into domain types, so that later code need not validate them.
//!
//! There are two kinds of error. A malformed message is a [`WireError`](crate::WireError), which ends its stream. A
//! well-formed but invalid operation, such as one whose resource name is too long, becomes
//! [`Unreadable`](dlm_core::link::ToServer::Unreadable): the server refuses that operation and the stream goes on.

mod cluster;
mod cluster_state;
mod fault_injection;
mod fence;
mod fields;
mod from_server;
mod graph;
mod listing;
mod peer;
mod reports;
mod to_server;

pub use cluster::{
    call, call_add_server, call_answer, call_confirm_fence, call_evict, call_goodbye, call_join,
    call_keep_alive, call_leave_lockspace, call_map, call_open_lockspace, call_remove_server,
    call_replayed, command, endpoint, entry, join, join_reply, keepalive_reply, map_reply,
    open_lockspace_reply, plain_reply,
};
pub use cluster_state::{parts, snapshot};
pub use fault_injection::{active_faults, faults_missed, heal_faults, inject_fault};
pub use fence::{fence_answer, fence_order};
pub use fields::{
    lockspace_options, mode, mode_or_none, queue, reason, required, resource_name, role, status,
    unknown, value,
};
pub use from_server::from_server_frame;
pub use graph::{coverage, graph_resources};
pub use listing::{event_kind, events, history, lockspaces};
pub use peer::{introduction, peer_frame, peer_welcome};
pub use reports::{caches_reply, glocks_page};
pub(crate) use to_server::claim;
pub use to_server::to_server_frame;
