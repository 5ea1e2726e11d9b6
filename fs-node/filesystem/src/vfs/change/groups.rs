//! Finds and locks the gfs2 resource groups in which an operation allocates or frees blocks.
//!
//! Waiting for a group that another node holds is slow, so the search for free space runs in several passes, and begins
//! with trylocks. An operation's *goal* is the block near which it wants to allocate.
//!
//! The search also reads the headers of groups without their glocks, and samples the whole volume, first coarsely and
//! then in finer steps. Those headers are only hints, so the node locks every group before it returns `ENOSPC`, but in
//! no other case.

use std::time::Duration;

use dlm_locks::glocks::{GlockError, Holder};
use dlm_locks::{HolderFlags, Owner, State};
use fs_core::gfs2::disk::{Group, GroupFlags, GroupValue, LogFlags};
use fs_core::gfs2::{Blocks, Error, Need};

use super::Change;
use crate::error::IoError;
use crate::glock_request;
use crate::trylock::Trylock;
use crate::vfs::groups::NEIGHBOURS;
use crate::vfs::orphans::Scope;
use crate::volume::GROUPS_AT_ONCE;

/// How many trylocks of groups may fail before an operation waits for a group.
const REFUSALS_MAX: usize = 24;

/// After this many groups whose free blocks were unusable, an operation commits the pending frees, and ignores the
/// *windows* (the blocks that are reserved for growing files).
const SHORTAGES_MAX: u32 = 8;

/// The passes of a search for space, cheapest first.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// Trylocks the groups that are likely to have room.
    Try,
    /// Waits for the groups that are likely to have room.
    Wait,
    /// Reads the headers of the groups that were full, without their glocks.
    Look,
    /// Makes the other nodes write their changes first. Only this pass proves that the volume is full.
    Ask,
}

