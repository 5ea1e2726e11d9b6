//! The state of this node's journal, which is a part of the volume. `log.rs` has its operations, which need the volume.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, OnceLock};

use fs_core::gfs2::journal;

/// This node's journal.
pub struct Log {
    pub(super) state: Mutex<State>,
    /// Held during a flush or a write-back.
    pub(super) flushing: Mutex<()>,
    /// Writes back the data of an inode.
    pub(super) data: OnceLock<Box<WriteData>>,
    pub(super) counters: Counters,
}

/// Writes the dirty pages of an inode back.
type WriteData = dyn Fn(u64) -> io::Result<()> + Send + Sync;

pub(super) struct State {
    pub(super) machine: journal::Log,
    /// Inodes with new blocks in the current batch. Their data is written first, so that a crash cannot expose another
    /// file's old bytes.
    pub(super) ordered: BTreeSet<u64>,
    /// Inodes that the current batch creates, and of which the device therefore has no version.
    pub(super) created: BTreeSet<u64>,
    pub(super) operations: u64,
}

#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) flushes: AtomicU64,
    pub(super) blocks: AtomicU64,
    pub(super) written_back: AtomicU64,
}
