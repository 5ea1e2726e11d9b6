//! Stops a node's writes if its storage has lost completed writes, so that the disk is an *old copy* of the volume.
//!
//! [`fs_core::internal::rollback`] explains the write counters that reveal such a loss, and `node/counting.rs` has the
//! thread that increases and checks them. A write or a flush waits for a check of its own only if the last check is no
//! longer recent, as after an idle time or an outage of the storage.
//!
//! Other nodes may have lost no write of their own. So the node that notices the loss marks the disk as an old copy, in
//! the owner sector. That mark stops all nodes, and makes new mounts fail.
//!
//! This file and `guarded_device.rs` import each other, because the counters pass the same checks as any write.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::thread::{self, Thread};
use std::time::Duration;

use dlm_admin::internal::OLD_COPY;
use fs_core::gfs2::Block;
use fs_core::internal::rollback::{Count, Pace};
use fs_core::tenure::{OWNER_OFFSET, Owner, SECTOR_BYTES};

use super::GuardedDevice;
use crate::filesystem::locked;
use crate::filesystem::store::ownership::{is_old_copy_mark, now_us};
use crate::filesystem::store::{AlignedBuf, RawBuf, Store, read_block};

/// The places of one journal's write counter, and what the node knows about its value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Counter {
    /// The byte offsets of the blocks with the first and the second copy.
    offsets: [u64; 2],
    block_bytes: usize,
    /// The highest value that is known to be durable.
    flushed: u64,
}

impl Counter {
    pub(crate) fn new(blocks: [u64; 2], block_bytes: usize) -> Self {
        Self {
            offsets: blocks.map(|number| number * block_bytes as u64),
            block_bytes,
            flushed: 0,
        }
    }

    /// Reads the first copy. `read` takes an offset and a length. An unreadable block proves nothing, and gives `None`.
    fn read(&self, read: impl Fn(u64, usize) -> io::Result<Block>) -> Option<Count> {
        Count::decode(&read(self.offsets[0], self.block_bytes).ok()?)
    }
}

#[derive(Default)]
pub(super) struct RollbackState {
    /// The node's journal. Nothing is checked until the node has one.
    journal: OnceLock<usize>,
    /// The counters by journal. Each check copies a counter before it reads the disk.
    counters: Mutex<BTreeMap<usize, Counter>>,
    /// Held while a block with the node's counter is rewritten.
    rewriting: Mutex<()>,
    /// The values that the node has completely written to the two copies of its counter.
    written: [AtomicU64; 2],
    /// The value of the second copy before the last successful flush.
    flushed: AtomicU64,
    /// Held during a check, and until the device is closed if the check fails.
    checking: Mutex<Pace>,
    /// The `CLOCK_BOOTTIME` value from which a write needs a new check first, in microseconds.
    due_us: AtomicU64,
    /// Whether the node has written since it last increased its counter.
    has_new_writes: AtomicBool,
    is_old_copy: AtomicBool,
    /// The thread that increases the counter.
    thread: OnceLock<Thread>,
}

impl GuardedDevice {
    /// Starts to use the counter of the node's own journal, and increases it.
    pub(crate) fn start_counting(&self, journal: usize, counter: Counter) -> io::Result<()> {
        locked(&self.rollback.counters).insert(journal, counter);
        assert!(
            self.rollback.journal.set(journal).is_ok(),
            "a node mounts once"
        );
        self.increase(journal)
    }

    /// Includes another journal's counter in [`Self::check_all_counters`].
    pub(crate) fn watch_counter(&self, journal: usize, counter: Counter) {
        let mut counters = locked(&self.rollback.counters);
        counters.entry(journal).or_insert(counter);
    }

