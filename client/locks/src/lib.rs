//! Distributed locks for Rust programs, with the semantics of Linux's fs/dlm.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let server = dlm_server::embedded::Server::start(([127, 0, 0, 1], 0).into()).await?;
//! use dlm_locks::{Client, ConnectOptions, Mode, Servers};
//!
//! let servers = Servers::parse("127.0.0.1:7170")?;
//! # let servers = Servers::parse(&server.addr().to_string())?;
//! let client = Client::connect(ConnectOptions { servers, name: "backup".into() }).await?;
//! let jobs = client.lockspace("jobs").await?;
//!
//! let guard = jobs.lock("nightly", Mode::Ex).await?;
//! println!("locked, with fencing token {}", guard.token().0);
//! drop(guard); // unlocks
//!
//! client.close().await;
//! # Ok(())
//! # }
//! ```
//!
//! - [`Client`] is a session with a cluster of lock servers. If its lease expires, all its locks are lost.
//! - [`Lockspace::lock`] takes a lock in one of six [modes](Mode). Locks have values ([`Guard::value`]) and blocking
//!   callbacks ([`Guard::blocked`]), and can outlive their task ([`Lockspace::adopt`]).
//! - [`Lockspace::cached`] keeps a lock between uses, for programs that cache data under it.
//! - [`election`] elects a leader among several programs, and tells others who leads.
//! - [`asts`] is an event interface in the style of fs/dlm's C library.
//! - [`glocks`] are the cached locks of a cluster filesystem, with hooks to write back and invalidate.
//!
//! # Logs and traces
//!
//! The library logs through `tracing`, under targets that start with `dlm_client`. Each wait for a lock is a span. With
//! the feature `opentelemetry` and a subscriber with OpenTelemetry's layer, the server's span of a grant becomes a
//! child of the span that requested the lock.
//!
//! # Reading the source
//!
//! A request travels from `guard.rs` through `mailbox.rs` to `driver.rs`, the loop around the state machine of
//! [`glock_core::session`], and leaves through `stream.rs`. `command.rs` delivers the reply.

#![warn(missing_docs)]

pub mod asts;
pub mod cached;
pub mod election;
pub mod error;
pub mod glocks;
pub mod limits;

mod alone;
mod channels;
mod client;
mod clock;
mod cluster_id;
mod command;
mod driver;
mod endpoints;
mod eviction;
mod guard;
mod joining;
mod line;
mod lockspace;
mod mailbox;
mod progress;
mod raw;
mod reports;
mod session;
mod session_cluster;
mod stream;
mod tls;
mod traces;

pub use cached::{Access, CacheHooks, CachedGuard, CachedLock};
pub use client::{Client, ConnectOptions, Task};
pub use dlm_core::cluster::{ClusterOptions, CommandRefusal};
pub use dlm_core::{
    LockId, LockspaceId, LockspaceOptions, Mode, Owner, Refusal, RequestFlags, ResourceName,
    SessionId, Status, StatusFlags, Token, ValueBlock, ValueLength,
};
pub use election::{Election, ElectionError, Leader, Leadership, Observer};
pub use endpoints::Servers;
pub use error::{ConnectError, LockError, SessionLost, Tried, TryLockError};
pub use glocks::{GlockName, GlockType, GlockValue, HoldTime, HolderFlags, Release, Role, State};
pub use glockwork_proto::{DEFAULT_ENDPOINT, DEFAULT_PORT};
pub use guard::{Callbacks, Guard};
pub use lockspace::Lockspace;
pub use raw::Value;
pub use session::{Counters, Lease, ReplayOrder};
pub use tls::Tls;

/// Shared with `dlm-admin`, `dlm-agent`, `fs-node` and its test workloads (the laboratory). May change in any version.
#[doc(hidden)]
pub mod internal {
    pub use dlm_core::cluster::Attest;
    pub use glock_core::glock::HoldRule;

    pub use crate::alone::LocalLock;
    pub use crate::client::{
        Beginning, Terms, alone, attestation, cluster_of, connect, is_expired, local_locks,
        name_only_task, was_evicted,
    };
    pub use crate::cluster_id::{check_cluster, check_server, cluster_id, survey};
    pub use crate::command::Report;
    pub use crate::endpoints::{only, transport, with_cluster_id};
    pub use crate::guard::hand_over;
    pub use crate::joining::{Drawn, draw};
    pub use crate::line::Line;
    pub use crate::progress::report_replay_progress;
    pub use crate::tls::listen;
}
