//! Maintains the counts of blocks and inodes that `statfs` reports.
//!
//! Updating the global counts for every allocation would make all nodes contend for one lock. So, as in gfs2, each node
//! counts its allocations and frees locally. It *publishes* its local counts (adds them to the global counts)
//! periodically and when it unmounts. If a node dies, the node that replays its journal publishes the dead node's
//! counts.
//!
//! Publishing needs the global counts in EX, and a dead node keeps them in SH until its fence if it has ever run `df`.
//! So a node may give up, and unmount with its counts still in its journal's file. They are then published like the
//! counts of a dead node.

use std::time::Duration;

use dlm_locks::glocks::{GlockError, Holder};
use dlm_locks::{GlockName, GlockType, HolderFlags, Owner, State};
use fs_core::gfs2::disk::StatfsChange;
use fs_core::gfs2::journal;
use fs_core::gfs2::journal::store_own;

use super::Filesystem;
use crate::error::IoError;
use crate::glock_request;
use crate::trylock::Trylock;
use crate::volume::Uncached;

/// The result of an attempt to publish the changes that a journal's last user has left.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Left {
    Published,
    /// A node holds the journal's glock, and is probably its new owner.
    JournalHeld,
    /// A node has not given up a glock of the volume's totals, and may be dead.
    TotalsHeld,
}

impl Filesystem {
    /// Returns the volume's block and inode counts, without the reserve and without other nodes' unpublished changes.
    pub fn statfs(&self, owner: Owner) -> Result<StatfsChange, IoError> {
        let all = self.volume.system().statfs;
        if all == 0 {
            // The volume is damaged and was opened for a rescue, which has not found the statfs file.
            return Ok(StatfsChange::default());
        }
        let _holder = self.hold(owner, all, State::Sh)?;
        let numbers = journal::numbers(&*self.volume, all);
        let sum = numbers.map_err(|error| self.log_damage(error))? + self.volume.log().local();
        // This node may have freed blocks whose allocation another node has not published yet, or the reverse.
        let reserve = self.reserve_in(sum.total);
        Ok(StatfsChange {
            total: sum.total - reserve,
            free: (sum.free.min(sum.total) - reserve).max(0),
            dinodes: sum.dinodes.max(0),
        })
    }

    /// Returns whether hardly any space is left. This reads the counts without their glock, because a status report
    /// must not wait for the glock, and other nodes would then have to fetch the glock from this node.
    pub(crate) fn seems_full(&self) -> bool {
        let volume = &self.volume;
        let Ok(all) = journal::numbers(&Uncached::new(volume), volume.system().statfs) else {
            return false;
        };
        let blocks = |bytes: i64| bytes >> self.block_shift();
        let least = (all.total / 1000).clamp(blocks(1 << 20), blocks(64 << 20));
        all.free + volume.log().local().free - self.reserve_in(all.total) < least
    }

    fn reserve_in(&self, total: i64) -> i64 {
        (self.volume.index().reserve_in(total.max(0).cast_unsigned())).cast_signed()
    }

    /// Adds this node's counts to the global ones. The node owns journal `number`, and always holds the glock of its
    /// local counts. Returns false if other nodes held the global counts for longer than `patience`.
    pub(crate) fn publish_statfs(
        &self,
        owner: Owner,
        number: usize,
        patience: Duration,
    ) -> Result<bool, IoError> {
        let (all, own) = self.number_files(number);
        let inherited =
            journal::numbers(&*self.volume, own).map_err(|error| self.log_damage(error))?;
        if [inherited, self.volume.log().local()] == [StatfsChange::default(); 2] {
            return Ok(true);
        }
        let Some(_all) = self.hold_counts(owner, all, patience)? else {
            return Ok(false);
        };
        let local = self.volume.log().local();
        self.change(owner, all, |transaction| {
            journal::publish_own(transaction, all, own, local)
        })?;
        Ok(true)
    }

