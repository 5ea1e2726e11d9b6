//! Decides what a node's gfs2 journal must do before a glock (cluster lock) may go to another node. The glock's changed
//! blocks must be committed (the *batch* of pending operations is *flushed*) and written in place. Their copies in the
//! journal must be *revoked*, so that a replay skips them.

use alloc::vec::Vec;

use glock_core::{GlockName, GlockType};

use super::{Full, Log};
use crate::gfs2::Changes;

/// The next step before a glock may go to another node. The caller performs the step and then calls `before_release`
/// again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// Flush the journal: a change, free or revoke of one of the glock's blocks is not durable yet.
    Flush,
    /// Write the glock's committed blocks in place ([`super::Which::One`]). If none is left to start, wait for the
    /// write-back that another thread has in flight.
    WriteBack,
    /// Call [`Log::revoke_all_of`]. The journal still has copies of the glock's blocks, and a replay would restore them
    /// over the other node's writes.
    Revoke,
    /// The glock may be released.
    Ready,
}

impl Log {
    /// Checks whether the batch or the flush under way has a block that the glock covers.
    #[must_use]
    pub fn has_uncommitted(&self, under: GlockName) -> bool {
        let flushing = self.flushing.as_ref();
        self.batch.blocks.of(under).next().is_some()
            || flushing.is_some_and(|one| one.batch.blocks.of(under).next().is_some())
    }

    /// Returns the next step before a glock may go to another node. The caller must prevent changes under that glock
    /// meanwhile.
    #[must_use]
    pub fn before_release(&self, under: GlockName) -> Release {
        if self.has_uncommitted(under) {
            return Release::Flush;
        }
        // A freed block is never written in place. The flush that commits the free removes it from `committed`.
        if self.committed.of(under).any(|number| self.is_freed(number)) {
            return Release::Flush;
        }
        // The next holder of a resource group may allocate its free blocks. A write-back that is still in flight to a
        // freed block would overwrite that node's data.
        let is_stale = under.kind == GlockType::Rgrp && !self.stale.is_empty();
        let mut waiting = self.committed.of(under).chain(self.writing.of(under));
        if waiting.next().is_some() || is_stale {
            return Release::WriteBack;
        }
        let mut copies = self.copies.of(under).peekable();
        if copies.peek().is_none() {
            return Release::Ready;
        }
        match copies.all(|number| self.is_revoked(number)) {
            true => Release::Flush,
            false => Release::Revoke,
        }
    }

    /// Checks whether the batch or the flush under way frees the block.
    pub(super) fn is_freed(&self, number: u64) -> bool {
        let flushing = self.flushing.as_ref();
        self.batch.freed.contains(number)
            || flushing.is_some_and(|flushing| flushing.batch.freed.contains(number))
    }

    /// Checks whether the batch or the flush under way revokes the block.
    fn is_revoked(&self, number: u64) -> bool {
        let flushing = self.flushing.as_ref();
        self.batch.revoked.contains(&number)
            || flushing.is_some_and(|flushing| flushing.batch.revoked.contains(&number))
    }

    /// Adds a revoke to the batch for each of the glock's blocks that has a copy in the journal. Once the batch is
    /// durable, a replay skips those blocks. They must already be written in place ([`Release::Revoke`]).
    ///
    /// # Errors
    /// [`Full`]: write back all blocks and trim the journal, which leaves no copies to revoke.
    ///
    /// # Panics
    /// If one of the glock's blocks is not yet written in place.
    pub fn revoke_all_of(&mut self, under: GlockName) -> Result<(), Full> {
        let waits = self.has_uncommitted(under) || self.committed.of(under).next().is_some();
        assert!(!waits, "{under:?} has blocks that are not written in place");
        let copies = self.copies.of(under);
        let copies: Vec<u64> = copies.filter(|&number| !self.is_revoked(number)).collect();
        let changes = Changes {
            revoked: copies.iter().copied().collect(),
            ..Changes::default()
        };
        if self.length_with(&changes) > self.room() {
            return Err(Full);
        }
        self.batch.revoked.extend(copies);
        Ok(())
    }
}
