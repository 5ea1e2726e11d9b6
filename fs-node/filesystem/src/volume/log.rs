//! Performs the I/O for the journal's state machine, [`fs_core::gfs2::journal::Log`]. The state machine decides what to
//! write and in which order, and tracks the effects.
//!
//! A change reaches the volume in two stages. A *flush* commits the current *batch* of operations to the journal.
//! Later, a *write-back* (a checkpoint, in ext4's terms) writes the committed blocks *in place*, which means to their
//! own addresses on the volume.
//!
//! Only one flush runs at a time. All threads that need a flush in the meantime share the next flush, as in a
//! database's group commit.
//!
//! Before a glock goes to another node, its blocks are flushed and written back, and the journal's copies of them are
//! *revoked*, which tells a replay to skip them. Otherwise a later replay could overwrite the other node's changes.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use dlm_locks::GlockName;
use fs_core::gfs2::disk::{LogFlags, StatfsChange};
use fs_core::gfs2::journal;
use fs_core::gfs2::journal::log::{Flush, Release, Which, WriteBack};
use fs_core::gfs2::{Block, Blocks, Changes, Error};

use super::log_state::{Counters, Log, State};
use super::{Volume, now};
use crate::budget::BUDGET;
use crate::store::write_blocks;

/// A glock's release writes back all committed blocks if there are at most this many: 16 MiB at the largest block size.
const WRITE_ALL_MAX: usize = 4096;

/// How many blocks of its journal a node uses, regardless of the journal's size: 128 MiB at the largest block size. If
/// the node dies, every node that needs its locks waits until a survivor has read these blocks and written them in
/// place.
const LIVE_BLOCKS_MAX: u32 = 1 << 15;

/// Event counts since the volume was mounted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogCounters {
    pub(crate) flushes: u64,
    /// Blocks written into the journal.
    pub(crate) blocks: u64,
    /// Blocks written in place.
    pub(crate) written_back: u64,
}

impl std::fmt::Debug for Log {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Log")
            .field("counters", &self.counters)
            .finish()
    }
}

impl State {
    /// Adds a whole operation to the state machine and the block cache. Returns false if the journal is full, or
    /// has used up its share of memory.
    fn take(&mut self, volume: &Volume, changes: &Changes) -> bool {
        let usage = self.machine.usage();
        let has_memory = usage.batch as usize + usage.committed < BUDGET.journaled_blocks();
        let is_short = usage.used + usage.batch < LIVE_BLOCKS_MAX;
        let taken = has_memory && is_short && self.machine.add(changes.clone()).is_ok();
        if taken {
            self.operations += 1;
            for (&number, changed) in &changes.blocks {
                let block = Block::clone(&changed.block);
                volume.blocks.put(changed.under, number, block);
            }
        }
        taken
    }
}

impl Log {
    /// Wraps a state machine that starts after a clean journal head.
    pub(crate) fn new(machine: journal::Log) -> Self {
        Self {
            state: Mutex::new(State {
                machine,
                ordered: BTreeSet::new(),
                created: BTreeSet::new(),
                operations: 0,
            }),
            flushing: Mutex::default(),
            data: OnceLock::new(),
            counters: Counters::default(),
        }
    }

