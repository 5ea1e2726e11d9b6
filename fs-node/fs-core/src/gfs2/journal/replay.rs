//! Replays a dead node's gfs2 journal: `replay` works out which blocks to restore, and `recover` writes them.
//!
//! The journal is a sequence of flushes (commits). Each has descriptors that list blocks, copies of those blocks,
//! revokes that cancel earlier copies, and a final log header. The newest header is the head, and names the tail, where
//! the replay starts.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use glock_core::GlockName;

use super::{Head, Journal, Store};
use crate::gfs2::disk::fields::u64_at;
use crate::gfs2::disk::{
    BlockHeader, BlockKind, Descriptor, DescriptorKind, Dinode, LogFlags, LogHeader, MAGIC,
    SUPERBLOCK_OFFSET, StatfsChange, Time,
};
use crate::gfs2::{Block, Blocks, Corrupt, Error, Flaw};

/// How many blocks a recovery keeps in memory before it writes them.
const BATCH_BLOCKS: usize = 2048;

/// How many blocks the scan reads ahead after a short flush, because many more short flushes may follow.
const AHEAD_BLOCKS: u32 = 64;

/// The plan for a replay: the journal position of each block's newest unrevoked copy. The copies themselves are read
/// only on demand.
#[derive(Clone, Debug)]
pub struct Replay {
    journal: Journal,
    copies: BTreeMap<u64, Copied>,
    local: Option<StatfsChange>,
    /// The journal's newest log header.
    pub head: Head,
    /// The number of flushes from the tail to the head.
    pub flushes: u32,
    /// The number of block copies in those flushes.
    pub found: u32,
    /// How many of those copies a later revoke cancels.
    pub revoked: u32,
}

/// The newest copy of a block.
#[derive(Clone, Copy, Debug)]
struct Copied {
    position: u32,
    kind: DescriptorKind,
    /// The block starts with gfs2's magic number, which is zeroed in the copy.
    is_escaped: bool,
    /// The number of copies of the block since it was last revoked.
    count: u32,
}

/// Scans a journal from its tail to `head`, and plans the replay. `length` is the volume's size in blocks. This writes
/// nothing, and reads only log headers, descriptors and revokes, not the copies.
///
/// A replay restores the last copy of each block, unless a revoke follows that copy. A clean journal gives an empty
/// plan.
///
/// # Errors
/// [`Error::Corrupt`] if the journal is malformed, or if a copy's target is at or before the superblock, beyond the
/// volume, or in this journal; [`Error::Io`].
pub fn replay(
    blocks: &dyn Blocks,
    journal: &Journal,
    head: &Head,
    length: u64,
) -> Result<Replay, Error> {
    let mut replay = Replay {
        journal: journal.clone(),
        copies: BTreeMap::new(),
        local: head.local.filter(|_| !head.is_clean()),
        head: *head,
        flushes: 0,
        found: 0,
        revoked: 0,
    };
    if head.is_clean() {
        return Ok(replay);
    }
    let (mut position, mut announced) = (head.tail, 0);
    while position != head.position {
        let block = journal.read(blocks, position)?;
        let number = journal.address(position);
        let step = match BlockHeader::decode(&block).map(|header| header.kind) {
            Some(kind) if kind == BlockKind::LogHeader as u32 => {
                let header = LogHeader::decode(&block);
                if header.is_none_or(|header| header.position != position) {
                    return Err(Corrupt::new(number, Flaw::Checksum).into());
                }
                replay.flushes += 1;
                1
            }
            _ => {
                BlockHeader::expect(&block, number, BlockKind::LogDescriptor)?;
                let descriptor = Descriptor::decode(&block)
                    .ok_or_else(|| Corrupt::field(number, "ld_type", u64_at(&block, 24) >> 32))?;
                // The scan must advance by at least one block and must not pass the head, or it might never end.
                if !(1..=journal.distance(position, head.position)).contains(&descriptor.length) {
                    let length = descriptor.length.into();
                    return Err(Corrupt::field(number, "ld_length", length).into());
                }
                match descriptor.kind {
                    DescriptorKind::Revoke => replay.revoke(blocks, position, descriptor)?,
                    _ => replay.add_copies(&block, position, descriptor, length)?,
                }
                descriptor.length
            }
        };
        position = journal.after(position, step);
        announced = u32::saturating_sub(announced, step);
        if announced == 0 && step < AHEAD_BLOCKS {
            announced = AHEAD_BLOCKS.min(journal.distance(position, head.position));
            journal.read_ahead(blocks, position, announced);
        }
    }
    // The loop stopped before the newest header, so count its flush here.
    replay.flushes += u32::from(head.tail != head.position);
    Ok(replay)
}

