//! Merges several servers' replies into one.
//!
//! While a slot moves, two servers may briefly both report it. If both list a resource, the later epoch wins.

mod cluster;
mod counts;
mod graph;
mod locks;

pub use cluster::cluster;
pub use counts::{lockspaces, status};
pub use graph::{Joined, join, with_local_waits};
pub use locks::LocksMerge;
