//! Glockwork's wire protocol: the `.proto` files, the code generated from them, and all conversions between wire types
//! and domain types.
//!
//! Read [`link`] and [`peer`] first: they define the messages as plain values built from `dlm-core`'s types.
//! [`convert`] decodes and validates incoming messages, so that later code need not validate again. [`render`] encodes
//! outgoing messages, and [`wire`] is generated. [`frames`] is the fast path for lock traffic, directly between bytes
//! and domain types. No other crate parses wire bytes. The size limits are in [`limits`].

pub mod caches;
pub mod call;
pub mod cluster;
pub mod convert;
pub mod coverage;
pub mod descriptor;
pub mod error;
pub mod events;
pub mod fault_injection;
pub mod fence;
pub mod founding;
pub mod frames;
pub mod glocks;
pub mod holders;
pub mod internal;
pub mod limits;
pub mod link;
pub mod listing;
pub mod name;
pub mod node;
pub mod peer;
#[cfg(feature = "grpc")]
pub mod plain;
pub mod render;
pub mod spare;
#[cfg(test)]
mod strategies;
pub mod text_file;
pub mod trace;
pub mod version;

/// The messages, clients and servers generated from the `.proto` files.
#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::too_many_lines
)]
pub mod wire {
    include!("../generated/glockwork.v1.rs");
}

pub use descriptor::{AGENT_DESCRIPTORS, FENCE_DESCRIPTORS, NODE_DESCRIPTORS, SERVER_DESCRIPTORS};
pub use error::WireError;
pub use limits::{
    CLAIMS_PER_FRAME_MAX, DEFAULT_ENDPOINT, DEFAULT_PORT, FRAME_BYTES_MAX, GLOCKS_PER_PAGE_MAX,
    LOCKS_PER_PAGE_MAX, OPERATIONS_PER_FRAME_MAX, PEER_MESSAGE_BYTES_MAX, PEER_MESSAGES_MAX,
    REPORT_ENTRIES_MAX,
};
pub use name::Name;
pub use version::{PROTOCOL_VERSION, VersionRange};
