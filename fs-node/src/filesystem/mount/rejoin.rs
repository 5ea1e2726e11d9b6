//! After a mount's session has expired, moves the mount to a new `Node` with a new session. The kernel keeps its inodes
//! and open files. If a file has lost a change or a file lock, its open handles become *stale*: their calls get `EIO`.
//!
//! The daemon cannot tell which changes were lost with the old `Node`. So it assumes that a file has lost some, unless
//! a sync of that file or `save_changes` has succeeded since the file's last change.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::caller::{Caller, program_of};
use super::daemon::Daemon;
use super::inodes::{EIO, Errno, Inode};

/// Gives a sequence number to each change that the daemon has acknowledged to the kernel.
#[derive(Default)]
pub(super) struct Changes {
    last: AtomicU64,
    /// All changes up to this number are durable.
    saved: AtomicU64,
}

impl Changes {
    pub(super) fn count(&self) -> u64 {
        self.last.load(Ordering::SeqCst)
    }
}

impl Daemon {
    pub(super) fn note_change(&self, number: u64) {
        if self.options.may_rejoin
            && let Some(inode) = self.inodes.get(number)
        {
            let mut state = inode.state();
            state.unsynced = self.changes.last.fetch_add(1, Ordering::SeqCst) + 1;
        }
    }

    /// Notes that a file's changes up to number `last` are durable.
    pub(super) fn note_sync(&self, number: u64, last: u64) {
        if let Some(inode) = self.inodes.get(number) {
            let mut state = inode.state();
            state.unsynced *= u64::from(state.unsynced > last);
        }
    }

    /// Notes a failed write-back. If the kernel `was_answered` with success already, keeps the error for `fsync`.
    pub(super) fn note_lost(&self, number: u64, errno: Errno, was_answered: bool) {
        if let Some(inode) = self.inodes.get(number) {
            let mut state = inode.state();
            state.has_lost_stores |= self.node.lease().is_err() || self.failure.get().is_some();
            state.write_back_error = was_answered.then_some(errno).or(state.write_back_error);
        }
    }

    /// Makes all changes durable that the daemon has acknowledged to the kernel. A failure withdraws the node.
    pub(super) fn save_changes(&self) {
        let last = self.changes.count();
        if self.filesystem.commit_with_data().is_ok() {
            self.changes.saved.fetch_max(last, Ordering::SeqCst);
        }
    }

    pub(super) fn check_handle(&self, number: u64, handle: u64) -> Result<(), Errno> {
        let is_stale = |inode: Arc<Inode>| handle < inode.state().first_handle;
        match handle < self.first_handle && self.inodes.get(number).is_some_and(is_stale) {
            true => Err(EIO),
            false => Ok(()),
        }
    }

    /// Describes a file lock that was lost with the session and that its program has not released yet, if there is one.
    pub(super) fn lost_lock(&self) -> Option<String> {
        let (number, process) = self.locks.believed().any()?;
        let program = program_of(process).unwrap_or_else(|| "a program".into());
        let file = self.path_of(number, None);
        let file = file.unwrap_or_else(|| format!("inode {number}"));
        Some(format!("{program} to release its lost lock on {file}"))
    }

    /// Takes over the inodes of the failed and idle daemon `old`, which meanwhile still records the closing of files.
    pub(super) fn adopt_inodes(self: &Arc<Self>, old: &Self) {
        let owner = self.filesystem.glocks.task("rejoin");
        let saved = old.changes.saved.load(Ordering::SeqCst);
        self.inodes.end_lingering_now();
        for inode in self.inodes.all() {
            let had_lock = old.locks.believed().had_lock(inode.number);
            let mut state = inode.state();
            let has_lost = had_lock || state.has_lost_stores || state.unsynced > saved;
            (state.unsynced, state.has_lost_stores) = (0, false);
            // The journal's replayer frees the old node's unlinked files (`vfs/orphans/`), and a removal may be lost.
            (state.is_nameless, state.write_back_error) = (false, None);
            state.pages.revive();
            let is_open = !state.pins.is_empty();
            drop(state);
            let call = self.call_on(Caller::default(), Arc::clone(&inode));
            let pin = (is_open && !has_lost).then(|| call.for_task(owner).new_pin().ok());
            let mut state = inode.state();
            match pin.flatten() {
                Some(pin) => state.pins.fill(pin),
                None if is_open || has_lost => {
                    state.first_handle = self.first_handle;
                    state.pins.clear();
                }
                None => {}
            }
        }
        self.filesystem.glocks.end_task(owner);
    }
}
