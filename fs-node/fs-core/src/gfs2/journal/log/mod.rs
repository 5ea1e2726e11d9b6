//! The state machine that writes a node's gfs2 journal. It tracks changed blocks until they are written in place, that
//! is, to their own addresses on the volume.
//!
//! ```text
//! add ──► batch ──begin_flush──► flush ──flushed──► committed ──to_write_back──► writing ──written_back──► in place
//! ```
//!
//! A whole operation goes into the *batch*. The batch becomes a *flush*, which is atomic. Meanwhile the next batch
//! fills, so many operations share one flush. *Committed* blocks are written in place in any order. The next header
//! then moves the *tail*, which frees the part of the journal that holds only written-back blocks.
//!
//! A block has at most one version in each stage, and reads see the newest ([`Log::latest`]). An older version may
//! still be under write-back. The next is then written after it, never concurrently.
//!
//! A written-back block may still have copies in the journal, which a replay would restore. A *revoke* is a journal
//! entry that cancels a block's earlier copies. A glock (cluster lock) goes to another node only when its blocks have
//! no copies left, or their revokes are durable ([`Log::before_release`]). A freed block cannot be reused until the
//! free is durable and no write to it is in flight ([`Log::is_pending`]).
//!
//! The log's owner does the I/O, in the order that [`Flush::write`] shows.

mod batch;
mod by_glock;
mod flush;
pub mod invariants;
mod release;
mod write_back;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::{Head, Journal, layout};
use crate::gfs2::disk::StatfsChange;
use crate::gfs2::{Block, Changes};
use batch::{Batch, Flushing, goes_as_data};
use by_glock::ByGlock;

pub use flush::Flush;
pub use release::Release;
pub use write_back::{Which, WriteBack};

/// Journal blocks reserved for three log headers: one to move the tail, one to mark the journal clean, and one to end a
/// replay.
const RESERVE: u32 = 3;

/// Limits the ordered data (file data that is written in place before the commit) that waits in memory for a flush.
/// The journal's size does not limit it. A single operation may exceed this limit.
const ORDERED_BYTES_MAX: usize = 32 << 20;

/// A journal that a node writes.
#[derive(Clone, Debug)]
pub struct Log {
    journal: Journal,
    /// The sequence number of the next log header.
    sequence: u64,
    /// The node's cluster session, recorded in its headers; 0 if it has none.
    session: u64,
    /// The journal position where the next flush begins.
    head: u32,
    /// Where a replay would start. Blocks from here on are not overwritten until a newer header is durable.
    tail: u32,
    /// This node's statfs changes that are unpublished: not yet added to the volume's shared counts.
    local: StatfsChange,
    /// The unpublished statfs changes with which the journal may be marked clean ([`Self::note_stored`]).
    stored: StatfsChange,
    batch: Batch,
    flushing: Option<Flushing>,
    /// Blocks that are in the journal and not yet written in place.
    committed: ByGlock<Committed>,
    /// Blocks under write-back, each with the number of its flush.
    writing: ByGlock<u64>,
    /// Blocks that were freed during their write-back.
    stale: BTreeSet<u64>,
    /// Blocks that a replay would restore, each with the number of the last flush that has a copy.
    copies: ByGlock<u64>,
    /// The flushes from the tail on that hold copies, by sequence number.
    flushes: BTreeMap<u64, Flushed>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Committed {
    block: Block,
    /// The number of the flush that committed it.
    sequence: u64,
}

/// A durable flush.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Flushed {
    /// The position of its first block in the journal.
    first: u32,
    /// The blocks that it has copies of.
    blocks: Vec<u64>,
    /// How many of these copies still need a write-back.
    left: usize,
}

/// The journal has no room, and the operation was not added. Flush, write back, trim, and try again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Full;

impl core::fmt::Display for Full {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("the journal is full; write its blocks in place first")
    }
}

impl core::error::Error for Full {}