    /// Writes this node's unpublished counts into the file of its journal `number`, and returns them.
    pub(crate) fn store_statfs(&self, number: usize) -> Result<StatfsChange, IoError> {
        let ((_, own), local) = (self.number_files(number), self.volume.log().local());
        self.change(Owner(0), own, |transaction| {
            store_own(transaction, own, local)
        })?;
        Ok(local)
    }

    /// Publishes the statfs and quota changes of journal `number`'s last user. Waits for at most `patience` for each
    /// glock of the totals.
    pub(super) fn publish_left(&self, number: usize, patience: Duration) -> Result<Left, IoError> {
        let journal = GlockName {
            kind: GlockType::Journal,
            number: number as u64,
        };
        let flags = Trylock::Optional.quiet() | HolderFlags::NOCACHE;
        let _journal = match self.lock_glock(Owner::HOUSEKEEPING, journal, State::Ex, flags) {
            Err(GlockError::TryFailed) => return Ok(Left::JournalHeld),
            held => held?,
        };
        if !self.publish_left_quotas(number, patience)? {
            return Ok(Left::TotalsHeld);
        }
        let (all, own) = self.number_files(number);
        // If this node died with the glock cached, the journal's next owner could not mount until the fence.
        let _own = self.hold_with(Owner(0), own, State::Ex, HolderFlags::NOCACHE)?;
        let left = journal::numbers(&*self.volume, own).map_err(|error| self.log_damage(error))?;
        if left != StatfsChange::default() {
            let Some(_all) = self.hold_counts(Owner(0), all, patience)? else {
                return Ok(Left::TotalsHeld);
            };
            self.change(Owner(0), all, |transaction| {
                journal::publish(transaction, all, own, left)
            })?;
        }
        Ok(Left::Published)
    }

    /// Takes the glock of the global counts, which are in the inode `all`, in EX. Returns `None` after `patience`.
    fn hold_counts(
        &self,
        owner: Owner,
        all: u64,
        patience: Duration,
    ) -> Result<Option<Holder>, IoError> {
        // If this node died with the glock cached, no node could read the counts until it is fenced.
        let flags = HolderFlags::NOCACHE;
        let request = glock_request(GlockName::inode(all), State::Ex, flags, owner);
        match self.glocks.lock_within(request, patience) {
            Err(GlockError::TimedOut) => Ok(None),
            held => Ok(Some(held?)),
        }
    }

    fn number_files(&self, number: usize) -> (u64, u64) {
        let system = self.volume.system();
        (system.statfs, system.journals[number].statfs)
    }

    /// Writes the pending modification times of all files that were changed through a mapping or by direct I/O.
    pub fn flush_times(&self, owner: Owner) -> Result<(), IoError> {
        for inode in self.cache.with_pending_time() {
            let _holder = self.hold(owner, inode.number(), State::Ex)?;
            let written = inode.flush_time();
            written.map_err(|error| self.withdraw(&error))?;
        }
        Ok(())
    }

    /// Writes the cached modification times, and stops if a glock is not granted in time. Returns whether all times
    /// were written.
    pub fn flush_times_within(&self, owner: Owner, patience: Duration) -> Result<bool, IoError> {
        for inode in self.cache.with_pending_time() {
            let name = GlockName::inode(inode.number());
            let Some(_holder) = self.take_within(owner, name, patience)? else {
                return Ok(false);
            };
            inode.flush_time().map_err(|error| self.withdraw(&error))?;
        }
        Ok(true)
    }

    /// Takes a glock in EX, or returns `None` after `patience`.
    pub(super) fn take_within(
        &self,
        owner: Owner,
        name: GlockName,
        patience: Duration,
    ) -> Result<Option<Holder>, IoError> {
        let mut flags = HolderFlags::empty();
        flags.set(HolderFlags::OPTIONAL, self.orphans.patience.limits(owner));
        let request = glock_request(name, State::Ex, flags, owner);
        match self.glocks.lock_within(request, patience) {
            Err(GlockError::TimedOut) => Ok(None),
            held => Ok(Some(held?)),
        }
    }
}