impl Change<'_> {
    /// Waits for a group in lock order: releases all higher groups first, and retakes them afterwards.
    pub(super) fn take(&mut self, group: usize) -> Result<(), IoError> {
        let above: Vec<usize> = self.held.split_off(&group).into_keys().collect();
        for group in std::iter::once(group).chain(above) {
            if !self.held.contains_key(&group) {
                let holder = self.wait_for(group)?;
                self.held.insert(group, holder);
            }
        }
        Ok(())
    }

    fn wait_for(&self, group: usize) -> Result<Holder, IoError> {
        let Some(wait_max) = self.group_wait_max else {
            return Ok(self.lock(group, HolderFlags::empty())?);
        };
        let name = self.filesystem.volume.index().glock(group);
        let request = glock_request(name, State::Ex, HolderFlags::empty(), self.owner);
        match self.filesystem.glocks.lock_within(request, wait_max(group)) {
            Err(GlockError::TimedOut) => Err(Error::Needs(Need::Group(group)).into()),
            held => Ok(held?),
        }
    }

    pub(super) fn lock(&self, group: usize, flags: HolderFlags) -> Result<Holder, GlockError> {
        let filesystem = self.filesystem;
        let name = filesystem.volume.index().glock(group);
        filesystem.lock_glock(self.owner, name, State::Ex, flags)
    }

    /// Continues after an attempt that has found no usable block in the held groups.
    pub(super) fn find_more_space(&mut self) -> Result<(), IoError> {
        self.full.extend(self.source.take());
        self.full.extend(self.held.keys());
        self.shortages += u32::from(!self.held.is_empty());
        if self.shortages == SHORTAGES_MAX {
            self.shortages += 1;
            self.filesystem.commit()?;
            self.windows = None;
            self.full.clear();
        }
        self.find_space()
    }

    /// Locks another group with free blocks.
    pub(super) fn find_space(&mut self) -> Result<(), IoError> {
        if !self.patient && self.search(Pass::Try)? {
            return Ok(());
        }
        // Using the blocks that are reserved for another file is better than waiting.
        if self.windows.take().is_some() {
            self.full.clear();
            return self.find_space();
        }
        self.patient = true;
        for pass in [Pass::Wait, Pass::Look, Pass::Ask] {
            if self.search(pass)? {
                return Ok(());
            }
        }
        self.last_resort()
    }

    /// Runs one pass of the search, and returns whether it has found a group to allocate from.
    fn search(&mut self, pass: Pass) -> Result<bool, IoError> {
        let (groups, volume) = (&self.filesystem.groups, &self.filesystem.volume);
        let near = volume.index().group_of(self.goal);
        let mut order = groups.order(volume, self.goal);
        let (mut looks, mut refusals, trusts_hints) =
            (0, 0, matches!(pass, Pass::Try | Pass::Wait));
        loop {
            let is_worthwhile = |group: &usize| {
                !(self.full.contains(group) || trusts_hints && groups.was_full(*group))
            };
            // The first groups usually have room, and then their glocks are needed anyway.
            let is_blind = trusts_hints && looks < NEIGHBOURS;
            let count = if is_blind { 1 } else { GROUPS_AT_ONCE };
            let batch = Vec::from_iter(order.by_ref().filter(is_worthwhile).take(count));
            looks += 1;
            if batch.is_empty() {
                return Ok(false);
            }
            if !is_blind {
                self.filesystem.check_caller(self.owner)?;
            }
            if pass == Pass::Ask {
                self.fetch_all(&batch)?;
            }
            let counts = if is_blind {
                vec![None]
            } else {
                self.survey(&batch)
            };
            for (group, _) in batch
                .into_iter()
                .zip(counts)
                .filter(|&(_, free)| free != Some(0))
            {
                if !self.hold_for(pass, group, near)? {
                    refusals += 1;
                    if refusals == REFUSALS_MAX {
                        return Ok(false);
                    }
                } else if self.has_room(group)? {
                    if Some(group) != near && !groups.is_home(group) {
                        groups.go_on_at(group);
                    }
                    self.source = Some(group);
                    return Ok(true);
                } else {
                    self.full.insert(group);
                    self.held.remove(&group);
                }
            }
        }
    }

    /// Locks a group, or returns false if a trylock has failed. A trylock does not ask another node to release the
    /// goal's group, unless it is this node's *home* group. Otherwise, two nodes that add files to one directory would
    /// keep taking the group from each other.
    fn hold_for(&mut self, pass: Pass, group: usize, near: Option<usize>) -> Result<bool, IoError> {
        if pass != Pass::Try {
            self.take(group)?;
        } else if !self.held.contains_key(&group) {
            let is_polite = Some(group) == near && !self.filesystem.groups.is_home(group);
            let holder = self.try_group(group, is_polite)?;
            self.held.extend(holder.map(|holder| (group, holder)));
        }
        Ok(self.held.contains_key(&group))
    }

    /// Requests these groups in SH with one round trip, keeps no holder, and returns for each group whether it was
    /// granted. No other node has unwritten changes to a granted group.
    pub(super) fn fetch(&mut self, groups: &[usize], flags: HolderFlags) -> Vec<bool> {
        self.held.clear();
        self.source = None;
        let index = self.filesystem.volume.index();
        let request =
            |&group: &usize| glock_request(index.glock(group), State::Sh, flags, self.owner);
        self.filesystem
            .glocks
            .fetch(&Vec::from_iter(groups.iter().map(request)), Duration::MAX)
    }

    /// Works like [`Self::fetch`], but waits for all groups.
    pub(super) fn fetch_all(&mut self, groups: &[usize]) -> Result<(), IoError> {
        for (&group, is_granted) in groups.iter().zip(self.fetch(groups, HolderFlags::empty())) {
            if !is_granted {
                // `fetch` does not report errors, so repeat the request on its own.
                self.lock(group, HolderFlags::empty())?;
            }
        }
        Ok(())
    }

    /// Counts the usable blocks of groups without any lock message, and updates the hints.
    pub(super) fn survey(&self, groups: &[usize]) -> Vec<Option<u32>> {
        let (filesystem, index) = (self.filesystem, self.filesystem.volume.index());
        // Holding a group that is cached in EX would block this node's allocations.
        let hold = |&group: &usize| {
            let name =
                Some(index.glock(group)).filter(|&it| filesystem.glocks.cached(it) == State::Sh)?;
            filesystem
                .lock_glock(Owner(0), name, State::Sh, HolderFlags::NOBLOCK)
                .ok()
        };
        let holders = Vec::from_iter(groups.iter().map(hold));
        let counts = filesystem
            .volume
            .free_blocks(groups, &Vec::from_iter(holders.iter().map(Option::is_some)));
        let usable = |(&group, free): (_, Option<_>)| Some(self.note_free(group, free?));
        groups.iter().zip(counts).map(usable).collect()
    }

    /// Updates the hint for a group that has `free` blocks, and returns how many of them the operation may use.
    fn note_free(&self, group: usize, free: u32) -> u32 {
        let unreserved = self.filesystem.volume.index().unreserved(group, free);
        self.filesystem.groups.note_free(group, unreserved);
        if self.uses_reserve { free } else { unreserved }
    }

    /// Trylocks a group. If `is_polite`, asks no node to release the group, and does not ask the lock server again
    /// after a recent refusal.
    fn try_group(&self, group: usize, is_polite: bool) -> Result<Option<Holder>, IoError> {
        let groups = &self.filesystem.groups;
        let flags = match is_polite {
            true if groups.was_refused(group) => HolderFlags::NOBLOCK,
            true => Trylock::Optional.quiet(),
            false => Trylock::Optional.asking(),
        };
        match self.lock(group, flags) {
            Err(GlockError::TryFailed) => {
                let glock = self.filesystem.volume.index().glock(group);
                if flags == Trylock::Optional.quiet()
                    && self.filesystem.glocks.cached(glock) != State::Ex
                {
                    groups.note_refusal(group);
                }
                Ok(None)
            }
            tried => Ok(Some(tried?)),
        }
    }

    /// Prepares another search after all groups were found full. Looks for newly added groups, or else flushes the
    /// journal, because freed blocks can be reused only after they are committed. Fails with `NoSpace` if this is at
    /// least the second search, and no blocks are uncommitted or about to be freed.
    pub(super) fn last_resort(&mut self) -> Result<(), IoError> {
        if self.finds_new_groups()? {
            return Ok(());
        }
        let volume = &self.filesystem.volume;
        // Another thread's flush may have finished during the first search, so there is always a second search.
        let was_last = std::mem::replace(&mut self.is_last_search, true);
        if was_last && !volume.log().has_pending() && !self.await_freeing(Scope::Volume)? {
            if self.uses_reserve || !self.filesystem.groups.reserve.note_full(self.owner) {
                // A group that is unusable because of damage may have had room.
                let damage = self.filesystem.groups.damage.of_any_group();
                let error = damage.map_or(Error::NoSpace, Error::Corrupt);
                return Err(self.filesystem.log_damage(error));
            }
            self.uses_reserve = true;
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
        Ok(std::mem::replace(&mut self.outlook.groups_known, count) < count)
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

    /// Returns a held group's usable block count, from its lock value block if that is valid, or else from its header.
    pub(super) fn free(&self, group: usize) -> Result<u32, IoError> {
        let value = self.held[&group].value();
        let decoded = GroupValue::decode(&value.bytes).filter(|_| value.valid);
        let free = match decoded {
            Some(decoded) if !decoded.flags.contains(GroupFlags::NO_ALLOCATION) => decoded.free,
            Some(_) => 0,
            None => self.header(group)?.free,
        };
        Ok(self.note_free(group, free))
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
            self.note_free(group, value.free);
        }
        Ok(())
    }
}
