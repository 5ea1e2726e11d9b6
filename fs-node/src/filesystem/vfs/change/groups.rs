//! Finds and locks the gfs2 resource groups in which an operation allocates or frees blocks. The operation's *goal* is
//! the block that it wants to allocate near.

use std::collections::{BTreeSet, VecDeque};

use dlm_locks::glocks::{GlockError, Holder};
use dlm_locks::{HolderFlags, State};
use fs_core::gfs2::disk::{Group, GroupFlags, GroupValue, LogFlags};
use fs_core::gfs2::{Blocks, Error};

use super::Change;
use crate::filesystem::error::IoError;

/// How often [`Change::check_room`] waits for more space in vain. It covers the wait for other nodes' removed files.
const MISSES_MAX: u32 = 64;

impl Change<'_> {
    /// Waits for a group in lock order: releases all higher groups first, and retakes them afterwards.
    pub(super) fn take(&mut self, group: usize) -> Result<(), IoError> {
        let above: Vec<usize> = self.held.split_off(&group).into_keys().collect();
        for group in std::iter::once(group).chain(above) {
            if !self.held.contains_key(&group) {
                let holder = self.lock(group, HolderFlags::empty())?;
                self.held.insert(group, holder);
            }
        }
        Ok(())
    }

    pub(super) fn lock(&self, group: usize, flags: HolderFlags) -> Result<Holder, GlockError> {
        let filesystem = self.filesystem;
        let name = filesystem.volume.index().glock(group);
        filesystem.lock_glock(self.owner, name, State::Ex, flags)
    }

    /// Locks another group with free blocks. Tries the goal's group, then the others from this node's *home* group on.
    /// The first pass uses only trylocks, and the second (`patient`) waits. The first pass does not ask another node to
    /// release the goal's group, unless that is the home group: two nodes that add files to one directory would keep
    /// taking it from each other.
    pub(super) fn find_space(&mut self) -> Result<(), IoError> {
        let filesystem = self.filesystem;
        let near = filesystem.volume.index().group_of(self.goal);
        loop {
            for group in filesystem.groups.order(&filesystem.volume, self.goal) {
                if self.full.contains(&group) {
                    continue;
                }
                if self.patient {
                    self.take(group)?;
                } else if !self.held.contains_key(&group) {
                    let is_polite = Some(group) == near && !filesystem.groups.is_home(group);
                    let Some(holder) = self.try_group(group, is_polite)? else {
                        continue;
                    };
                    self.held.insert(group, holder);
                }
                if self.has_room(group)? {
                    self.source = Some(group);
                    return Ok(());
                }
                self.full.insert(group);
                self.held.remove(&group);
            }
            if !self.patient {
                self.patient = true;
                continue;
            }
            return self.last_resort();
        }
    }

    /// Fails unless the groups have this many free blocks, or get them from removed files or from a growth. `statfs`
    /// cannot tell, because it lacks other nodes' latest changes.
    pub(super) fn check_room(&mut self, blocks: u64) -> Result<(), IoError> {
        // Other programs may go on removing files for ever, so only a few searches may find no more than before.
        let (mut most, mut misses) = (0, 0);
        loop {
            let free = self.count_free(blocks)?;
            if free >= blocks {
                return Ok(());
            }
            (most, misses) = (most.max(free), misses + u32::from(free <= most));
            if misses > MISSES_MAX || !(self.finds_new_groups()? || self.await_freeing()?) {
                return Err(Error::NoSpace.into());
            }
        }
    }

    /// Adds up the groups' free blocks until there are `enough`. Waits for other nodes' groups only as a last resort.
    fn count_free(&mut self, enough: u64) -> Result<u64, IoError> {
        let filesystem = self.filesystem;
        let all = filesystem.groups.order(&filesystem.volume, self.goal);
        let (mut free, mut seen) = (0, BTreeSet::new());
        let mut tries = VecDeque::from_iter(all.map(|group| (group, false)));
        while let Some((group, waits)) = tries.pop_front().filter(|_| free < enough) {
            let holder = match waits {
                true => Some(self.lock(group, HolderFlags::empty())?),
                false => self.try_group(group, true)?,
            };
            let Some(holder) = holder else {
                tries.push_back((group, true));
                continue;
            };
            self.held.insert(group, holder);
            let count = self.free(group);
            self.held.clear();
            match count {
                // The list can have a group twice, if another task has found it full meanwhile.
                Ok(count) if seen.insert(group) => free += u64::from(count),
                Ok(_) | Err(IoError::Filesystem(Error::Corrupt(_))) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(free)
    }

    /// Trylocks a group. If `is_polite`, asks no node to release the group, and does not ask the lock server again
    /// after a recent refusal.
    fn try_group(&self, group: usize, is_polite: bool) -> Result<Option<Holder>, IoError> {
        let groups = &self.filesystem.groups;
        let flags = match is_polite {
            true if groups.was_refused(group) => HolderFlags::NOBLOCK,
            true => HolderFlags::TRY,
            false => HolderFlags::TRY_1CB,
        };
        match self.lock(group, flags) {
            Err(GlockError::TryFailed) => {
                let glock = self.filesystem.volume.index().glock(group);
                if flags == HolderFlags::TRY && self.filesystem.glocks.cached(glock) != State::Ex {
                    groups.note_refusal(group);
                }
                Ok(None)
            }
            tried => Ok(Some(tried?)),
        }
    }

    /// Prepares another search after all groups were found full. Looks for newly added groups, or else flushes the
    /// journal, because freed blocks can be reused only once committed. Fails with `NoSpace` if this is at least the
    /// second search, and no blocks are uncommitted or about to be freed.
    pub(super) fn last_resort(&mut self) -> Result<(), IoError> {
        if self.finds_new_groups()? {
            return Ok(());
        }
        let volume = &self.filesystem.volume;
        // Another thread's flush may have ended during the first search, so there is always a second.
        let was_last = std::mem::replace(&mut self.is_last_search, true);
        if was_last && !volume.log().has_pending() && !self.await_freeing()? {
            // A group that is unusable because of damage may have had room.
            let damage = self.filesystem.groups.damage.of_any_group();
            return Err(self
                .filesystem
                .log_damage(damage.map_or(Error::NoSpace, Error::Corrupt)));
        }
        let flushed = volume.log().flush(volume, LogFlags::NORMAL);
        flushed.map_err(|error| self.filesystem.withdraw(&error))?;
        self.full.clear();
        // `avoided` has free blocks whose inode glock another node held. That node may only have prefetched the glock,
        // and has been asked to release it, so try these blocks again.
        self.avoided.clear();
        Ok(())
    }

    /// Returns whether the volume has groups that the operation has not known so far.
    pub(super) fn finds_new_groups(&mut self) -> Result<bool, IoError> {
        self.filesystem.catch_up(self.owner)?;
        let count = self.filesystem.volume.index().groups().len();
        Ok(std::mem::replace(&mut self.groups_known, count) < count)
    }

    /// Returns whether a held group has free blocks and is undamaged.
    fn has_room(&self, group: usize) -> Result<bool, IoError> {
        let free = self.free(group);
        if matches!(free, Ok(0)) {
            return Ok(false);
        }
        match self.filesystem.check_group(group) {
            Err(IoError::Filesystem(Error::Corrupt(_))) => {
                self.filesystem.groups.note_free(group, 0);
                Ok(false)
            }
            checked => checked.and(free).map(|_| true),
        }
    }

    /// Returns a held group's free block count, from its lock value block if that is valid, or else from its header.
    pub(super) fn free(&self, group: usize) -> Result<u32, IoError> {
        let value = self.held[&group].value();
        let decoded = GroupValue::decode(&value.bytes).filter(|_| value.valid);
        let free = match decoded {
            Some(decoded) if !decoded.flags.contains(GroupFlags::NO_ALLOCATION) => decoded.free,
            Some(_) => 0,
            None => self.header(group)?.free,
        };
        self.filesystem.groups.note_free(group, free);
        Ok(free)
    }

    pub(super) fn header(&self, group: usize) -> Result<Group, IoError> {
        let volume = &self.filesystem.volume;
        let address = volume.index().groups()[group].address;
        let block = volume.read(address, volume.index().glock(group));
        let header = block.and_then(|block| Ok(Group::decode(&block, address)?));
        header.map_err(|error| self.filesystem.log_damage(error))
    }

    /// Updates the value blocks of the held groups from their headers.
    pub(super) fn update_group_values(&self) -> Result<(), IoError> {
        for (&group, holder) in &self.held {
            let value = GroupValue::of(&self.header(group)?);
            holder.set_value(value.encode())?;
        }
        Ok(())
    }
}
