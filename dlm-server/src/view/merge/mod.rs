//! Merges several lock servers' replies to an inspection query into one.
//!
//! While a slot (a shard of the lock table) moves between two servers, both may briefly report it. Each move raises the
//! slot's epoch, so if both list a resource, the later epoch wins.

mod cluster;
mod counts;
mod graph;
mod locks;

pub use cluster::cluster;
pub use counts::{lockspaces, status};
pub use graph::{Joined, join, with_local_waits};
pub use locks::LocksMerge;
