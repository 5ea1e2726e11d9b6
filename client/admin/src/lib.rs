//! Administers a Glockwork cluster without joining it. To take locks, use [`dlm_locks`].
//!
//! - [`inspect`] lists locks, sessions and servers, fetches the lock [`graph`], and adds or removes servers.
//! - [`nodes`] finds filesystem nodes and sends them commands.
//! - [`fencing`] fences dead nodes by stopping their containers.
//! - [`health`] checks whether a lock server or another service is ready.
//! - [`rights`] checks the permissions of a TLS certificate.
//! - [`fault_injection`] partitions or delays the connections of servers that allow injected faults.

#![warn(missing_docs)]

#[doc(hidden)]
pub mod attestation;
#[cfg(feature = "clap")]
pub mod environment;
pub mod fault_injection;
pub mod fencing;
pub mod health;
pub mod inspect;
#[doc(hidden)]
pub mod internal;
#[doc(hidden)]
pub mod machine;
pub mod nodes;
pub mod rights;

mod service;

pub use glockwork_views::{events, graph, names, pattern};