/// Writes a replay's blocks in place, and marks the journal clean. `flags` record who recovered it.
///
/// Recovery can be repeated after any interruption, including a crash, because it writes the clean log header only
/// after all other blocks are durable.
///
/// Afterwards the dead node's changes to the statfs counts are in its own statfs file. The journal's next owner
/// continues from them, or [`super::publish`] adds them to the volume's counts. That is a separate operation because it
/// needs the lock of the shared statfs file. If the dead node held that lock, no node gets it until recovery is done.
///
/// # Errors
/// If the store fails, or a block cannot be read or is damaged. The journal then stays dirty, unless only the write or
/// flush of the final header failed: that header may have reached the disk.
pub fn recover<S: Store>(
    store: &S,
    replay: &Replay,
    now: Time,
    flags: LogFlags,
) -> Result<Head, S::Error> {
    // The node may have died before it flushed its last header. Flush the header now, or a power failure could lose it
    // but keep some of the replayed blocks.
    store.flush()?;
    // In this order, the copies are read in one pass over the journal.
    let mut numbers = Vec::from_iter(replay.blocks());
    numbers.sort_by_cached_key(|number| replay.copies.get(number).map(|it| it.position));
    for numbers in numbers.chunks(BATCH_BLOCKS) {
        let copies = numbers
            .iter()
            .filter_map(|number| replay.copies.get(number));
        replay.journal.announce(store, copies.map(|it| it.position));
        let mut batch = Vec::new();
        for &number in numbers {
            let block = replay
                .read(store, number)
                .map_err(|error| store.error(error))?;
            batch.extend(block.map(|block| (number, block)));
        }
        batch.sort_by_key(|(number, _)| *number);
        store.write_batch(&batch)?;
    }
    store.flush()?;
    let head = replay.end(now, flags);
    let (address, block) = head.block(replay.journal());
    store.write(address, block)?;
    store.flush()?;
    Ok(head)
}

impl Replay {
    /// Builds the clean log header that ends a replay. Write it only after all replayed blocks are durable in place.
    #[must_use]
    pub fn end(&self, now: Time, flags: LogFlags) -> Head {
        Head {
            session: 0,
            sequence: self.head.sequence + 1,
            position: self.journal().after(self.head.position, 1),
            tail: 0,
            flags: flags | LogFlags::UNMOUNT | LogFlags::RECOVERY,
            written: now,
            local: None,
        }
    }

    /// Records the copies that follow a descriptor.
    fn add_copies(
        &mut self,
        block: &[u8],
        position: u32,
        descriptor: Descriptor,
        length: u64,
    ) -> Result<(), Error> {
        let number = self.journal.address(position);
        let is_data = descriptor.kind == DescriptorKind::Data;
        let entry = if is_data { 16 } else { 8 };
        let room = (block.len() - Descriptor::BYTES) / entry;
        if descriptor.count >= descriptor.length || descriptor.count as usize > room {
            return Err(Corrupt::field(number, "ld_data1", descriptor.count.into()).into());
        }
        let superblock = SUPERBLOCK_OFFSET >> self.journal.geometry().block_shift();
        for nth in 0..descriptor.count {
            let at = Descriptor::BYTES + nth as usize * entry;
            let target = u64_at(block, at);
            if target <= superblock || target >= length || self.journal.has(target) {
                return Err(Corrupt::pointer(number, target).into());
            }
            let before = self.copies.get(&target).map_or(0, |copied| copied.count);
            let copied = Copied {
                position: self.journal.after(position, 1 + nth),
                kind: descriptor.kind,
                is_escaped: is_data && u64_at(block, at + 8) != 0,
                count: before + 1,
            };
            self.copies.insert(target, copied);
            self.found += 1;
        }
        Ok(())
    }

