//! A node's only path to its device.
//!
//! A write can corrupt the volume if the node has lost its locks, or if another cluster has taken the volume over. So
//! every write and discard passes the same checks here:
//!
//! - The volume is not frozen (the freeze barrier).
//! - A recent disk heartbeat has confirmed that this cluster still owns the volume ([`fs_core::tenure`]).
//! - A recent check has found that the storage has lost no write.
//! - The session's lease is valid ([`LeaseTimer`]).
//! - If the volume uses SCSI or NVMe persistent reservations, the node's key is still registered.
//!
//! # Lost writes
//!
//! A node stops writing if its storage has lost completed writes, so that the disk is an *old copy* of the volume.
//!
//! [`fs_core::rollback`] explains the write counters that reveal such a loss, and `node/counting.rs` has the
//! thread that increases and checks them. A write or a flush waits for a check of its own only if the last check is no
//! longer recent, as after an idle time or an outage of the storage.
//!
//! Other nodes may have lost no write of their own. So the node that notices the loss marks the disk as an old copy, in
//! the owner sector. That mark stops all nodes, and makes new mounts fail.
//!
//! # Zeroing and discards
//!
//! A node uses a device's zeroing and discard commands (its *shortcuts*), but does not trust them. Some storage
//! advertises such a command and then fails it, and some reports success without zeroing anything. Both can depend on
//! the request's size and alignment: QEMU, for example, zeroes anything less than a whole unit with ordinary writes.
//!
//! So the node tests the real requests, whose blocks are locked against all other nodes. In a *trial*, it fills samples
//! of the range with a pattern, sends the command, and reads the samples back. The first zeroing request of each
//! [`Shape`] is a trial. Nothing relies on the contents of discarded blocks, so a discard needs no trial.
//!
//! If a command fails with `EIO`, the storage has either refused it or not responded. In the second case the command
//! may still be executed later, and destroy newer data. The node therefore repeats the command. It is *refused* if it
//! keeps failing at once, while ordinary writes to the same blocks succeed. Any other failure ends the node, as the
//! failure of an ordinary write does.

mod permit;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};
use std::{fmt, io};

use dlm_admin::internal::OLD_COPY;
use dlm_locks::Client;
use fs_core::gfs2::Block;
use fs_core::gfs2::disk::SUPERBLOCK_OFFSET;
use fs_core::reservations::SEAL_OFFSET;
use fs_core::rollback::{Count, Pace};
use fs_core::tenure::{BEAT_OFFSET, OWNER_OFFSET, Owner, SECTOR_BYTES};

pub(crate) use self::permit::IoPermit;
use super::freeze_barrier::FreezeBarrier;
use super::lease_timer::{LeaseTimer, Permit};
use super::ownership::{VolumeOwnership, is_old_copy_mark, now_us};
use super::reservations::Registration;
use super::temporary::{Requests, is_path_error};
use super::unconfirmed::{UnconfirmedWrites, may_arrive};
use super::{AlignedBuf, DeviceFile, RawBuf, Store, VolumeError, read_block};
use crate::latencies::Latencies;
use crate::locked;
use crate::stop_points::stop_point;

/// The device of a node. In a cluster, a write needs the session's lease and the cluster's ownership of the volume.
/// While the node is *paused*, which means that it waits for the renewal of an expired lease, no write starts and no
/// operation returns.
pub struct GuardedDevice {
    device: Arc<DeviceFile>,
    is_shared: bool,
    lease: OnceLock<Arc<LeaseTimer>>,
    ownership: OnceLock<Arc<VolumeOwnership>>,
    registration: OnceLock<Registration>,
    /// The reason why all further writes fail.
    closed: OnceLock<String>,
    pub(super) requests: Requests,
    rollback: RollbackState,
    shortcuts: TrialResults,
    /// `None` without a cluster, or on a local image (`local.rs`).
    pub(crate) unconfirmed: Option<UnconfirmedWrites>,
    /// Closed while the volume is frozen. The owner and heartbeat sectors bypass it.
    pub(crate) barrier: FreezeBarrier,
}

