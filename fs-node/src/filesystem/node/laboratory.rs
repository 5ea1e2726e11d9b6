//! What the demo, the benchmarks and `fs-node exec` need of a node beyond its released interface.

use std::sync::atomic::Ordering;

use dlm_locks::internal::HoldRule;

use super::{Node, Open};
use crate::filesystem::locked;

/// Makes demotions skip their write-back, which loses data. It proves that a workload's checks find that.
pub fn skip_write_backs(node: &Node) {
    let cache = &node.inner.filesystem.cache;
    cache.skips_write_backs.store(true, Ordering::Relaxed);
}

/// Chooses how a node that has just started holds its glocks.
pub fn set_hold_rule(node: &Node, rule: HoldRule) {
    node.inner.filesystem.glocks.set_hold_rule(rule);
}

/// Gives an open file a path in the lock graph.
pub fn set_path(file: &Open, path: String) {
    *locked(&file.inode.path) = Some(path);
}
