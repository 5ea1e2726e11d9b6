//! What the demo, the benchmarks and `fs-node exec` need of a node beyond its released interface.

use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use dlm_locks::glocks::Glocks;
use dlm_locks::internal::HoldRule;
use dlm_locks::{GlockName, State};
use fs_core::gfs2::namespace::New;

use super::{Node, Open, Task};
use crate::io::IoError;
use crate::io::retries::Retries;
use crate::locked;

const DROP_WAIT_MAX: Duration = Duration::from_secs(2);

/// Makes demotions skip their write-back, which loses data. This injected bug shows that a workload's checks detect the
/// loss.
pub fn skip_write_backs(node: &Node) {
    let cache = &node.inner.filesystem.cache;
    cache.skips_write_backs.store(true, Ordering::Relaxed);
}

/// Chooses how a node holds its glocks.
pub fn set_hold_rule(node: &Node, rule: HoldRule) {
    node.inner.filesystem.glocks.set_hold_rule(rule);
}

/// Gives an open file a path in the lock graph.
pub fn set_path(file: &Open, path: String) {
    *locked(&file.inode.path) = Some(path);
}

/// Creates an inode. If it is a regular file, also opens it before another node can remove it, as `O_CREAT` requires.
///
/// # Errors
/// As [`Task::create`].
pub fn create_and_open(
    task: &Task,
    directory: u64,
    name: &[u8],
    new: &New<'_>,
    umask: u32,
) -> Result<Option<Open>, IoError> {
    let filesystem = task.filesystem();
    let (_, inode) = filesystem.make(task.owner(), directory, Some(name), new, umask)?;
    Ok(inode.map(|inode| Open { inode }))
}

/// Returns the node's table of glocks.
#[must_use]
pub fn glocks(node: &Node) -> &Glocks {
    &node.inner.filesystem.glocks
}

/// Returns whether the node serves page faults with userfaultfd, and not with page protection.
#[must_use]
pub fn has_userfaultfd(node: &Node) -> bool {
    node.inner.filesystem.cache.uffd.is_open()
}

/// Counts the direct I/Os that went through the page cache, for each of [`crate::internal::WhyBuffered::ALL`].
#[must_use]
pub fn buffered_counts(node: &Node) -> [u64; 3] {
    node.inner.buffered.counts()
}

/// Returns the live retry counts of the node's direct I/Os.
#[must_use]
pub fn retries(node: &Node) -> &Retries {
    &node.inner.retries
}

/// Gives up the glocks of `inodes`, so that a measurement starts with nothing cached and with the initial hold times.
/// Waits until they are in UN, but for at most two seconds, because a task that holds one of them delays its demotion.
pub fn drop_glocks(node: &Node, inodes: &[u64]) {
    let glocks = &node.inner.filesystem.glocks;
    inodes
        .iter()
        .for_each(|&inode| glocks.free(GlockName::inode(inode)));
    let is_cached = |&inode: &u64| glocks.cached(GlockName::inode(inode)) != State::Un;
    let began = Instant::now();
    while inodes.iter().any(is_cached) && began.elapsed() < DROP_WAIT_MAX {
        thread::sleep(Duration::from_millis(1));
    }
}

/// Returns whether the node's lockspace has the option `fenced`.
#[must_use]
pub fn is_fenced(node: &Node) -> bool {
    node.inner.is_fenced
}
