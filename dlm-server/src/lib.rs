//! The lock server, which offers the lock tables of [`dlm_core`] over gRPC.
//!
//! The module `rpc` parses a frame from a client's stream and passes it to the event loop ([`runtime`]), which is the
//! only owner of the server's state [`machine`]. The loop feeds the frame to the state machine and carries out the
//! outputs. Replies and events are queued for the clients, messages are queued for the other servers, and log entries
//! are written to disk.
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
