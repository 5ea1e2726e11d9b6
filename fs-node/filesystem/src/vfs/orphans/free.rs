//! Finds unlinked inodes in the bitmaps, and makes a single attempt to free an inode.
//!
//! As in gfs2, each node that uses an inode holds its *iopen* glock (a cluster lock) in SH, so a node that gets that
//! glock in EX may free the inode. The trylock for the glock counts as housekeeping, so it does not get an unresponsive
//! node declared dead.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use dlm_locks::glocks::{GlockError, Holder};
use dlm_locks::{GlockName, HolderFlags, Owner, State};
use fs_core::gfs2::disk::{BlockState, InodeValue, Inum};
use fs_core::gfs2::space::Bitmap;
use fs_core::gfs2::{
    Blocks, Corrupt, Error, Flaw, Progress, Transaction, attribute, directory, file, inode,
};

use crate::error::IoError;
use crate::glock_request;
use crate::stop_points::stop_point;
use crate::trylock::Trylock;
use crate::vfs::inodes::iopen;
use crate::vfs::{Filesystem, for_one_step};

/// How long the thread that frees inodes waits for an inode's glock before it turns to other work. The glock's holder
/// may be an allocation that is waiting for this thread to free another inode.
const HOLD_WAIT_MAX: Duration = Duration::from_secs(1);

/// The result of an attempt to free an inode.
pub(super) enum Attempt {
    /// This attempt has freed the inode, whose glock is still cached.
    Freed,
    /// The inode is too large to free in one step.
    Begun(Freeing),
    /// The inode was already free.
    Done,
    /// A task of this node uses the inode.
    UsedHere,
    /// Another node has the inode open or cached, and has been asked to release it.
    HeldElsewhere,
}

/// An inode that is partly freed.
pub(super) struct Freeing {
    pub(super) inum: Inum,
    goal: u64,
    /// The inode's iopen glock in EX, so that no node opens the partly freed inode.
    _alone: Holder,
}

impl Filesystem {
    /// Frees an inode if it is unlinked and no node has it open. Never waits for a node to close it.
    pub(super) fn try_to_free(
        &self,
        owner: Owner,
        number: u64,
        formal: Option<u64>,
    ) -> Result<Attempt, IoError> {
        self.flush_time_of(owner, number)?;
        if !self.close_idle(number) {
            return Ok(Attempt::UsedHere);
        }
        let flags = Trylock::Optional.asking() | HolderFlags::NOCACHE;
        let attempt = match self.lock_glock(Owner::HOUSEKEEPING, iopen(number), State::Ex, flags) {
            Ok(alone) => {
                // The glock is then unlocked with one message, without a conversion to UN first.
                self.glocks.free(iopen(number));
                self.free(owner, number, formal, alone)
            }
            Err(GlockError::TryFailed) => Ok(Attempt::HeldElsewhere),
            Err(error) => Err(error.into()),
        };
        // Without the iopen glock, this node would get no callback when another one frees the inode.
        self.evict_idle(number);
        attempt
    }

    /// Trylocks the iopen glocks of several inodes in one round trip, ahead of [`Self::try_to_free`]. Returns the
    /// inodes that other nodes hold, and have now been asked to give up.
    pub(super) fn find_held(&self, owner: Owner, mut numbers: Vec<u64>) -> Vec<u64> {
        numbers.retain(|&number| {
            self.cache.is_idle(number)
                && self.flush_time_of(owner, number).is_ok()
                && self.close_idle(number)
        });
        let request = |&number: &u64| {
            glock_request(
                iopen(number),
                State::Ex,
                Trylock::Optional.asking(),
                Owner::HOUSEKEEPING,
            )
        };
        let requests = Vec::from_iter(numbers.iter().map(request));
        let mut granted = self.glocks.fetch(&requests, Duration::MAX).into_iter();
        numbers.retain(|_| granted.next() == Some(false));
        for &number in &numbers {
            self.evict_idle(number);
        }
        numbers
    }

    /// Writes an inode back and evicts it, unless a task uses it. Returns whether it was evicted.
    pub(super) fn evict_idle(&self, number: u64) -> bool {
        self.cache.is_idle(number)
            && self.flush_time_of(Owner(0), number).is_ok()
            && self.cache.evict(number)
    }