impl GuardedDevice {
    /// Wraps the device. If it `is_shared`, writes fail until [`Self::start_lease`] and [`Self::set_ownership`] are
    /// called.
    pub(crate) fn new(device: DeviceFile, is_shared: bool) -> Arc<Self> {
        Arc::new(Self {
            unconfirmed: (is_shared && !device.is_local_image()).then(UnconfirmedWrites::default),
            device: Arc::new(device),
            is_shared,
            lease: OnceLock::new(),
            ownership: OnceLock::new(),
            registration: OnceLock::new(),
            closed: OnceLock::new(),
            requests: Requests::default(),
            rollback: RollbackState::default(),
            shortcuts: TrialResults::default(),
            barrier: FreezeBarrier::default(),
        })
    }

    pub(crate) fn start_lease(&self, client: &Client) -> io::Result<()> {
        let lease = LeaseTimer::start_for(client, Some(Arc::clone(&self.device)))?;
        assert!(self.lease.set(lease).is_ok(), "a node has one session");
        Ok(())
    }

    pub(crate) fn set_ownership(&self, ownership: Arc<VolumeOwnership>) {
        assert!(self.ownership.set(ownership).is_ok(), "a node mounts once");
    }

    pub(crate) fn set_registration(&self, registration: Registration) -> &Registration {
        assert!(self.registration().is_none(), "a node has one key");
        self.registration.get_or_init(|| registration)
    }

    /// Returns the node's key, if the volume uses reservations.
    pub(crate) fn registration(&self) -> Option<&Registration> {
        self.registration.get()
    }

    /// Returns whether a recent heartbeat proves that this cluster still owns the volume.
    pub fn has_recent_heartbeat(&self) -> bool {
        self.ownership
            .get()
            .is_some_and(|ownership| !ownership.is_due())
    }

    /// Writes a heartbeat unless the last one is recent. Fails if the cluster has lost the volume.
    pub fn heartbeat(&self) -> io::Result<()> {
        self.ownership.get().map_or(Ok(()), |it| it.confirm(self))
    }

    /// Returns the oldest request that the device has yet to serve, and its age. Time spent paused does not count.
    pub(crate) fn oldest_request(&self) -> Option<(&'static str, Duration)> {
        self.requests.oldest()
    }

    pub(crate) fn latencies(&self) -> Latencies {
        self.requests.latencies.clone()
    }

    /// Makes all further writes fail.
    pub(crate) fn close(&self, why: &str) {
        self.closed.get_or_init(|| why.to_owned());
    }

    /// Makes all further writes fail, and waits for those in progress. The node may close its session only after this,
    /// because the cluster then releases the node's locks at once.
    pub(crate) fn stop_writes(&self) {
        self.close("the node has left");
        if let Some(lease) = self.lease.get() {
            lease.await_writes();
        }
    }

    /// Returns whether a write may still reach the volume, even after [`Self::stop_writes`].
    pub(crate) fn has_unconfirmed_writes(&self) -> bool {
        self.unconfirmed
            .as_ref()
            .is_some_and(UnconfirmedWrites::any)
    }

    /// Calls `stop_writes`, then does one last write, at an offset below the superblock. Fails instead of waiting for
    /// the lease.
    pub(super) fn stop_writes_with(&self, offset: u64, bufs: &[RawBuf]) -> io::Result<()> {
        self.stop_writes();
        if self.has_unconfirmed_writes() {
            return Err(io::Error::other("a failed write may still arrive"));
        }
        let lease = self.lease.get().ok_or(io::ErrorKind::NotConnected)?;
        let permit = lease.permit_unless(|| self.check_open())?;
        self.with_key("write", || self.device.write(offset, bufs))?;
        drop(permit);
        self.with_key("flush", || self.device.flush())
    }

    /// Runs `write`, which changes the device from byte `offset` on, if the node is allowed to write.
    fn guard_write<T>(&self, offset: u64, write: impl Fn() -> io::Result<T>) -> io::Result<T> {
        // A heartbeat that arrives late harms no data. At worst it prevents another cluster from using the volume.
        let Some(unconfirmed) = self.unconfirmed.as_ref().filter(|_| offset != BEAT_OFFSET) else {
            return self.write_if_allowed(offset, write);
        };
        let has_failed = Cell::new(false);
        let result = self.write_if_allowed(offset, || {
            let result = unconfirmed.during(&write);
            if let Some(error) = result.as_ref().err().filter(|error| may_arrive(error)) {
                has_failed.set(true);
                if !self.may_repeat(error) {
                    self.give_up(error);
                }
            }
            result
        });
        if let Some(error) = result.as_ref().err().filter(|_| has_failed.get()) {
            self.give_up(error);
        }
        result
    }

