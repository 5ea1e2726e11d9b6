//! Decides when a mount frees an inode whose last name it has removed.
//!
//! The kernel uses an inode without telling the daemon: as a working directory, as an open pipe, in a bind mount or an
//! overlayfs, and between a lookup and the open that follows. So the mount waits for the kernel's FORGET, which proves
//! that all such uses have ended. In one case, the FORGET may never come:
//!
//! 1. Node A creates `old`.
//! 2. Node B renames it to `new`. A's kernel keeps its stale dentry `old`.
//! 3. A removes `new`. The stale dentry keeps the inode in A's kernel until memory is short.
//!
//! So if the FORGET is overdue by [`GRACE`], the mount asks the kernel to *prune* the inode's unused dentries. That needs
//! Linux 6.18, and fails for a directory with cached children. In those two cases, the mount stops waiting if a stale
//! dentry is possible. From then on only *pins* keep the inode from being freed, and each open handle has one. A later
//! request for the inode gets `ESTALE`, as if another node had removed the file.
//!
//! A FORGET names only a number, and the kernel may still have an earlier inode with that number. When the kernel
//! revalidates a dentry of the earlier inode, it counts the lookup for that inode, although the reply describes the new
//! one. The daemon's count of lookups then never shows that the new inode is forgotten. So while a FORGET is overdue,
//! the mount also asks the kernel after each [`GRACE`] whether it still has the inode.

use std::mem::take;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fs_core::gfs2::disk::Inum;

use super::NameWork;
use crate::mount::inodes::InodeState;
use crate::mount::tasks::{Pool, Spawn};

const GRACE: Duration = Duration::from_secs(1);

impl NameWork {
    /// Arranges for an inode that has lost `name` in `directory`, its last name, to be freed.
    pub(super) fn lost_last_name(&self, inum: Option<Inum>, (directory, name): (u64, &[u8])) {
        let Some(inum) = inum else { return };
        let unlinked = &self.unlinked;
        let is_known = self.inodes.get(inum.address).is_some_and(|inode| {
            let mut state = inode.state();
            state.is_nameless = state.lookups > 0 && state.formal == inum.formal;
            state.set_link(directory, name);
            // Another node needs the inode's glock in order to rename it.
            if state.is_nameless && state.revoked_at.is_some() {
                unlinked.recent.lock().push_back((Instant::now(), inum));
            }
            state.is_nameless
        });
        if !is_known {
            unlinked.to_free.lock().push(inum);
        }
        // Waiting here prevents programs from removing files faster than the node frees them.
        self.free_forgotten();
    }

    /// Deals with the inodes whose FORGET is overdue. Never blocks.
    pub(crate) fn end_grace(self: &Arc<Self>) {
        let mut recent = self.unlinked.recent.lock();
        let count = recent.partition_point(|(since, _)| since.elapsed() > GRACE);
        let overdue = Vec::from_iter(recent.drain(..count).map(|(_, inum)| inum));
        drop(recent);
        let (mut to_free, mut awaited) = (Vec::new(), Vec::new());
        for inum in overdue {
            let Some(inode) = self.inodes.get(inum.address) else {
                continue;
            };
            let mut state = inode.state();
            if state.formal != inum.formal || !state.is_nameless {
                continue;
            } else if self.stops_waiting_for(&state) {
                state.is_nameless = false;
                to_free.push(inum);
            } else {
                self.unlinked
                    .recent
                    .lock()
                    .push_back((Instant::now(), inum));
                awaited.push(inum);
            }
        }
        if !awaited.is_empty() {
            self.spawn(Pool::Helpers, move |this, _| this.free_evicted(awaited));
        }
        self.free_in_background(&to_free);
    }

    /// Prunes nameless inodes, and frees those that the kernel no longer has.
    fn free_evicted(self: &Arc<Self>, mut awaited: Vec<Inum>) {
        let kernel = self.connection.kernel();
        if self.connection.abilities().prunes {
            kernel.prune(&Vec::from_iter(awaited.iter().map(|it| it.address)));
        }
        awaited.retain(|inum| {
            !kernel.has_inode(inum.address)
                && self.inodes.get(inum.address).is_some_and(|inode| {
                    let mut state = inode.state();
                    state.formal == inum.formal && take(&mut state.is_nameless)
                })
        });
        self.free_in_background(&awaited);
    }

    fn stops_waiting_for(&self, state: &InodeState) -> bool {
        state.sent.is_directory() || state.had_other_name && !self.connection.abilities().prunes
    }

    pub(super) fn free_in_background(self: &Arc<Self>, inodes: &[Inum]) {
        if !inodes.is_empty() {
            self.unlinked.to_free.lock().extend(inodes);
            self.spawn(Pool::Freeing, |names, _| names.free_forgotten());
        }
    }

    pub(crate) fn free_forgotten(&self) {
        let next = || self.unlinked.to_free.lock().pop();
        while let Some(inum) = next() {
            self.filesystem.orphaned(inum);
        }
    }
}