    /// Writes a pending mtime, which is safe only while the iopen glock keeps other nodes from freeing the inode.
    fn flush_time_of(&self, owner: Owner, number: u64) -> Result<(), IoError> {
        let Some(cached) = self
            .cache
            .cached(number)
            .filter(|cached| cached.pending_time().is_some())
        else {
            return Ok(());
        };
        let held = self.hold_unless_busy(owner, number)?;
        let _holder = held.ok_or(IoError::Interrupted)?;
        cached.flush_time().map_err(|error| self.withdraw(&error))
    }

    /// Releases the iopen glock of an inode, or returns false if a task uses it. Dirty pages stay, since another node
    /// may still read them.
    fn close_idle(&self, number: u64) -> bool {
        let Some(cached) = self.cache.cached(number) else {
            return true;
        };
        let mut open = cached.iopen();
        // The cache has one reference, and this function has the other. A task that gets a third reference from now on
        // finds no holder, and requests its own holder.
        let is_idle = Arc::strong_count(&cached) <= 2 && cached.pending_time().is_none();
        if is_idle {
            *open = None;
        }
        is_idle
    }

    /// Begins to free an inode. `alone` holds its iopen glock in EX.
    fn free(
        &self,
        owner: Owner,
        number: u64,
        formal: Option<u64>,
        alone: Holder,
    ) -> Result<Attempt, IoError> {
        let Some(holder) = self.hold_unless_busy(owner, number)? else {
            return Ok(Attempt::UsedHere);
        };
        let value = holder.value();
        let decoded = InodeValue::decode(&value.bytes).filter(|_| value.valid);
        // Compare for equality only: formal numbers from an old kernel may be greater than later ones.
        let is_freed = decoded.is_some_and(|decoded| Some(decoded.deleted) == formal);
        if is_freed || !self.is_unlinked(owner, number)? {
            return Ok(Attempt::Done);
        }
        let inode = inode(&*self.volume, number).map_err(|error| self.log_damage(error))?;
        if inode.links > 0 {
            // A single flipped bit in the bitmap can mark a linked file as unlinked.
            let (block, flaw) = (number, Flaw::Bitmap);
            return Err(self.log_damage(Corrupt { block, flaw }.into()));
        }
        self.note_freeing(&inode);
        let placed = self.volume.log().place_unlinked(&self.volume, number);
        placed.map_err(|error| self.withdraw(&error))?;
        // Only now is it certain that no node will read the dirty pages.
        if !self.cache.forget_idle(number) {
            return Ok(Attempt::UsedHere);
        }
        self.free_step(
            owner,
            Freeing {
                inum: inode.inum,
                goal: inode.goal_data,
                _alone: alone,
            },
            &holder,
        )
    }

    /// Takes the next step after [`Attempt::Begun`].
    pub(super) fn free_further(&self, owner: Owner, freeing: Freeing) -> Result<Attempt, IoError> {
        match self.hold_unless_busy(owner, freeing.inum.address) {
            Ok(Some(holder)) => self.free_step(owner, freeing, &holder),
            Ok(None) | Err(IoError::Interrupted) => Ok(Attempt::Begun(freeing)),
            Err(error) => Err(error),
        }
    }

    /// Takes an inode's glock in EX, or returns `None` after [`HOLD_WAIT_MAX`].
    pub(super) fn hold_unless_busy(
        &self,
        owner: Owner,
        number: u64,
    ) -> Result<Option<Holder>, IoError> {
        self.take_within(owner, GlockName::inode(number), HOLD_WAIT_MAX)
    }

    /// Frees blocks for the duration of one step. Records the inode's deletion in its glock's value block, as gfs2
    /// does.
    fn free_step(
        &self,
        owner: Owner,
        freeing: Freeing,
        holder: &Holder,
    ) -> Result<Attempt, IoError> {
        let Inum {
            address,
            formal: deleted,
        } = freeing.inum;
        let change = || {
            stop_point("before-freeing");
            self.change(owner, freeing.goal, |transaction| {
                release(transaction, address)
            })
        };
        if for_one_step(change)? == Progress::More {
            return Ok(Attempt::Begun(freeing));
        }
        holder.set_value(InodeValue { deleted }.encode())?;
        Ok(Attempt::Freed)
    }

    /// Checks whether a block holds an inode that has no links and is not freed yet. If the caller has opened that
    /// inode, no node can free it afterwards. The caller may hold the inode's glock, but no resource group.
    pub fn is_unlinked(&self, owner: Owner, number: u64) -> Result<bool, IoError> {
        Ok(self.block_state(owner, number)? == BlockState::Unlinked)
    }

