//! The lock server: gRPC in front of [`dlm_core`].
//!
//! `rpc` parses a frame from a client's stream and hands it to the loop ([`runtime`]), the only owner of the
//! server's [`machine`]. The loop steps the machine and carries out its outputs: replies and events go to the
//! clients' outboxes, messages to the other servers' outboxes, and log entries to the disk.
//!
//! Other programs take a server as a library through [`embedded`], and through nothing else.

#![cfg_attr(
    not(feature = "full"),
    allow(dead_code, reason = "the rest of the server uses it")
)]

// The state machines, and what they need.
pub mod history;
pub mod limits;
pub mod machine;
pub mod members;
pub mod replica;
pub mod storage;

// The server around them.
#[cfg(feature = "full")]
pub mod access;
#[cfg(feature = "full")]
pub mod embedded;
#[cfg(feature = "full")]
pub mod error;
#[cfg(feature = "full")]
pub mod fence;
#[cfg(feature = "full")]
pub mod founding;
#[cfg(feature = "full")]
pub mod gate;
#[cfg(feature = "full")]
pub mod inspect;
#[cfg(feature = "full")]
pub mod metrics;
#[cfg(feature = "full")]
pub mod runtime;
#[cfg(feature = "full")]
pub mod settings;
#[cfg(feature = "full")]
pub mod tls;
#[cfg(feature = "full")]
pub mod view;
#[cfg(feature = "full")]
pub mod web;

#[cfg(feature = "full")]
mod aside;
#[cfg(feature = "full")]
mod rpc;
#[cfg(feature = "full")]
mod stall;
#[cfg(feature = "full")]
mod vital;

#[cfg(feature = "full")]
pub use error::ServeError;
pub use glockwork_proto::{DEFAULT_ENDPOINT, DEFAULT_PORT};

#[doc(hidden)]
pub use {history as journal, machine as node};
