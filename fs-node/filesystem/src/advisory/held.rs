//! The fcntl(2) byte-range locks of one owner in one file, and how they change.
//!
//! The lock manager has no range locks. So a file's bytes are divided into a tree of ranges, the *blocks*, each with an
//! ordinary lock. A *cover* is the set of block locks that an owner's ranges need. Under a *delegation*, this node has
//! a lock on the whole file, and grants ranges without asking the lock manager.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use dlm_locks::{Mode, Owner};
use fs_core::ranges::{Access, Block, LockKind, Ranges, cover};

use super::IfHeld;
use super::blocks::Blocks;
use super::caller::Caller;
use super::delegations::Family;
use super::member::Member;
use super::ranges::{Asker, RangeLocks, Want, is_shared};
use crate::cache::CachedInode;
use crate::error::IoError;

/// An owner's locks in a file. Dropping it unlocks all of them.
#[derive(Default)]
pub struct HeldRanges {
    ranges: Ranges,
    blocks: Blocks,
    /// The owner's entry in a delegation (`member.rs`), which keeps the owner's guards meanwhile.
    member: Option<Member>,
    /// Keeps the file open, so that it is not freed while it has locks. `None` under a FUSE mount, which keeps it open.
    _inode: Option<Arc<CachedInode>>,
}

/// A planned change of an owner's ranges. It is valid until they change.
pub struct Change {
    ranges: Ranges,
    cover: BTreeMap<Block, Access>,
    /// The block locks that the owner must acquire or strengthen for the new cover.
    missing: Vec<Want>,
    /// The maximum number of block locks that the owner holds during the change.
    pub blocks: usize,
    /// Whether the change only unlocks or downgrades. If so, only the locks that another owner holds briefly during its
    /// own attempt can block it.
    gives_up: bool,
}

impl RangeLocks {
    /// Locks a range, or unlocks it if `kind` is `None`. Blocks the calling thread, which must not be the runtime's.
    pub(crate) fn change(
        self: &Arc<Self>,
        held: &mut HeldRanges,
        inode: u64,
        owner: Owner,
        range: Range<u64>,
        kind: Option<LockKind>,
        if_held: IfHeld,
    ) -> Result<(), IoError> {
        let change = held.plan(range, kind)?;
        self.runtime
            .block_on(held.apply(self, inode, self.task(owner), change, if_held))
    }
}

impl HeldRanges {
    pub(crate) fn new(inode: Arc<CachedInode>) -> Self {
        Self {
            _inode: Some(inode),
            ..Self::default()
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    pub const fn ranges(&self) -> &Ranges {
        &self.ranges
    }

    pub fn blocks(&self) -> usize {
        self.blocks.guards.len().max(self.blocks.cover.len())
    }

    /// Plans to lock a range, or to unlock it if `kind` is `None`.
    pub fn plan(&self, range: Range<u64>, kind: Option<LockKind>) -> Result<Change, IoError> {
        let overlap = |own: Range<u64>| {
            own.end
                .min(range.end)
                .saturating_sub(own.start.max(range.start))
        };
        let strong_enough = self.ranges.iter().filter(|&(_, own)| Some(own) >= kind);
        let bytes_held: u64 = strong_enough.map(|(own, _)| overlap(own)).sum();
        let gives_up = kind.is_none() || bytes_held == range.end - range.start;
        let mut ranges = self.ranges.clone();
        ranges.set(range, kind);
        let cover = cover(&ranges).map_err(|_| IoError::TooManyLocks)?;
        let missing = cover
            .iter()
            .filter_map(|(&block, &access)| {
                let had = self.blocks.cover.get(&block).copied();
                let both = had.map_or(access, |had| had.and(access));
                (had != Some(both)).then_some((block, both))
            })
            .collect();
        let new = cover
            .keys()
            .filter(|block| !self.blocks.cover.contains_key(block));
        Ok(Change {
            blocks: self.blocks() + new.count(),
            ranges,
            cover,
            missing,
            gives_up,
        })
    }

    /// Makes a change. Uses a delegation if there is one that covers it. Otherwise acquires the missing block locks,
    /// then releases the needless ones. An error changes nothing, unless the session and all its locks are lost.
    pub async fn apply(
        &mut self,
        locks: &Arc<RangeLocks>,
        inode: u64,
        caller: Caller<'_>,
        change: Change,
        if_held: IfHeld,
    ) -> Result<(), IoError> {
        // An unlock or a downgrade must fail with neither EINTR nor EAGAIN.
        let file = (inode, Family::Fcntl);
        let asker = &locks.asker(file, caller, !change.gives_up).await?;
        let only_reads = [&self.blocks.cover, &change.cover]
            .iter()
            .all(|cover| cover.values().copied().all(is_shared));
        let kind = match only_reads {
            true => LockKind::Shared,
            false => LockKind::Exclusive,
        };
        if self.member.is_none() && !change.missing.is_empty() {
            self.member = Member::join(locks, file, caller, &mut self.blocks, kind).await;
        }
        if let Some(member) = &self.member
            && member.change(asker, &change.cover, kind).await?
        {
            (self.ranges, self.blocks.cover) = (change.ranges, change.cover);
            return Ok(());
        }
        self.leave_delegation(asker).await?;
        let if_held = if change.gives_up {
            IfHeld::Wait
        } else {
            if_held
        };
        if let Err(error) = self.blocks.take(asker, &change.missing, if_held).await {
            // `trim` fails only if the session has ended, and there is already an error to return.
            let _ = self.blocks.trim(asker).await;
            return Err(error);
        }
        (self.ranges, self.blocks.cover) = (change.ranges, change.cover);
        Ok(self.blocks.trim(asker).await?)
    }

    async fn leave_delegation(&mut self, asker: &Asker<'_>) -> Result<(), IoError> {
        if let Some(member) = &self.member {
            self.blocks.guards = member.leave(asker).await?;
            self.member = None;
        }
        Ok(())
    }

    /// Tries a change, undoes it, and returns whether it was granted. Holds the file's serialization lock meanwhile, so
    /// that the attempt does not make other owners' requests fail.
    pub async fn probe(
        &mut self,
        locks: &Arc<RangeLocks>,
        inode: u64,
        caller: Caller<'_>,
        change: &Change,
    ) -> Result<bool, IoError> {
        if let Some(member) = &self.member
            && member.is_alone().await
        {
            return Ok(true);
        }
        let asker = &locks.asker((inode, Family::Fcntl), caller, true).await?;
        self.leave_delegation(asker).await?;
        let _serialization = match asker.serialize(Mode::Ex, IfHeld::Fail).await {
            Err(IoError::WouldBlock) => return Ok(false),
            serialization => serialization?,
        };
        let refused = self.blocks.try_finally(asker, &change.missing).await;
        self.blocks.trim(asker).await?;
        Ok(refused?.is_none())
    }
}