    /// Returns a block's state in the bitmap.
    pub(in crate::vfs) fn block_state(
        &self,
        owner: Owner,
        number: u64,
    ) -> Result<BlockState, IoError> {
        if number >= self.volume.index().end() {
            self.catch_up(owner)?;
        }
        let index = self.volume.index();
        let at = index.group_of(number);
        let at = at.ok_or(IoError::Filesystem(Error::NotFound))?;
        let _group = self.hold_group(owner, at)?;
        let group = index.groups()[at];
        let offset = (number - group.data_start) as u32;
        let part = Bitmap::new(group, self.volume.geometry()).part_of(offset);
        let bits = self.volume.read(part.block, index.glock(at));
        let bits = bits.map_err(|error| self.log_damage(error))?;
        Ok(part.state(&bits, offset))
    }

    /// Locks a group for reading its bitmap. Fails if it is damaged.
    pub(crate) fn hold_group(&self, owner: Owner, at: usize) -> Result<Holder, IoError> {
        let name = self.volume.index().glock(at);
        let holder = self.lock_glock(owner, name, State::Sh, HolderFlags::empty())?;
        self.check_group(at).map(|()| holder)
    }

    /// Works like [`Self::hold_group`] for a scan of the volume. The glock stays cached only if the node had it cached
    /// before.
    pub(crate) fn visit_group(&self, owner: Owner, at: usize) -> Result<Holder, IoError> {
        let name = self.volume.index().glock(at);
        let is_new = self.glocks.cached(name) == State::Un;
        let holder = self.hold_group(owner, at);
        if is_new {
            self.glocks.free(name);
        }
        holder
    }

    /// Lists the unlinked inodes in the groups with these indices that no live node is trying to free. The list may also
    /// include other unlinked inodes.
    pub(super) fn find_orphans(
        &self,
        owner: Owner,
        groups: Range<usize>,
    ) -> Result<Vec<u64>, IoError> {
        // The search ends with the last group that the node knows.
        if groups.end == self.volume.index().groups().len() {
            self.catch_up(owner)?;
        }
        let mut found = Vec::new();
        // This check needs no glock: a journal replay writes the bitmaps to their place on the device, and so does a
        // node before it stops trying to free an inode.
        for at in self.volume.may_have_unlinked(groups) {
            found.extend(self.unlinked_in(owner, at)?);
        }
        Ok(found)
    }

    fn unlinked_in(&self, owner: Owner, at: usize) -> Result<Vec<u64>, IoError> {
        let mut found = Vec::new();
        let _group = match self.visit_group(owner, at) {
            Err(IoError::Filesystem(Error::Corrupt(_))) => return Ok(found),
            held => held?,
        };
        let index = self.volume.index();
        let group = index.groups()[at];
        let bitmap = Bitmap::new(group, self.volume.geometry());
        for part in (0..bitmap.parts()).map(|index| bitmap.part(index)) {
            let bits = self.volume.read(part.block, index.glock(at));
            let bits = bits.map_err(|error| self.log_damage(error))?;
            let mut rest = part.blocks.clone();
            while let Some(offset) = part.find(&bits, rest.clone(), BlockState::Unlinked) {
                found.push(group.data_start + u64::from(offset));
                rest.start = offset + 1;
            }
        }
        Ok(found)
    }

    /// Releases the glocks of an inode that is being freed, unless this node has it cached: its block may hold a new
    /// file by now.
    pub(in crate::vfs) fn free_glocks(&self, number: u64) {
        if self.cache.cached(number).is_none() {
            self.glocks.free(GlockName::inode(number));
            self.glocks.free(iopen(number));
        }
    }
}

/// Does one bounded step of freeing: first the data, then the extended attributes, then the inode.
fn release(transaction: &mut Transaction<'_>, number: u64) -> Result<Progress, Error> {
    let mut dinode = inode(transaction, number)?;
    let data = match dinode.is_directory() {
        true => directory::release(transaction, &mut dinode)?,
        false => file::release(transaction, &mut dinode)?,
    };
    if data == Progress::More {
        return Ok(Progress::More);
    }
    if dinode.attributes != 0 {
        // A later step frees the inode's own block.
        let _ = attribute::release(transaction, &mut dinode)?;
        return Ok(Progress::More);
    }
    if dinode.blocks != 1 {
        return Err(Corrupt::field(number, "di_blocks", dinode.blocks).into());
    }
    transaction.free_dinode(number)?;
    Ok(Progress::Done)
}
