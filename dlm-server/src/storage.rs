//! A server's persistent state in files: its identity and its copy of the cluster's Raft log.
//!
//! [`EngineStorage`] implements [`Storage`] on a data directory.
//!
//! # Checks at open
//!
//! A server that has lost an acknowledged write must not vote or respond under its old identity. So opening either
//! returns every acknowledged write or fails. Each batch of writes carries a record ([`summary`]) with the
//! batch count and digests of the whole log after that batch. A second file, the mark (`storage/mark.rs`), counts the
//! durable batches, and is itself synced before they are acknowledged. Opening compares log, record and mark:
//!
//! - A log that ends before the mark is [`StorageError::Truncated`], whatever the cause: truncation within or between
//!   batches, a removed file, or a flipped bit in the last file, which the engine discards as a torn write.
//! - A log that does not match its last record is [`StorageError::Corrupt`].
//! - A missing, foreign or damaged identity each has its own error.
//!
//! A crash may lose writes that were *not* acknowledged.
//!
//! Two faults cannot be detected from the directory alone: its replacement by an older copy, and the loss of both the
//! last batch *and* the newer of the mark's two copies. Never restore a server's directory from a backup; let the
//! server join as a new member. If a leader reveals the loss, [`is_retired`] keeps the server from starting.
//!
//! # Recovering from a lost majority
//!
//! [`force_single`] turns a stopped server's storage into that of a one-member cluster.

pub(crate) mod draft;
mod engine;
mod files;
mod force;
mod mark;

pub use dlm_machine::storage::*;
pub use dlm_server_lib::storage::retired::is_retired;
pub use engine::EngineStorage;
pub use force::{Forced, force_single};
