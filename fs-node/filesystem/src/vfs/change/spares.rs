//! *Spares* are free blocks that a node sets aside for new inodes, so that it can prefetch their glocks (cluster locks)
//! while a program creates many files.
//!
//! This is only an optimisation: the blocks stay free on the volume, and any node may take them and their glocks.

use std::mem::take;
use std::time::Duration;

use dlm_locks::{GlockName, HolderFlags, Owner, State};
use fs_core::gfs2::{Error, Transaction};

use super::Change;
use crate::error::IoError;
use crate::glock_request;
use crate::trylock::Trylock;
use crate::vfs::Filesystem;
use crate::vfs::inodes::iopen;

/// A node sets blocks aside once it has made this many inodes without a pause of a second or two.
const SERIES_MIN: u32 = 16;
/// How many spares the node adds at a time, when a resource group has no more than this many left.
const BATCH: u32 = 32;
/// The node adds no spares while it has this many in all groups together.
const SPARES_MAX: usize = 512;

impl Filesystem {
    /// Works like [`Self::grow`] for an operation that makes an inode.
    pub(in crate::vfs) fn add_inode<T>(
        &self,
        owner: Owner,
        goal: u64,
        operation: impl Fn(&mut Transaction<'_>) -> Result<T, Error>,
    ) -> Result<T, IoError> {
        let mut change = Change::new(self, owner, goal);
        change.find_space()?;
        change.spare = change.take_spare();
        change.run(None, operation, |_| {})
    }

    /// Releases the spare blocks if no inode was created since the last call.
    pub(crate) fn age_spares(&self) {
        if !take(&mut self.groups.spares().goes_on) {
            self.end_spares();
        }
    }

    /// Releases the spare blocks, and returns whether there were any.
    pub(super) fn end_spares(&self) -> bool {
        let blocks = take(&mut *self.groups.spares()).blocks;
        blocks.iter().for_each(|&number| self.free_glocks(number));
        !blocks.is_empty()
    }
}

impl Change<'_> {
    /// Takes a spare from the resource group that the operation allocates from, and sets more aside if few are left.
    fn take_spare(&self) -> Option<u64> {
        let filesystem = self.filesystem;
        let group = filesystem.volume.index().groups()[self.source?];
        let within = group.data_start..group.data_start + u64::from(group.data_blocks);
        let mut series = filesystem.groups.spares();
        (series.made, series.goes_on) = (series.made.saturating_add(1), true);
        let spare = series.blocks.range(within.clone()).next().copied();
        let is_short = series.made >= SERIES_MIN
            && series.blocks.len() < SPARES_MAX
            && series.blocks.range(within).nth(BATCH as usize).is_none();
        drop(series);
        if is_short {
            self.set_aside();
        }
        spare.filter(|spare| filesystem.groups.spares().blocks.remove(spare))
    }

    /// Sets aside a batch of free blocks and prefetches their glocks. Searches from the directory, not from the last
    /// block, so that freed blocks are reused.
    fn set_aside(&self) {
        // The attempt is never committed.
        let Ok(found) = self.attempt(&|transaction| transaction.allocate(self.goal, BATCH)) else {
            return;
        };
        let groups = &self.filesystem.groups;
        groups.spares().blocks.extend(found.value.clone());
        let flags = Trylock::Optional.asking() | HolderFlags::EXACT;
        let request = |name, state| glock_request(name, state, flags, Owner(0));
        let both = |number| {
            [
                request(GlockName::inode(number), State::Ex),
                request(iopen(number), State::Sh),
            ]
        };
        let requests = Vec::from_iter(found.value.flat_map(both));
        self.filesystem.glocks.fetch(&requests, Duration::ZERO);
    }
}
