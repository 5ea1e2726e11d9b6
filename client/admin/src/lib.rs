//! Administers a Glockwork cluster without joining it. To take locks, use [`dlm_locks`].
//!
//! - [`inspect`] lists locks, sessions and servers, fetches the lock [`graph`], and changes the cluster's members.
//! - [`nodes`] finds filesystem nodes and sends them requests.
//! - [`fencing`] stops the containers of dead nodes.
//! - [`health`] checks whether a program serves, and [`rights`] what a certificate may do.
//! - [`fault_injection`] cuts and delays the connections of servers that allow it.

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

pub use glockwork_views::{events, graph, names, pattern, terminal};