    /// Returns whether a driver has reported a path failure, after which multipath would also retry a write. In
    /// contrast, a timeout or a network filesystem's error only means that the kernel has stopped waiting.
    fn may_repeat(&self, error: &io::Error) -> bool {
        match error.raw_os_error() {
            Some(libc::ENOLINK) => true,
            Some(libc::ETIMEDOUT) => false,
            _ => is_path_error(error) && self.device.is_block_device(),
        }
    }

    /// Ends the node while the failed write's glock is still held, because the write could land on the next holder's
    /// data.
    fn give_up(&self, error: &io::Error) {
        let why = format!(
            "a write has failed and may still arrive, so the node needs its fence: {error}"
        );
        self.close(&why);
        if let Some(lease) = self.lease.get() {
            lease.abandon(&why);
        }
    }

    fn write_if_allowed<T>(&self, offset: u64, write: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let _inside = (offset >= SUPERBLOCK_OFFSET).then(|| self.barrier.enter());
        self.requests.repeat(|| {
            loop {
                if offset >= SUPERBLOCK_OFFSET {
                    self.check_if_due()?;
                }
                let permit = self.is_shared.then(|| self.permit(offset)).transpose()?;
                self.check_open()?;
                let result = self.with_key("write", &write);
                if !permit.is_some_and(|permit| permit.was_revoked()) {
                    return self.under_lease(result);
                }
            }
        })
    }

    fn check_open(&self) -> io::Result<()> {
        match self.closed.get() {
            Some(why) => Err(io::Error::other(format!("the volume was withdrawn: {why}"))),
            None => Ok(()),
        }
    }

    fn with_key<T>(&self, kind: &'static str, write: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let _request = self.requests.begin(kind);
        if let Some(registration) = self.registration() {
            return registration.write(write);
        }
        write().map_err(|error| match error.raw_os_error() {
            Some(libc::EBADE) => io::Error::other(
                "the device is reserved for other hosts; fs-node reservations shows and clears their keys",
            ),
            _ => error,
        })
    }

    fn permit(&self, offset: u64) -> io::Result<Permit> {
        let early = || io::Error::other("the node has not joined the volume's cluster");
        // The owner and heartbeat sectors lie before the superblock.
        let ownership =
            (offset >= SUPERBLOCK_OFFSET).then(|| self.ownership.get().ok_or_else(early));
        let (ownership, lease) = (ownership.transpose()?, self.lease.get().ok_or_else(early)?);
        loop {
            ownership.map_or(Ok(()), |ownership| ownership.confirm(self))?;
            let permit = lease.permit_unless(|| self.check_open())?;
            // The heartbeat may have expired while this thread waited for the lease.
            if !ownership.is_some_and(|ownership| ownership.is_due()) {
                return Ok(permit);
            }
        }
    }

    /// Delays the result of an operation that ended after the lease expired, and fails it unless the lease is renewed.
    /// A read may have returned another file's data, and a write may have arrived after the journal's replay.
    fn under_lease<T>(&self, result: io::Result<T>) -> io::Result<T> {
        if let Some(lease) = self.lease.get() {
            lease.confirm(|| self.check_open())?;
        }
        result
    }
}

impl Store for GuardedDevice {
    fn size(&self) -> u64 {
        self.device.size()
    }

    fn read(&self, offset: u64, bufs: &[RawBuf]) -> io::Result<usize> {
        let read = || {
            let _request = self.requests.begin("read");
            stop_point("before-read");
            self.device.read(offset, bufs)
        };
        self.requests.repeat(|| self.under_lease(read()))
    }

    fn write(&self, offset: u64, bufs: &[RawBuf]) -> io::Result<usize> {
        let is_heartbeat = offset < SUPERBLOCK_OFFSET;
        self.guard_write(offset, || {
            stop_point(if is_heartbeat {
                "before-beat"
            } else {
                "before-write"
            });
            let written = self.device.write(offset, bufs);
            if !is_heartbeat {
                self.note_write();
                stop_point("after-write");
            }
            written
        })
    }