    /// Drops the copies of the blocks that a revoke descriptor lists. The list may extend into continuation blocks,
    /// each of which starts with a metadata header.
    fn revoke(
        &mut self,
        blocks: &dyn Blocks,
        position: u32,
        descriptor: Descriptor,
    ) -> Result<(), Error> {
        let mut left = descriptor.count;
        for nth in 0..descriptor.length {
            let position = self.journal.after(position, nth);
            let block = self.journal.read(blocks, position)?;
            let start = if nth == 0 {
                Descriptor::BYTES
            } else {
                let number = self.journal.address(position);
                BlockHeader::expect(&block, number, BlockKind::LogContinued)?;
                BlockHeader::BYTES
            };
            for at in (start..=block.len() - 8).step_by(8).take(left as usize) {
                if let Some(copied) = self.copies.remove(&u64_at(&block, at)) {
                    self.revoked += copied.count;
                }
                left -= 1;
            }
            if left == 0 {
                return Ok(());
            }
        }
        let number = self.journal.address(position);
        Err(Corrupt::field(number, "ld_data1", descriptor.count.into()).into())
    }

    #[must_use]
    pub const fn journal(&self) -> &Journal {
        &self.journal
    }

    /// Lists the blocks to restore: those with a copy, in ascending order. The node's statfs file comes last if it has
    /// no copy but takes the counts of the newest log header.
    pub fn blocks(&self) -> impl Iterator<Item = u64> + '_ {
        let own = self.local.map(|_| self.journal.files.statfs);
        let own = own.filter(|own| !self.copies.contains_key(own));
        self.copies.keys().copied().chain(own)
    }

    /// Returns the contents that block `number` must have after the replay, or `None` if the replay leaves it alone.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if a copy of metadata has no metadata header, or the node's statfs file is invalid;
    /// [`Error::Io`].
    pub fn read(&self, blocks: &dyn Blocks, number: u64) -> Result<Option<Block>, Error> {
        let copied = match self.copies.get(&number) {
            Some(copied) => Some(self.copy(blocks, *copied)?),
            None => None,
        };
        let Some(local) = self.local.filter(|_| number == self.journal.files.statfs) else {
            return Ok(copied);
        };
        // The node's statfs file has its unpublished changes as of the file's last write. The counts in the log header
        // are newer.
        let mut block = match copied {
            Some(block) => block,
            None => blocks.read(number, GlockName::inode(number))?,
        };
        let own = Dinode::decode(&block, number)?;
        if !own.is_stuffed() || own.size < StatfsChange::BYTES as u64 {
            return Err(Corrupt::field(number, "di_size", own.size).into());
        }
        local.encode(Arc::make_mut(&mut block), Dinode::BYTES);
        Ok(Some(block))
    }

    fn copy(&self, blocks: &dyn Blocks, copied: Copied) -> Result<Block, Error> {
        let mut block = self.journal.read(blocks, copied.position)?;
        if copied.is_escaped {
            Arc::make_mut(&mut block)[..4].copy_from_slice(&MAGIC.to_be_bytes());
        }
        if copied.kind == DescriptorKind::Metadata && BlockHeader::decode(&block).is_none() {
            let (block, flaw) = (self.journal.address(copied.position), Flaw::NoMetadata);
            return Err(Corrupt { block, flaw }.into());
        }
        Ok(block)
    }
}
