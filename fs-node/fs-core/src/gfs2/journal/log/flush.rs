//! Flushes (commits) a gfs2 journal: turns the batch of pending operations into journal writes, and records when they
//! are durable. A flush holds copies of the changed blocks, revokes (blocks whose older copies must not be replayed),
//! and a header. The header records the tail: the position in the circular journal at which a replay starts.

use alloc::vec::Vec;
use core::mem;

use super::{Committed, Flushed, Flushing, Log};
use crate::gfs2::Block;
use crate::gfs2::disk::{LogFlags, Time};
use crate::gfs2::journal::{Head, Store, layout};

/// The writes of one flush. Write the data and the journal blocks in any order. Once they are durable, write the
/// header, and once that is durable, call [`Log::flushed`]. The whole device is flushed, which also covers data that a
/// caller wrote to new blocks before it added the operation that allocated them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct Flush {
    /// File data that bypasses the journal but must be durable before the header, each block with its volume address.
    pub ordered: Vec<(u64, Block)>,
    /// Journal blocks with their volume addresses. These are consecutive, unless the journal's file is fragmented or
    /// the journal wraps around.
    pub blocks: Vec<(u64, Block)>,
    /// The log header, with its volume address.
    pub header: (u64, Block),
    sequence: u64,
}

impl Flush {
    /// Writes the flush in the required order.
    ///
    /// # Errors
    /// If the store fails, it is unknown which writes are durable. The node then stops, and its journal is replayed.
    pub fn write<S: Store>(&self, store: &S) -> Result<(), S::Error> {
        for (number, block) in self.ordered.iter().chain(&self.blocks) {
            store.write(*number, Block::clone(block))?;
        }
        if !self.ordered.is_empty() || !self.blocks.is_empty() {
            store.flush()?;
        }
        let (number, block) = &self.header;
        store.write(*number, Block::clone(block))?;
        store.flush()
    }
}

impl Log {
    /// Turns the batch into a flush, or returns `None` if it is empty. `flags` record the cause.
    ///
    /// # Panics
    /// If another flush is under way.
    pub fn begin_flush(&mut self, now: Time, flags: LogFlags) -> Option<Flush> {
        assert!(self.flushing.is_none(), "another flush is under way");
        (!self.batch.is_empty()).then(|| self.begin(now, flags))
    }

    /// Starts a flush that moves the tail past written-back flushes, or returns `None` if that would free no space. It
    /// consists of a header and the batch, if any.
    ///
    /// # Panics
    /// If another flush is under way.
    pub fn begin_trim(&mut self, now: Time, flags: LogFlags) -> Option<Flush> {
        assert!(self.flushing.is_none(), "another flush is under way");
        let (_, tail) = self.oldest().unwrap_or((self.sequence, self.head));
        // The header itself takes a block.
        let frees_space = self.journal.distance(self.tail, tail) > 1;
        frees_space.then(|| self.begin(now, flags))
    }

    /// Starts a flush whose header marks the journal as owned by this session and not clean.
    ///
    /// # Panics
    /// If another flush is under way.
    pub fn begin_claim(&mut self, now: Time, flags: LogFlags) -> Flush {
        assert!(self.flushing.is_none(), "another flush is under way");
        self.begin(now, flags)
    }

    /// Starts the final flush: a header that marks the journal as clean.
    ///
    /// # Panics
    /// Unless [`Self::is_clean`].
    pub fn begin_end(&mut self, now: Time, flags: LogFlags) -> Flush {
        assert!(self.is_clean(), "the journal is not clean");
        self.begin(now, flags | LogFlags::UNMOUNT)
    }

    /// Returns the sequence number and start of the oldest flush that still has blocks to write back.
    fn oldest(&self) -> Option<(u64, u32)> {
        let mut flushes = self.flushes.iter();
        let oldest = flushes.find(|(_, flushed)| flushed.left > 0);
        oldest.map(|(&sequence, flushed)| (sequence, flushed.first))
    }

    fn begin(&mut self, now: Time, flags: LogFlags) -> Flush {
        let batch = mem::take(&mut self.batch);
        // A committed block needs no write-back if this batch replaces or frees it. Its copy stays in the journal until
        // this flush is durable, since the tail moves only then.
        let changed = batch.blocks.iter().map(|(number, ..)| number);
        let freed = Vec::from_iter(
            batch
                .freed
                .iter()
                .flat_map(|run| self.committed.within(run)),
        );
        for number in changed.chain(freed) {
            self.drop_committed(number);
        }
        let first = self.head;
        let (oldest, mut tail) = self.oldest().unwrap_or((self.sequence, first));
        // A block needs no revoke if this flush moves the tail past all its copies.
        let revokes = batch.revoked.iter().copied();
        let revokes = revokes.filter(|&number| match self.copies.get(number) {
            Some(&sequence) => sequence >= oldest,
            None => false,
        });
        let revokes: Vec<u64> = revokes.collect();
        let blocks = layout::lay_out(
            self.journal.geometry(),
            &batch.copies(true),
            &batch.copies(false),
            &revokes,
        );
        let position = self.journal.after(first, blocks.len() as u32);
        if oldest == self.sequence && batch.blocks.is_empty() {
            tail = position;
        }
        let head = Head {
            sequence: self.sequence,
            session: self.session,
            position,
            tail,
            flags,
            written: now,
            local: Some(self.local),
        };
        let places = (0..).map(|nth| self.journal.address(self.journal.after(first, nth)));
        let flush = Flush {
            ordered: batch.ordered.clone().into_iter().collect(),
            blocks: places.zip(blocks).collect(),
            header: head.block(&self.journal),
            sequence: self.sequence,
        };
        self.sequence += 1;
        self.head = self.journal.after(position, 1);
        self.flushing = Some(Flushing {
            batch,
            first,
            tail,
            oldest,
        });
        flush
    }

    /// Records that the flush and its header are durable.
    ///
    /// # Panics
    /// If it is not the flush under way.
    pub fn flushed(&mut self, flush: Flush) {
        let flushing = self.flushing.take();
        let flushing = flushing.filter(|_| flush.sequence + 1 == self.sequence);
        let Flushing {
            batch,
            first,
            tail,
            oldest,
        } = flushing.expect("the flush under way");
        for number in &batch.revoked {
            self.copies.remove(*number);
        }
        let mut blocks = Vec::with_capacity(batch.blocks.len());
        for (number, (under, changed)) in batch.blocks {
            let committed = Committed {
                block: changed.block,
                sequence: flush.sequence,
            };
            self.committed.insert(number, under, committed);
            self.copies.insert(number, under, flush.sequence);
            blocks.push(number);
        }
        if !blocks.is_empty() {
            let left = blocks.len();
            let flushed = Flushed {
                first,
                blocks,
                left,
            };
            self.flushes.insert(flush.sequence, flushed);
        }
        self.tail = tail;
        let still_needed = self.flushes.split_off(&oldest);
        for (sequence, flushed) in mem::replace(&mut self.flushes, still_needed) {
            for number in flushed.blocks {
                if self.copies.get(number) == Some(&sequence) {
                    self.copies.remove(number);
                }
            }
        }
    }
}