    fn flush(&self) -> io::Result<()> {
        self.requests
            .repeat(|| self.under_lease(self.flush_device()))?;
        // A flush that has waited through an outage of the storage succeeds even if the outage has lost its data.
        self.check_if_due()
    }

    fn alignment(&self) -> usize {
        self.device.alignment()
    }

    fn discard(&self, offset: u64, len: u64) -> io::Result<()> {
        self.take(Shortcut::Discard, offset, len)
    }

    fn may_bypass(&self, _offset: u64, _len: usize, _writes: bool) -> bool {
        true
    }

    fn zero(&self, offset: u64, len: u64) -> io::Result<()> {
        stop_point("before-zeroing");
        self.take(Shortcut::Zero, offset, len)
    }
}

impl fmt::Debug for GuardedDevice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("GuardedDevice").field(&self.device).finish()
    }
}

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

    fn has_decreased(&self, read: impl Fn(u64, usize) -> io::Result<Block>) -> bool {
        self.read(read).is_some_and(|it| it.value < self.flushed)
    }
}

#[derive(Default)]
struct RollbackState {
    /// The node's journal. Nothing is checked until the node has one.
    journal: OnceLock<usize>,
    /// The counters by journal. Each check copies a counter before it reads the disk.
    counters: Mutex<BTreeMap<usize, Counter>>,
    /// The counters as the node's predecessor knew them, if this node rejoins in its place.
    inherited: OnceLock<Vec<Counter>>,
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
    fn note_write(&self) {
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
    fn flush_device(&self) -> io::Result<()> {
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
    fn is_check_due(&self) -> bool {
        self.is_due_at(now_us())
    }

    fn is_due_at(&self, time_us: u64) -> bool {
        let state = &self.rollback;
        state.journal.get().is_some() && time_us >= state.due_us.load(Ordering::Acquire)
    }

    /// Works like [`Self::check_own_counter`], unless there has been a recent check.
    fn check_if_due(&self) -> io::Result<()> {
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
        self.is_marked(read) || (self.known_counters().iter()).any(|it| it.has_decreased(read))
    }

    fn known_counters(&self) -> Vec<Counter> {
        if let Some(&own) = self.rollback.journal.get() {
            self.raise_flushed(own, self.rollback.flushed.load(Ordering::SeqCst));
        }
        Vec::from_iter(locked(&self.rollback.counters).values().copied())
    }

    /// Takes over what the stopped node of a rejoining mount knew about the same volume.
    pub(crate) fn inherit_counters(&self, predecessor: &Self) {
        (self.rollback.inherited).get_or_init(|| predecessor.known_counters());
    }

    /// Fails if the disk lacks flushed writes that the node's predecessor has seen. A starting node calls this after
    /// each of its long waits, because a replay would change the old copy, and its own counter could hide the loss. It
    /// does not mark the disk, which an operator may have repaired and mounted during the wait.
    pub(crate) fn check_inherited_counters(&self) -> Result<(), VolumeError> {
        let read = |offset, bytes| self.read_unleased(offset, bytes);
        let mut inherited = self.rollback.inherited.get().into_iter().flatten();
        match inherited.any(|it| it.has_decreased(read)) {
            true => Err(VolumeError::Write(io::Error::other(OLD_COPY))),
            false => Ok(()),
        }
    }

    /// Returns whether the node has found that its disk is an old copy.
    pub(crate) fn is_old_copy(&self) -> bool {
        self.rollback.is_old_copy.load(Ordering::SeqCst)
    }

    /// Records that the disk of a node that has already stopped is an old copy. It never waits.
    pub(crate) fn note_old_copy(&self) {
        self.rollback.is_old_copy.store(true, Ordering::SeqCst);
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

/// The sector that gets a node's first command of each kind. Nothing reads this sector, so a command that times out
/// there does no harm. Nodes of earlier versions run their trials in the sector before it.
const SPARE_OFFSET: u64 = SEAL_OFFSET + 3 * SECTOR_BYTES as u64;

/// How many times a command has to fail to count as refused.
const REFUSALS: u32 = 3;

/// A failure that takes longer than this may be a timeout, which drivers also report as `EIO`.
const REFUSAL_TIME_MAX: Duration = Duration::from_secs(5);

const PATTERN: u8 = 0x5a;

#[derive(Clone, Copy, Debug)]
enum Shortcut {
    Zero,
    Discard,
}

/// The properties of a range on which storage may base its handling of a zeroing request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Shape {
    /// The length of the range's [`largest_unit`].
    unit_bytes: u64,
    /// Whether an end of the range is not aligned to that length.
    is_unaligned: bool,
}

impl Shape {
    fn of(range: &Range<u64>) -> Self {
        let unit = largest_unit(range);
        let unit_bytes = unit.end - unit.start;
        Self {
            unit_bytes,
            is_unaligned: !(range.start | range.end).is_multiple_of(unit_bytes),
        }
    }
}

/// Returns the longest part of a non-empty range whose length is a power of two, and that is aligned to its length.
fn largest_unit(range: &Range<u64>) -> Range<u64> {
    let lengths = (0..=(range.end - range.start).ilog2())
        .rev()
        .map(|shift| 1 << shift);
    let mut units = lengths.map(|len| {
        let start = range.start.next_multiple_of(len);
        start..start + len
    });
    let unit = units.find(|unit| unit.end <= range.end);
    unit.expect("a single byte is aligned")
}

#[derive(Default)]
struct TrialResults {
    /// Whether each shortcut may be used. `None` before its first command.
    is_usable: [Mutex<Option<bool>>; 2],
    /// The shapes that have passed a trial. There are at most two for each power of two.
    passed: Mutex<BTreeSet<Shape>>,
}

/// How the device has responded to a command.
enum Response {
    Done,
    /// The command has failed, and will not be executed later.
    Rejected,
    /// The command has failed in a way that leaves it unconfirmed.
    Failed {
        error: io::Error,
        took: Duration,
    },
}

impl GuardedDevice {
    /// Fails with `EOPNOTSUPP` if the caller has to do without the shortcut. The range's contents are then undefined.
    fn take(&self, shortcut: Shortcut, offset: u64, len: u64) -> io::Result<()> {
        let range = offset..offset + len;
        let is_done = !range.is_empty()
            && self.offers(shortcut)
            && match shortcut {
                Shortcut::Zero => self.zero_checked(&range)?,
                Shortcut::Discard => self.execute(shortcut, &range)?,
            };
        if !is_done {
            self.check_open()?;
            return Err(io::Error::from_raw_os_error(libc::EOPNOTSUPP));
        }
        self.note_write();
        Ok(())
    }

    fn send(&self, shortcut: Shortcut, range: &Range<u64>) -> io::Result<()> {
        let (offset, len) = (range.start, range.end - range.start);
        match shortcut {
            Shortcut::Zero => self.device.zero(offset, len),
            Shortcut::Discard => self.device.discard(offset, len),
        }
    }

    fn offers(&self, shortcut: Shortcut) -> bool {
        let mut is_usable = locked(&self.shortcuts.is_usable[shortcut as usize]);
        *is_usable.get_or_insert_with(|| {
            let send = || {
                self.send(
                    shortcut,
                    &(SPARE_OFFSET..SPARE_OFFSET + SECTOR_BYTES as u64),
                )
            };
            let is_accepted =
                (0..REFUSALS).any(|_| self.write_if_allowed(SPARE_OFFSET, send).is_ok());
            if !is_accepted {
                log_unusable(shortcut);
            }
            is_accepted
        })
    }

    fn stop_using(&self, shortcut: Shortcut) {
        if locked(&self.shortcuts.is_usable[shortcut as usize]).replace(false) != Some(false) {
            log_unusable(shortcut);
        }
    }

    /// Zeroes a range, in a trial if its shape is new. Returns whether the range is zeroed.
    fn zero_checked(&self, range: &Range<u64>) -> io::Result<bool> {
        let shape = Shape::of(range);
        if locked(&self.shortcuts.passed).contains(&shape) {
            return self.execute(Shortcut::Zero, range);
        }
        let (unit, len) = (largest_unit(range), self.alignment() as u64);
        let samples = BTreeSet::from([range.start, unit.start, unit.end - len, range.end - len]);
        for &offset in &samples {
            self.write_sample(offset)?;
        }
        if !self.execute(Shortcut::Zero, range)? {
            return Ok(false);
        }
        for &offset in &samples {
            if read_block(self, offset, len as usize)?
                .iter()
                .any(|&byte| byte != 0)
            {
                self.stop_using(Shortcut::Zero);
                return Ok(false);
            }
        }
        locked(&self.shortcuts.passed).insert(shape);
        Ok(true)
    }

    /// Fills the device's smallest unit at `offset` with the pattern.
    fn write_sample(&self, offset: u64) -> io::Result<()> {
        let len = self.alignment();
        let mut sample = AlignedBuf::new(len);
        sample.fill(PATTERN);
        let addr = sample.addr();
        match self.write(offset, &[RawBuf { addr, len }])? {
            written if written == len => Ok(()),
            _ => Err(io::ErrorKind::WriteZero.into()),
        }
    }

    /// Sends a command, and returns whether the device has executed it. Ends the node if the command may still arrive.
    fn execute(&self, shortcut: Shortcut, range: &Range<u64>) -> io::Result<bool> {
        let (error, took) = match self.attempt(shortcut, range)? {
            Response::Done => return Ok(true),
            Response::Rejected => return Ok(false),
            // The command stays unconfirmed, as a write does that is repeated on another path.
            Response::Failed { error, .. } if self.may_repeat(&error) => return Ok(false),
            Response::Failed { error, took } => (error, took),
        };
        if !is_prompt(&error, took) || !self.keeps_failing(shortcut, range, &error) {
            self.give_up(&error);
            return Err(error);
        }
        for _ in 0..REFUSALS {
            self.unconfirmed.iter().for_each(|it| it.confirm());
        }
        self.stop_using(shortcut);
        Ok(false)
    }

    /// Repeats a command that has failed with the error `first`. Returns whether it always fails promptly and with the
    /// same error, although an ordinary write succeeds after each failure.
    fn keeps_failing(&self, shortcut: Shortcut, range: &Range<u64>, first: &io::Error) -> bool {
        let can_write = || self.write_sample(range.start).is_ok();
        let fails_again = || match self.attempt(shortcut, range) {
            Ok(Response::Failed { error, took }) => {
                error.raw_os_error() == first.raw_os_error() && is_prompt(&error, took)
            }
            _ => false,
        };
        can_write() && (1..REFUSALS).all(|_| fails_again() && can_write())
    }

    /// Sends a command without retrying it after an error, because ordinary writes can replace it.
    fn attempt(&self, shortcut: Shortcut, range: &Range<u64>) -> io::Result<Response> {
        // A failure is kept outside of the result, because the command is sent again if its write permit was revoked.
        let failure = Cell::new(None);
        let result = self.write_if_allowed(range.start, || {
            let (send, since) = (|| self.send(shortcut, range), Instant::now());
            let sent = match &self.unconfirmed {
                Some(unconfirmed) => unconfirmed.during(send),
                None => send(),
            };
            match sent {
                Ok(()) => Ok(Response::Done),
                // A reservation conflict concerns the node's key, and not the command.
                Err(error) if error.raw_os_error() == Some(libc::EBADE) => Err(error),
                Err(error) => {
                    if self.unconfirmed.is_some() && may_arrive(&error) {
                        let took = since.elapsed();
                        failure.set(Some(Response::Failed { error, took }));
                    }
                    Ok(Response::Rejected)
                }
            }
        });
        failure.take().map_or(result, Ok)
    }
}

/// Returns whether a failure can be the storage's own response, and not a timeout.
fn is_prompt(error: &io::Error, took: Duration) -> bool {
    error.raw_os_error() != Some(libc::ETIMEDOUT) && took < REFUSAL_TIME_MAX
}

fn log_unusable(shortcut: Shortcut) {
    tracing::info!(command = ?shortcut, "this command does not work on the device; not using it");
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: u64 = 1 << 10;
    const MIB: u64 = 1 << 20;

    #[test]
    fn requests_of_one_length_have_different_shapes_if_only_one_covers_a_whole_unit() {
        let shape = |start: u64, len: u64| {
            let shape = Shape::of(&(start..start + len));
            (shape.unit_bytes, shape.is_unaligned)
        };
        assert_eq!(shape(3 * MIB, MIB), (MIB, false));
        assert_eq!(shape(3 * MIB + 4 * KIB, MIB), (512 * KIB, true));
        assert_eq!(shape(3 * MIB + 4 * KIB, 2 * MIB), (MIB, true));
        assert_eq!(largest_unit(&(4 * KIB..9 * MIB)), 4 * MIB..8 * MIB);
    }
}
