//! fcntl(2) byte-range locks, built from the lock manager's six modes.
//!
//! There is no central table of ranges, because it would have to be rebuilt whenever its host dies. Instead a file's
//! byte space is a tree of [`Block`]s, each with its own lock:
//!
//! - An owner's locks are a set of [`Ranges`], which a new lock changes by the rules of fcntl(2).
//! - [`cover`] computes which blocks such a set must lock, and how ([`Access`]). Fully covered blocks are locked shared
//!   or exclusive, and their ancestors get intention locks.
//! - Two owners' sets are compatible if and only if no block is locked in two conflicting ways.
//!
//! The design rests on that last theorem. `cover.rs` proves it, and its tests check it against plain sets of bytes.
//! [`gives_up`] detects deadlocks and picks the victim.

mod access;
mod block;
mod cover;
mod deadlock;
mod set;

pub use access::{Access, LockKind};
pub use block::{Block, END};
pub use cover::{BLOCKS_MAX, TooManyBlocks, cover, covered};
pub use deadlock::{Claim, Owner, gives_up};
pub use set::Ranges;
