//! The lock server: gRPC in front of [`dlm_core`].
//!
//! `rpc` parses a frame from a client's stream and hands it to the loop ([`runtime`]), the only owner of the server's
//! state [`machine`]. The loop steps it and carries out its outputs: replies and events go to the clients' outboxes,
//! messages to the other servers' outboxes, and log entries to the disk.
//!
//! To run a server inside another program, use only [`embedded`].

pub mod access;
pub mod embedded;
pub mod error;
pub mod fence;
pub mod gate;
pub mod inspect;
pub mod metrics;
pub mod runtime;
pub mod settings;
pub mod storage;
pub mod tls;
pub mod view;
pub mod web;

mod aside;
mod carriers;
mod config;
mod rpc;
mod stall;
mod vital;

pub use dlm_machine::{founding, history, limits, machine, members, replica};
pub use error::ServeError;
pub use glockwork_proto::{DEFAULT_ENDPOINT, DEFAULT_PORT};

#[doc(hidden)]
pub use {history as journal, machine as node};

/// What our own packages share beyond the released interface. It may change in any version.
#[doc(hidden)]
pub mod internal {
    pub use crate::storage::retired::is_retired;
}