    /// Sets the callback that writes back a file's data.
    pub(crate) fn set_data(&self, write: impl Fn(u64) -> io::Result<()> + Send + Sync + 'static) {
        let first = self.data.set(Box::new(write));
        assert!(first.is_ok(), "a volume has one page cache");
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Poisoning is harmless: a broken invariant ends the node before any thread sees a half-finished step.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a whole operation. `data_of` is the inode that got new data blocks. `then` runs atomically with the
    /// addition and dirties their pages, which must happen before the commit.
    ///
    /// Fails if the volume is withdrawn or a write fails, such as while emptying a full journal.
    pub(crate) fn add(
        &self,
        volume: &Volume,
        mut changes: Changes,
        data_of: Option<u64>,
        then: impl FnOnce(),
    ) -> io::Result<()> {
        let is_counted = changes.statfs != StatfsChange::default()
            && !changes.blocks.contains_key(&volume.system().statfs);
        let _counted = is_counted.then(|| volume.barriers.counts.enter());
        let _inside = volume.barriers.changes.enter();
        volume.alive()?;
        let bytes = volume.geometry().block_bytes();
        // Write these now: later, the page cache may have newer data for the same blocks.
        let ordered = std::mem::take(&mut changes.ordered);
        let ordered = ordered.iter().map(|(&number, block)| (number, block));
        write_blocks(volume.store(), bytes, ordered)?;
        loop {
            let mappings = volume.change_mappings();
            let mut state = self.state();
            if state.take(volume, &changes) {
                state.ordered.extend(data_of);
                // Dirty the pages last, because a concurrent write-back must be able to find their blocks.
                then();
                return Ok(());
            }
            drop((state, mappings));
            self.make_room(volume)?;
        }
    }

    /// Computes changes from the current state and adds them atomically: `make` sees every other operation entirely or
    /// not at all. The changes must have no ordered data.
    ///
    /// # Errors
    /// As [`Self::add`], or the error of `make`.
    pub(super) fn add_following(
        &self,
        volume: &Volume,
        mut make: impl FnMut() -> Result<Changes, Error>,
    ) -> io::Result<()> {
        let _inside = volume.barriers.changes.enter();
        volume.alive()?;
        loop {
            let mappings = volume.change_mappings();
            let changes = make().map_err(io::Error::other)?;
            if changes.is_empty() || self.state().take(volume, &changes) {
                return Ok(());
            }
            drop(mappings);
            self.make_room(volume)?;
        }
    }

    /// Empties the journal by writing all blocks in place.
    fn make_room(&self, volume: &Volume) -> io::Result<()> {
        self.flush(volume, LogFlags::NORMAL)?;
        self.write_back(volume, Which::All)?;
        self.trim(volume)
    }

    /// Writes a header that drops the journal's copies of blocks already written in place.
    fn trim(&self, volume: &Volume) -> io::Result<()> {
        let _flushing = self.lock_flushing();
        // This also commits any operations added meanwhile.
        self.write_batch(volume, |machine| {
            machine.begin_trim(now(), LogFlags::NORMAL)
        })
    }

    /// Returns a block's newest version, if that is not yet written in place.
    pub(super) fn latest(&self, number: u64) -> Option<Block> {
        self.state().machine.latest(number)
    }

    /// Returns whether an uncommitted operation freed the block.
    pub(crate) fn is_pending(&self, number: u64) -> bool {
        self.state().machine.is_pending(number)
    }

    /// Counts the operations that were added.
    pub(super) fn operations(&self) -> u64 {
        self.state().operations
    }

    /// Returns the journal's length in blocks.
    pub(crate) fn length(&self) -> u32 {
        self.state().machine.journal().length()
    }

    /// Returns this node's unpublished statfs changes.
    pub(crate) fn local(&self) -> StatfsChange {
        self.state().machine.local()
    }

    /// Returns whether the glock covers uncommitted changes.
    pub fn has_uncommitted(&self, name: GlockName) -> bool {
        self.state().machine.has_uncommitted(name)
    }

    /// Returns whether there are uncommitted operations, whose freed blocks cannot be reused until the next flush.
    pub fn has_pending(&self) -> bool {
        let state = self.state();
        state.machine.newest() > state.machine.durable()
    }

    /// Serializes journal writes and in-place writes, so that an older version of a block never overwrites a newer one.
    fn lock_flushing(&self) -> MutexGuard<'_, ()> {
        self.flushing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes all operations added so far durable. A failure withdraws the volume, because the journal's state is then
    /// unknown.
    pub(crate) fn flush(&self, volume: &Volume, flags: LogFlags) -> io::Result<()> {
        let wanted = self.state().machine.newest();
        let _flushing = self.lock_flushing();
        if self.state().machine.durable() >= wanted {
            // Another thread's flush has committed them.
            return Ok(());
        }
        self.write_batch(volume, |machine| machine.begin_flush(now(), flags))
    }

    /// Commits the current batch, writing the data of new blocks first. The caller holds `flushing`.
    fn write_batch(
        &self,
        volume: &Volume,
        begin: impl FnOnce(&mut journal::Log) -> Option<Flush>,
    ) -> io::Result<()> {
        // No flush may follow a failed one.
        volume.alive()?;
        let (flush, ordered) = {
            let mut state = self.state();
            let Some(flush) = begin(&mut state.machine) else {
                return Ok(());
            };
            state.created.clear();
            (flush, std::mem::take(&mut state.ordered))
        };
        let write = self.data.get();
        let written = ordered
            .iter()
            .try_for_each(|&inode| write.map_or(Ok(()), |write| write(inode)));
        match written {
            Ok(()) => self.commit(volume, flush),
            Err(error) => Err(withdrawn(volume, error)),
        }
    }

    /// Writes a flush, and reports its completion to the state machine.
    fn commit(&self, volume: &Volume, flush: Flush) -> io::Result<()> {
        let written = self.write(volume, &flush);
        written.map_err(|error| withdrawn(volume, error))?;
        self.state().machine.flushed(flush);
        Ok(())
    }

    fn write(&self, volume: &Volume, flush: &Flush) -> io::Result<()> {
        let (store, bytes) = (volume.store(), volume.geometry().block_bytes());
        let blocks = flush.blocks.iter().map(|(number, block)| (*number, block));
        volume.write_scattered(blocks)?;
        // The header commits the blocks before it, so they must be durable first.
        store.flush()?;
        write_blocks(store, bytes, [(flush.header.0, &flush.header.1)])?;
        store.flush()?;
        self.counters.flushes.fetch_add(1, Ordering::Relaxed);
        let count = flush.blocks.len() as u64 + 1;
        self.counters.blocks.fetch_add(count, Ordering::Relaxed);
        Ok(())
    }

    /// Writes committed blocks in place. If that fails, they stay in the journal.
    pub(crate) fn write_back(&self, volume: &Volume, which: Which) -> io::Result<()> {
        let _flushing = self.lock_flushing();
        let blocks = self.state().machine.to_write_back(which);
        if blocks.is_empty() {
            return Ok(());
        }
        if let Err(error) = Self::place(volume, &blocks) {
            self.state().machine.not_written_back(&blocks);
            return Err(error);
        }
        let count = blocks.len() as u64;
        self.counters
            .written_back
            .fetch_add(count, Ordering::Relaxed);
        self.state().machine.written_back(blocks);
        Ok(())
    }

    fn place(volume: &Volume, blocks: &[WriteBack]) -> io::Result<()> {
        volume.write_scattered(blocks.iter().map(|back| (back.number, &back.block)))?;
        volume.store().flush()
    }

    /// Records a new inode, whose transaction the caller is about to add.
    pub(crate) fn creating(&self, number: u64) {
        self.state().created.insert(number);
    }

    /// Writes an unlinked inode in place, so that its block never shows a link again. The journal does not write a
    /// freed block, so a kernel that still knows the number would otherwise find a linked file there.
    pub(crate) fn place_unlinked(&self, volume: &Volume, number: u64) -> io::Result<()> {
        let is_new = self.state().created.contains(&number);
        if is_new || self.latest(number).is_none() {
            return Ok(());
        }
        // Writing all blocks also covers the inodes that are queued after this one.
        self.place_all(volume)
    }

    /// Commits all operations so far, and writes their blocks in place.
    pub(crate) fn place_all(&self, volume: &Volume) -> io::Result<()> {
        self.flush(volume, LogFlags::NORMAL)?;
        self.write_back(volume, Which::All)
    }

    /// See [`Volume::sync_for_release`].
    pub(super) fn sync_for_release(&self, volume: &Volume, name: GlockName) -> io::Result<()> {
        loop {
            volume.alive()?;
            let next = self.state().machine.before_release(name);
            match next {
                Release::Ready => return Ok(()),
                Release::Flush => self.flush(volume, LogFlags::NORMAL)?,
                Release::WriteBack => self.write_back(volume, self.blocks_for_release(name))?,
                Release::Revoke => self.revoke(volume, name)?,
            }
        }
    }

    /// Chooses the blocks to write back for a glock's release. Prefers all: a node that wants one file will want
    /// others, and many sorted blocks cost little more than one, which already needs a device flush.
    fn blocks_for_release(&self, name: GlockName) -> Which {
        match self.state().machine.usage().committed {
            0..=WRITE_ALL_MAX => Which::All,
            _ => Which::One(name),
        }
    }

    fn revoke(&self, volume: &Volume, name: GlockName) -> io::Result<()> {
        // If all blocks are in place, one header drops the copies of all glocks. Try that once, then revoke any that
        // remain.
        if self.state().machine.usage().committed == 0 {
            self.trim(volume)?;
            if self.state().machine.before_release(name) != Release::Revoke {
                return Ok(());
            }
        }
        // If the journal is full, empty it, which leaves no copies to revoke.
        let revoked = self.state().machine.revoke_all_of(name);
        revoked.or_else(|_| self.make_room(volume))
    }

    /// Writes a header that names this session as the journal's owner.
    pub(crate) fn claim(&self, volume: &Volume) -> io::Result<()> {
        let _flushing = self.lock_flushing();
        let claim = self.state().machine.begin_claim(now(), LogFlags::NORMAL);
        self.commit(volume, claim)
    }

    /// Writes all blocks in place and marks the journal clean. The statfs changes must already be published, except for
    /// those that are `stored` in the node's own statfs file. Returns false if another thread has added anything
    /// meanwhile, even just statfs changes. `is_settled` records that this node has left no unlinked inode unfreed.
    pub(crate) fn end(
        &self,
        volume: &Volume,
        stored: StatfsChange,
        is_settled: bool,
    ) -> io::Result<bool> {
        self.state().machine.note_stored(stored);
        match is_settled {
            true => self.end_with(volume, journal::Head::SETTLED),
            false => self.end_with(volume, LogFlags::SHUTDOWN),
        }
    }

    /// Works like [`Self::end`], and then blocks all other threads' writes. The caller has closed the volume's freeze
    /// barriers.
    pub(crate) fn freeze(&self, volume: &Volume) -> io::Result<bool> {
        let is_clean = self.end_with(volume, LogFlags::FREEZE)?;
        if is_clean {
            volume.device().barrier.close(Duration::MAX);
            volume.store().flush()?;
        }
        Ok(is_clean)
    }

    /// Undoes the clean header of [`Self::freeze`], if that has written one. The caller opens the barriers afterwards.
    pub(crate) fn thaw(&self, volume: &Volume) -> io::Result<()> {
        match volume.device().barrier.is_closed() {
            true => self.claim(volume),
            false => Ok(()),
        }
    }

    fn end_with(&self, volume: &Volume, flags: LogFlags) -> io::Result<bool> {
        self.flush(volume, flags)?;
        self.write_back(volume, Which::All)?;
        let _flushing = self.lock_flushing();
        let end = {
            let machine = &mut self.state().machine;
            let is_clean = machine.is_clean();
            is_clean.then(|| machine.begin_end(now(), flags))
        };
        let Some(end) = end else {
            return Ok(false);
        };
        self.commit(volume, end)?;
        Ok(true)
    }

    /// Writes the older half of the committed blocks in place if the journal is half full.
    pub(crate) fn write_back_if_half_full(&self, volume: &Volume) -> io::Result<()> {
        let usage = self.state().machine.usage();
        if usage.used < usage.length.min(LIVE_BLOCKS_MAX) / 2 {
            return Ok(());
        }
        self.write_back(volume, Which::Oldest(usage.committed.div_ceil(2)))
    }

    pub(crate) fn counters(&self) -> LogCounters {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        LogCounters {
            flushes: load(&self.counters.flushes),
            blocks: load(&self.counters.blocks),
            written_back: load(&self.counters.written_back),
        }
    }
}

/// Withdraws the volume because of `error`, and returns the error.
fn withdrawn(volume: &Volume, error: io::Error) -> io::Error {
    volume.withdraw(&format!("the journal cannot be written: {error}"));
    error
}
