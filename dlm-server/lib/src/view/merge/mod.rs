//! Merges several lock servers' replies to an inspection query into one.
//!
//! While a slot (a shard of the lock table) moves between two servers, both may briefly report it. Each move raises the
//! slot's epoch, so if both list a resource, the later epoch wins.

mod graph;
mod locks;
mod status;

pub use graph::{Joined, join, with_local_waits};
pub use locks::LocksMerge;
pub use status::{cluster, lockspaces, status};
