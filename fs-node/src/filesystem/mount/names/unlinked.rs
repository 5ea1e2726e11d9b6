//! Decides when a mount frees an inode whose last name it has removed.
//!
//! The kernel uses an inode without telling the daemon: as a working directory, as an open pipe, and between a lookup
//! and the open that follows. Its FORGET proves that all such uses have ended, but it may never come:
//!
//! 1. Node A creates `old`.
//! 2. Node B renames it to `new`. A's kernel keeps its stale dentry `old`.
//! 3. A removes `new`. The stale dentry keeps the inode in A's kernel until memory is short.
//!
//! So the mount waits for the FORGET of a file only for [`GRACE`], which lets the system calls in progress finish. From
//! then on only *pins* keep the file from being freed, and each open handle has one. A later request for the inode gets
//! `ESTALE`, as if another node had removed the file.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use fs_core::gfs2::disk::Inum;

use super::NameWork;
use crate::filesystem::locked;
use crate::filesystem::mount::inodes::{InodeState, Sent};
use crate::filesystem::mount::tasks::{Pool, Spawn};

const GRACE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Unlinked {
    /// The inodes that were removed less than [`GRACE`] ago, oldest first.
    recent: Mutex<VecDeque<(Instant, Inum)>>,
    /// The inodes that the pool `freeing` has to pass on to the filesystem.
    to_free: Mutex<Vec<Inum>>,
}

/// Returns whether the mount frees an unlinked inode even without a FORGET. Directories and special files have no
/// handle that shows their use, so the mount does that only if a stale dentry is possible.
const fn is_freed_after_grace(state: &InodeState) -> bool {
    match &state.sent {
        Sent::Nothing | Sent::File { .. } => true,
        // Another node needs the inode's glock in order to rename it. A directory has only one dentry, but that dentry
        // can stay at the old name if the other node's rename comes between the kernel's lookup and the removal.
        Sent::Whole(_) => state.revoked_at.is_some(),
    }
}

impl NameWork {
    /// Arranges for an inode that has lost its last name to be freed.
    pub(super) fn lost_last_name(&self, inum: Option<Inum>) {
        let Some(inum) = inum else { return };
        let unlinked = &self.unlinked;
        let is_known = self.inodes.get(inum.address).is_some_and(|inode| {
            let mut state = inode.state();
            state.is_nameless = state.lookups > 0 && state.formal == inum.formal;
            if state.is_nameless && is_freed_after_grace(&state) {
                locked(&unlinked.recent).push_back((Instant::now(), inum));
            }
            state.is_nameless
        });
        if !is_known {
            locked(&unlinked.to_free).push(inum);
        }
        // Waiting here prevents programs from removing files faster than the node frees them.
        self.free_forgotten();
    }

    /// Stops waiting for the FORGET of the inodes that were removed [`GRACE`] ago. Never blocks.
    pub(crate) fn end_grace(self: &Arc<Self>) {
        let mut recent = locked(&self.unlinked.recent);
        let old = recent.partition_point(|(since, _)| since.elapsed() > GRACE);
        let mut old = Vec::from_iter(recent.drain(..old).map(|(_, inum)| inum));
        drop(recent);
        old.retain(|inum| {
            self.inodes.get(inum.address).is_some_and(|inode| {
                let mut state = inode.state();
                state.formal == inum.formal && std::mem::take(&mut state.is_nameless)
            })
        });
        self.free_in_background(&old);
    }

    pub(super) fn free_in_background(self: &Arc<Self>, inodes: &[Inum]) {
        if !inodes.is_empty() {
            locked(&self.unlinked.to_free).extend(inodes);
            self.spawn(Pool::Freeing, |names, _| names.free_forgotten());
        }
    }

    pub(crate) fn free_forgotten(&self) {
        let next = || locked(&self.unlinked.to_free).pop();
        while let Some(inum) = next() {
            self.filesystem.orphaned(inum);
        }
    }
}
