//! Frees unlinked inodes once no node has them open. As in gfs2, a node that caches an inode holds its iopen glock in
//! SH, and freeing needs that glock in EX.
//!
//! One thread frees inodes. It only trylocks the iopen glock, which asks other nodes to evict the inode, and retries
//! later, so that no unlink queues behind an open file. A second thread evicts inodes that other nodes want to free.
//! `awaited.rs` records the inodes that are about to be freed, and `announcements.rs` lets allocations wait for them.

mod announcements;
mod awaited;
mod free;
mod inheritance;
mod patience;
mod queues;
mod sweeper;

use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Weak};

use dlm_locks::{Owner, State};
use fs_core::gfs2::Progress;
use fs_core::gfs2::disk::{BlockState, Dinode, DinodeFlags, Inum};

pub(crate) use self::announcements::Announcement;
pub(super) use self::announcements::{Scope, SpaceWait};
use self::queues::{BACKLOG_MAX, Work};
pub(crate) use self::queues::{Orphans, Wanted};
use self::sweeper::Sweeper;
use super::inodes::iopen;
use super::{Filesystem, Vital, for_one_step};
use crate::error::IoError;

impl Orphans {
    /// Starts both threads.
    pub(crate) fn start(filesystem: &Arc<Filesystem>) -> std::io::Result<()> {
        // The filesystem owns the threads, so they hold only weak references to it.
        let (freeing, evicting) = (Arc::downgrade(filesystem), Arc::downgrade(filesystem));
        let orphans = &filesystem.orphans;
        let (entries, backlog) = sync_channel(BACKLOG_MAX);
        orphans
            .backlog
            .set(entries)
            .expect("the threads start once");
        let task = filesystem.glocks.task("orphans");
        orphans.patience.limit(task);
        let sweeper = Sweeper::new(task);
        let free = move |work| {
            let _vital = Vital(freeing.clone());
            sweeper.run(&freeing, &work, &backlog);
        };
        orphans.free.start("orphans", free)?;
        let evict = move |wanted| {
            let _vital = Vital(evicting.clone());
            evict_wanted(&wanted, &evicting);
        };
        orphans.wanted.start("wanted", evict)
    }
}

/// Evicts inodes that other nodes want to free. If an inode is still in use here, this node frees it itself after the
/// last use.
fn evict_wanted(wanted: &Receiver<Option<u64>>, filesystem: &Weak<Filesystem>) {
    while let Ok(Some(number)) = wanted.recv() {
        let Some(filesystem) = filesystem.upgrade() else {
            return;
        };
        let _duty = filesystem
            .retirement
            .duties
            .begin("releasing unlinked files");
        if filesystem.cache.is_idle(number) {
            // Freeing the glock before the eviction unlocks it with one message, without a conversion to UN first.
            filesystem.glocks.free(iopen(number));
        }
        if filesystem.evict_idle(number) {
            filesystem.free_glocks(number);
        } else {
            filesystem.orphans.enqueue(Work::Closed(number));
        }
    }
}

impl Filesystem {
    /// Queues an inode that lost its last name. Blocks if the backlog is full, so the caller must hold no glock.
    pub fn orphaned(&self, inum: Inum) {
        self.orphans.unnamed().remove(&inum.address);
        self.note_queued(inum.address);
        if let Some(backlog) = self.orphans.backlog.get()
            && backlog.send(()).is_ok()
        {
            self.orphans.enqueue(Work::Free(inum));
        }
    }

    /// Keeps a new, nameless file open. Returns false if a node's search for unlinked inodes has freed it first.
    pub(super) fn keep_unnamed(&self, owner: Owner, inum: Inum) -> Result<bool, IoError> {
        let number = inum.address;
        let cached = self.open_inode(number)?;
        let _holder = self.hold(owner, number, State::Sh)?;
        let exists = self.is_unlinked(owner, number)? && self.inode(number)?.inum == inum;
        if exists {
            self.orphans.unnamed().insert(number, cached);
        }
        Ok(exists)
    }

    /// Queues the rest of a truncation that a crash or a kill has interrupted. The volume keeps no list of such inodes,
    /// so as in gfs2 the truncation waits until a node accesses the inode. The caller holds the inode's glock.
    pub fn notice_truncation(&self, dinode: &Dinode) {
        if dinode.flags.contains(DinodeFlags::TRUNCATING) && self.volume.writable().is_ok() {
            self.orphans.enqueue(Work::Truncate {
                number: dinode.inum.address,
                blocks: dinode.blocks,
            });
        }
    }

    /// Runs one step of an interrupted truncation, and queues the next step. Does nothing if the inode has been removed
    /// since, or no longer has this many `blocks`. In that case another task is working on the inode, and helping it
    /// would only make the file's glock bounce between the nodes.
    fn truncate_further(&self, owner: Owner, number: u64, blocks: u64) -> Result<(), IoError> {
        let Some(_holder) = self.hold_unless_busy(owner, number)? else {
            return Err(IoError::Interrupted);
        };
        if self.block_state(owner, number)? == BlockState::Dinode
            && self.inode(number)?.blocks >= blocks
            && for_one_step(|| self.free_past_end(owner, number))? == Progress::More
        {
            self.notice_truncation(&self.inode(number)?);
        }
        Ok(())
    }

    /// Makes allocations wait for the unlinked inodes of a dead node, which this node is going to search for. Blocks
    /// while it takes glocks. Pass the result to [`Self::after_replay`].
    pub(crate) fn announce_search(&self) -> Announcement {
        self.announce(&[Scope::Unknown])
    }

    /// Queues the work that a dead node left unfinished, once its journal is replayed and its locks are released. The
    /// caller cannot do it: the work may need locks of another dead node, whose journal the caller must replay.
    pub(crate) fn after_replay(&self, search: Option<Announcement>) {
        self.orphans.enqueue(Work::Inherit(search));
    }
}