/// How full a journal is, in blocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The whole journal.
    pub length: u32,
    /// From the tail to the head.
    pub used: u32,
    /// The space that the batch would take if flushed now.
    pub batch: u32,
    /// Blocks that are committed and not yet written in place.
    pub committed: usize,
    /// Freed blocks that cannot be reused before the next flush. A caller that finds the volume full flushes first.
    pub pending: usize,
}

impl Log {
    /// Resumes a journal after a clean header. `local` has the unpublished statfs changes from the node's own file
    /// ([`super::numbers`]).
    ///
    /// # Panics
    /// If the header is not clean.
    #[must_use]
    pub fn new(journal: Journal, head: &Head, local: StatfsChange) -> Self {
        assert!(head.is_clean(), "the journal needs a replay first");
        let next = journal.after(head.position, 1);
        Self {
            journal,
            sequence: head.sequence + 1,
            session: 0,
            head: next,
            tail: next,
            local,
            stored: StatfsChange::default(),
            batch: Batch::default(),
            flushing: None,
            committed: ByGlock::default(),
            writing: ByGlock::default(),
            stale: BTreeSet::new(),
            copies: ByGlock::default(),
            flushes: BTreeMap::new(),
        }
    }

    /// Sets the cluster session that the headers record.
    #[must_use]
    pub const fn of_session(mut self, session: u64) -> Self {
        self.session = session;
        self
    }

    /// Adds a whole operation to the batch, and returns the number of the flush that will contain it (compare
    /// [`Self::durable`]).
    ///
    /// # Errors
    /// [`Full`]; nothing was added.
    ///
    /// # Panics
    /// - If the operation does not fit into an empty journal. Callers split large ones
    ///   ([`crate::gfs2::limits::TRANSACTION_BLOCKS_MAX`]).
    /// - If it revokes a block that is neither freed nor written in place, because a replay would lose that block.
    pub fn add(&mut self, changes: Changes) -> Result<u64, Full> {
        let needed = self.length_with(&changes);
        // One header remains in use even after a complete write-back.
        let most = self.journal.length().saturating_sub(RESERVE + 1);
        assert!(
            !self.batch.is_empty() || needed <= most,
            "an operation of {needed} blocks in a journal of {}",
            self.journal.length()
        );
        let ordered = self.batch.ordered.len() + changes.ordered.len();
        let ordered = ordered * self.journal.geometry().block_bytes();
        if needed > self.room() || (ordered > ORDERED_BYTES_MAX && !self.batch.is_empty()) {
            return Err(Full);
        }
        self.local += changes.statfs;
        let mut freed = changes.freed.into_iter().peekable();
        while let Some(first) = freed.next() {
            let mut run = first..first + 1;
            while freed.next_if_eq(&run.end).is_some() {
                run.end += 1;
            }
            self.stale.extend(self.writing.within(run.clone()));
            self.batch.free(run);
        }
        for number in changes.revoked {
            let is_free = self.batch.freed.contains(number);
            assert!(is_free || self.is_in_place(number), "block {number}");
            self.revoke(number);
        }
        for (number, changed) in changes.blocks {
            self.batch.put(number, changed);
        }
        self.batch.ordered.extend(changes.ordered);
        Ok(self.sequence)
    }

    /// Adds a revoke to the batch, if the journal has or is getting a copy of the block.
    fn revoke(&mut self, number: u64) {
        let is_flushing = self.flushing.as_ref();
        let is_flushing = is_flushing.is_some_and(|flushing| flushing.batch.has(number));
        if is_flushing || self.copies.get(number).is_some() {
            self.batch.revoked.insert(number);
        }
    }

    /// Checks that the log has no version of the block that is newer than the volume's.
    fn is_in_place(&self, number: u64) -> bool {
        let flushing = self.flushing.as_ref();
        let is_flushing = flushing.is_some_and(|flushing| flushing.batch.has(number));
        !is_flushing && !self.batch.has(number) && self.committed.get(number).is_none()
    }