    /// Keeps the counter's blocks unchanged, so that the caller can rewrite other bytes in them.
    pub(crate) fn lock_counter(&self) -> MutexGuard<'_, ()> {
        locked(&self.rollback.rewriting)
    }

    /// Makes the calling thread the one that [`Self::wake_counting_thread`] unparks.
    pub(crate) fn set_counting_thread(&self) {
        self.rollback.thread.get_or_init(thread::current);
    }

    pub(crate) fn wake_counting_thread(&self) {
        self.rollback.thread.get().inspect(|it| it.unpark());
    }

    /// Records that a write to the filesystem has completed.
    pub(super) fn note_write(&self) {
        if !self.rollback.has_new_writes.swap(true, Ordering::SeqCst) {
            self.wake_counting_thread();
        }
    }

    /// Increases the node's counter if the node has written and can still write. Returns how long to wait before the
    /// next increase, or `None` if the node is idle.
    ///
    /// # Errors
    /// If the device cannot be flushed. The node must then withdraw, because a device may report lost writes only once.
    pub(crate) fn count_writes(&self) -> io::Result<Option<Duration>> {
        let state = &self.rollback;
        let is_paused = self.lease.get().is_some_and(|lease| lease.is_ending());
        let may_write = !is_paused && !self.barrier.is_closed() && !self.has_ended();
        let Some(&journal) = state.journal.get().filter(|_| may_write) else {
            return Ok(None);
        };
        if !state.has_new_writes.load(Ordering::SeqCst) {
            // Storage may lose unflushed writes at a restart, which must not stop a node whose data are all durable.
            if state.flushed.load(Ordering::SeqCst) < state.written[1].load(Ordering::SeqCst) {
                self.requests.repeat(|| self.flush_device())?;
            }
            return Ok(None);
        }
        // The mutex's other user can wait for a thaw.
        if let Ok(_rewriting) = state.rewriting.try_lock() {
            state.has_new_writes.store(false, Ordering::SeqCst);
            if let Err(error) = self.increase(journal) {
                tracing::debug!(%error, "cannot increase the journal's write counter");
            }
        }
        Ok(Some(locked(&state.checking).interval()))
    }

    /// Rewrites one copy of the node's counter after the other, each after checking its value.
    fn increase(&self, journal: usize) -> io::Result<()> {
        let state = &self.rollback;
        let (counter, mut next) = (locked(&state.counters)[&journal], None);
        for (&offset, written) in counter.offsets.iter().zip(&state.written) {
            let block = self.read_unleased(offset, counter.block_bytes)?;
            let found = Count::decode(&block).unwrap_or_default().value;
            if found < written.load(Ordering::SeqCst) {
                return Err(self.give_up_old_copy());
            }
            let value = *next.get_or_insert_with(|| found.saturating_add(1));
            let flushed = state.flushed.load(Ordering::SeqCst);
            self.write_count(offset, &block, Count { value, flushed })?;
            written.store(value, Ordering::SeqCst);
        }
        Ok(())
    }

    fn write_count(&self, offset: u64, block: &[u8], count: Count) -> io::Result<()> {
        let mut buffer = AlignedBuf::new(block.len());
        buffer[..block.len()].copy_from_slice(block);
        count.encode(&mut buffer);
        let (addr, len) = (buffer.addr(), block.len());
        let write = || self.device.write(offset, &[RawBuf { addr, len }]);
        match self.guard_write(offset, write)? {
            written if written == len => Ok(()),
            _ => Err(io::ErrorKind::WriteZero.into()),
        }
    }

    /// Flushes the device once, and with it the counter.
    pub(super) fn flush_device(&self) -> io::Result<()> {
        let written = self.rollback.written[1].load(Ordering::SeqCst);
        self.with_key("flush", || self.device.flush())?;
        self.rollback.flushed.fetch_max(written, Ordering::SeqCst);
        Ok(())
    }

    /// Returns whether the node can never write again.
    fn has_ended(&self) -> bool {
        self.check_open().is_err() || self.lease.get().is_some_and(|lease| lease.has_ended())
    }

    /// Reads without waiting for the lease, so that a paused node keeps checking. A counter needs no lock.
    fn read_unleased(&self, offset: u64, bytes: usize) -> io::Result<Block> {
        self.requests.repeat(|| {
            let _request = self.requests.begin("read");
            read_block(&*self.device, offset, bytes)
        })
    }

    /// Returns whether a write needs a new check first.
    pub(super) fn is_check_due(&self) -> bool {
        self.is_due_at(now_us())
    }

    fn is_due_at(&self, time_us: u64) -> bool {
        let state = &self.rollback;
        state.journal.get().is_some() && time_us >= state.due_us.load(Ordering::Acquire)
    }

    /// Works like [`Self::check_own_counter`], unless there has been a recent check.
    pub(super) fn check_if_due(&self) -> io::Result<()> {
        let called_us = now_us();
        if !self.is_due_at(called_us) {
            return Ok(());
        }
        let mut pace = locked(&self.rollback.checking);
        match self.is_due_at(called_us) {
            true => self.check(&mut pace),
            false => Ok(()),
        }
    }

    /// Fails, and closes the device, if the node's counter has decreased or if the disk is marked as an old copy.
    pub(crate) fn check_own_counter(&self) -> io::Result<()> {
        self.check(&mut locked(&self.rollback.checking))
    }

    fn check(&self, pace: &mut Pace) -> io::Result<()> {
        let (state, began_us) = (&self.rollback, now_us());
        let read = |offset, bytes| self.read_unleased(offset, bytes);
        let own = state.journal.get().map(|it| locked(&state.counters)[it]);
        // A node that has ended is like one that has crashed, so its unflushed writes may be lost.
        let least = match self.has_ended() {
            true => state.flushed.load(Ordering::SeqCst),
            false => state.written[0].load(Ordering::SeqCst),
        };
        let has_decreased = || {
            own.and_then(|it| it.read(read))
                .is_some_and(|it| it.value < least)
        };
        if self.is_old_copy() || self.is_marked(read) || has_decreased() {
            return Err(self.close_old_copy());
        }
        pace.record(Duration::from_micros(now_us() - began_us));
        let due_us = began_us + pace.validity().as_micros() as u64;
        state.due_us.store(due_us, Ordering::Release);
        Ok(())
    }

    fn is_marked(&self, read: impl Fn(u64, usize) -> io::Result<Block>) -> bool {
        let has_mark =
            |sector: Block| Owner::decode(&sector).is_some_and(|it| is_old_copy_mark(&it));
        self.is_shared && read(OWNER_OFFSET, SECTOR_BYTES).is_ok_and(has_mark)
    }

    /// Works like [`Self::check_own_counter`], and also checks the counters of the other journals. That reveals the loss
    /// of writes whose node has left or died.
    pub(crate) fn check_all_counters(&self) -> io::Result<()> {
        self.check_own_counter()?;
        let read = |offset, bytes| self.read_unleased(offset, bytes);
        let mut others = locked(&self.rollback.counters).clone();
        others.retain(|journal, _| Some(journal) != self.rollback.journal.get());
        for (journal, counter) in others {
            let Some(found) = counter.read(read) else {
                continue;
            };
            if found.value < counter.flushed {
                return Err(self.give_up_old_copy());
            }
            self.raise_flushed(journal, found.flushed);
        }
        Ok(())
    }

    fn raise_flushed(&self, journal: usize, flushed: u64) {
        if let Some(counter) = locked(&self.rollback.counters).get_mut(&journal) {
            counter.flushed = counter.flushed.max(flushed);
        }
    }

    /// Returns whether `disk` is marked as an old copy, or lacks flushed writes that this node has seen. It also
    /// works after the node has stopped.
    pub(crate) fn is_newer_than(&self, disk: &dyn Store) -> bool {
        let read = |offset, bytes| read_block(disk, offset, bytes);
        if let Some(&own) = self.rollback.journal.get() {
            self.raise_flushed(own, self.rollback.flushed.load(Ordering::SeqCst));
        }
        let counters = locked(&self.rollback.counters).clone();
        let has_decreased =
            |it: &Counter| it.read(read).is_some_and(|found| found.value < it.flushed);
        self.is_marked(read) || counters.values().any(has_decreased)
    }

    /// Returns whether the node has found that its disk is an old copy.
    pub(crate) fn is_old_copy(&self) -> bool {
        self.rollback.is_old_copy.load(Ordering::SeqCst)
    }

    /// Marks the disk as an old copy, and ends the node's writes and its session. Returns the error for the caller.
    pub(crate) fn give_up_old_copy(&self) -> io::Error {
        let _checking = locked(&self.rollback.checking);
        self.close_old_copy()
    }

    /// Does the work of [`Self::give_up_old_copy`]. The caller holds `checking`, for which all new writes now wait.
    fn close_old_copy(&self) -> io::Error {
        self.rollback.due_us.store(0, Ordering::Release);
        let is_first = !self.rollback.is_old_copy.swap(true, Ordering::SeqCst);
        if let Some(ownership) = self.ownership.get().filter(|_| is_first) {
            let marked = ownership.mark_as_old_copy(self);
            if let Err(error) = marked.and_then(|()| self.flush_device()) {
                tracing::debug!(%error, "this node does not mark the disk as an old copy");
            }
        }
        self.close(OLD_COPY);
        if let Some(lease) = self.lease.get() {
            lease.abandon(OLD_COPY);
        }
        io::Error::other(OLD_COPY)
    }
}
