//! The lock server, which offers the lock tables of [`dlm_core`] over gRPC.
//!
//! The module `rpc` parses a frame from a client's stream and passes it to the event loop ([`runtime`]), which is the
//! only owner of the server's state [`machine`]. The loop feeds the frame to the state machine and carries out the
//! outputs. Replies and events are queued for the clients, messages are queued for the other servers, and log entries
//! are written to disk.
//!
//! This crate can run a server in memory ([`embedded`]), which is all that the demo needs. The package `dlm-server` adds
//! the parts that take long to compile: the [`backends`] for the disk and for traces, and the parsing of settings. The
//! interface is unstable.

pub mod access;
pub mod backends;
pub mod durations;
pub mod embedded;
pub mod fence;
pub mod gate;
pub mod settings;
pub mod storage;
pub mod tls;
pub mod view;

mod aside;
mod config;
mod error;
mod inspect;
mod metrics;
mod rpc;
mod runtime;
mod stall;
mod vital;
mod web;

use dlm_machine::{founding, history, limits, machine, members, replica};
pub use runtime::random::number as random_number;