    /// Returns the journal blocks that the batch would need with `changes`, including descriptors and the header.
    fn length_with(&self, changes: &Changes) -> u32 {
        let (mut metadata, mut data) = self.batch.counts();
        let new = changes.blocks.iter();
        for (_, changed) in new.filter(|&(&number, _)| !self.batch.has(number)) {
            match goes_as_data(changed) {
                true => data += 1,
                false => metadata += 1,
            }
        }
        let revokes = self.batch.revoked.len() + changes.revoked.len();
        let length = layout::length(self.journal.geometry(), metadata, data, revokes);
        u32::try_from(length).unwrap_or(u32::MAX).saturating_add(1)
    }

    /// Returns the blocks available to flushes until the tail moves.
    fn room(&self) -> u32 {
        (self.journal.length() - self.journal.distance(self.tail, self.head))
            .saturating_sub(RESERVE)
    }

    /// Returns a block's newest contents if the volume may not have them yet. A block cache must check here before it
    /// reads the volume.
    #[must_use]
    pub fn latest(&self, number: u64) -> Option<Block> {
        let flushing = self.flushing.as_ref();
        let flushing = || flushing.and_then(|flushing| flushing.batch.latest(number));
        let committed = || self.committed.get(number).map(|committed| &committed.block);
        let latest = self
            .batch
            .latest(number)
            .or_else(flushing)
            .or_else(committed);
        latest.map(Block::clone)
    }

    /// Checks whether a freed block must not be reused yet, because a crash would leave it with two owners or an old
    /// write to it is in flight.
    #[must_use]
    pub fn is_pending(&self, number: u64) -> bool {
        self.is_freed(number) || self.stale.contains(&number)
    }

    /// Queues newer data for a block that has a pending ordered write ([`Changes::ordered`]). Returns false if it has
    /// none; the caller then writes the block itself.
    pub fn rewrite(&mut self, number: u64, data: &Block) -> bool {
        let flushing = self.flushing.as_ref();
        let is_flushing = flushing.is_some_and(|one| one.batch.ordered.contains_key(&number));
        let has = is_flushing || self.batch.ordered.contains_key(&number);
        if has {
            self.batch.ordered.insert(number, Block::clone(data));
        }
        has
    }

    /// Returns this node's unpublished statfs changes ([`super::publish_own`]).
    #[must_use]
    pub const fn local(&self) -> StatfsChange {
        self.local
    }

    /// Returns the number of the flush that covers everything added so far.
    #[must_use]
    pub fn newest(&self) -> u64 {
        self.sequence - u64::from(self.batch.is_empty())
    }

    /// Returns the number of the last durable flush.
    #[must_use]
    pub fn durable(&self) -> u64 {
        self.sequence - 1 - u64::from(self.flushing.is_some())
    }

    /// Records that the node has written these unpublished statfs changes into its own statfs file, so that a clean
    /// header does not lose them. They stay in the log headers too, because a replay overwrites that file from there.
    pub const fn note_stored(&mut self, stored: StatfsChange) {
        self.stored = stored;
    }

    /// Checks whether the journal can be marked clean: all blocks are written in place, and the statfs changes are
    /// published, or stored in the node's own statfs file.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.batch.is_empty()
            && self.flushing.is_none()
            && self.committed.is_empty()
            && self.writing.is_empty()
            && self.local == self.stored
    }

    #[must_use]
    pub fn usage(&self) -> Usage {
        let length = match self.batch.is_empty() {
            true => 0,
            false => self.length_with(&Changes::default()),
        };
        Usage {
            length: self.journal.length(),
            used: self.journal.distance(self.tail, self.head),
            batch: length,
            committed: self.committed.len(),
            pending: self.batch.freed.len(),
        }
    }

    #[must_use]
    pub const fn journal(&self) -> &Journal {
        &self.journal
    }
}
