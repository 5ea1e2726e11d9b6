//! Write-behind: a queue of file data in front of the device, for writes that bypass the node's page cache.
//!
//! Sending each small write to the device separately would be slow, so the queue collects and merges writes. To its
//! users, the queue looks like a device with a volatile write cache. A read or write waits for the queued bytes that it
//! overlaps, and a flush waits for all bytes that were queued before it. The journal flushes the device before it
//! writes each header. That flush therefore also ensures that the data of new blocks is written before their allocation
//! is committed, and that the last write to a freed block completes before the block is reused.
//!
//! A *run* is a range of consecutive bytes that belongs to one file. Background threads write long runs immediately.
//! Short runs stay queued, so that adjacent writes can be merged into them, until there are enough short runs for a
//! batch. A thread that has to wait for runs writes them itself, so an `fsync` need not wake another thread.
//!
//! Direct I/O bypasses the queue, but enters a *claim* on its byte range. Every operation that would wait for a run
//! also waits for a claim. So the transfer need not hold its file's glock, which would block allocations in that file.

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dlm_locks::GlockName;

use super::buffer::{BUFFER_BYTES, Buffer, SMALL_BUFFER_BYTES};
use crate::budget::BUDGET;
use crate::store::{Direction, GuardedDevice, Part, RawBuf, Store, transfer_all};

/// Returns the queue's capacity, which bounds its memory and the wait of a flush. Further writes block.
fn memory_max() -> usize {
    BUDGET.buffers() * 2 / 3 * BUFFER_BYTES
}

/// The maximum number of runs. Each write searches all runs.
const RUNS_MAX: usize = 256;
/// Short runs are written once there are this many.
const BATCH_RUNS_MIN: usize = 64;
/// A batch takes no further run beyond this size, because a wait for one run lasts as long as its whole batch.
const BATCH_BYTES_MAX: usize = 8 << 20;
/// How many of the newest runs may stay queued because they are short: one for each file that grows at the same time.
const STAYING_MAX: usize = 8;
/// The maximum number of background threads, each of which writes one batch at a time.
const WRITERS_MAX: usize = 4;
/// A thread ends after this long without work.
const IDLE_MAX: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct WriteBehind {
    device: Arc<dyn Store>,
    /// The device that `device` wraps.
    guarded: Option<Arc<GuardedDevice>>,
    queue: Mutex<Queue>,
    due: Condvar,
    written: Condvar,
    /// Flushes are numbered as they begin. `flushed` is the highest number among those that have ended.
    flushes: AtomicU64,
    flushed: AtomicU64,
    /// The number of the first flush that covers all writes that were queued or have ended.
    covering: AtomicU64,
    writes: AtomicU64,
}

#[derive(Debug, Default)]
struct Queue {
    /// The runs, oldest first. No two runs overlap.
    runs: Vec<Run>,
    claims: Vec<Run>,
    tickets: u64,
    writers: usize,
    idle: usize,
    /// How many threads wait for `written`. Without this count, each direct transfer would make a system call even when
    /// there is no thread to wake.
    waiting: usize,
    /// Why no further run is written. The runs stay, so that no read or commit exposes their blocks' old contents.
    failure: Option<String>,
}

type Locked<'a> = MutexGuard<'a, Queue>;

/// Consecutive bytes of the device that belong to one file.
#[derive(Debug)]
struct Run {
    /// A serial number, in the order in which runs were queued.
    ticket: u64,
    /// The glock (cluster lock) of the file.
    under: GlockName,
    bytes: Range<u64>,
    /// The size of its buffer.
    memory: usize,
    /// `None` while it is being written, and for a claim.
    data: Option<Buffer>,
}

impl Run {
    const fn len(&self) -> usize {
        (self.bytes.end - self.bytes.start) as usize
    }

    const fn overlaps(&self, bytes: &Range<u64>) -> bool {
        self.bytes.start < bytes.end && bytes.start < self.bytes.end
    }

    /// Copies bytes for the device's offset `at`, into a larger buffer if necessary.
    fn store(&mut self, at: u64, data: &[u8]) {
        let from = (at - self.bytes.start) as usize;
        let mut buffer = match self.data.take() {
            Some(buffer) if from + data.len() <= buffer.len() => buffer,
            old => {
                let is_small = from + data.len() <= SMALL_BUFFER_BYTES;
                let mut buffer = Buffer::new(if is_small {
                    SMALL_BUFFER_BYTES
                } else {
                    BUFFER_BYTES
                });
                old.inspect(|old| buffer[..from].copy_from_slice(&old[..from]));
                buffer
            }
        };
        buffer[from..][..data.len()].copy_from_slice(data);
        self.bytes.end = self.bytes.end.max(at + data.len() as u64);
        (self.memory, self.data) = (buffer.len(), Some(buffer));
    }

    fn can_take(&self, under: GlockName, bytes: &Range<u64>) -> bool {
        self.data.is_some()
            && self.under == under
            && (self.bytes.start..=self.bytes.end).contains(&bytes.start)
            && bytes.end - self.bytes.start <= BUFFER_BYTES as u64
    }
}

impl Queue {
    fn alive(&self) -> io::Result<()> {
        self.failure
            .as_deref()
            .map_or(Ok(()), |why| Err(io::Error::other(why)))
    }

    /// Returns a predicate that selects the runs that a background thread should write.
    fn due(&self) -> impl Fn(&Run) -> bool + use<> {
        let old = &self.runs[..self.runs.len().saturating_sub(STAYING_MAX)];
        let waiting = old.iter().filter(|run| run.data.is_some());
        let is_batch =
            waiting.map(|run| run.memory).sum::<usize>() >= BATCH_RUNS_MIN * SMALL_BUFFER_BYTES;
        let last = old.last().filter(|_| is_batch).map_or(0, |run| run.ticket);
        move |run| run.data.is_some() && (run.ticket <= last || run.len() > BUFFER_BYTES / 4 * 3)
    }

    fn has_due(&self) -> bool {
        self.failure.is_none() && self.runs.iter().any(self.due())
    }

    /// Returns whether a run or a claim is `wanted`.
    fn has(&self, wanted: impl Fn(&Run) -> bool) -> bool {
        self.runs.iter().chain(&self.claims).any(wanted)
    }

    fn has_room(&self) -> bool {
        self.runs.len() < RUNS_MAX
            && self.runs.iter().map(|run| run.memory).sum::<usize>() < memory_max()
    }

    fn begin_run(&mut self, under: GlockName, at: u64) -> usize {
        self.tickets += 1;
        self.runs.push(Run {
            ticket: self.tickets,
            under,
            bytes: at..at,
            memory: 0,
            data: None,
        });
        self.runs.len() - 1
    }
}

impl WriteBehind {
    pub(super) fn new(device: Arc<dyn Store>, guarded: Option<Arc<GuardedDevice>>) -> Arc<Self> {
        Arc::new(Self {
            device,
            guarded,
            queue: Mutex::default(),
            due: Condvar::new(),
            written: Condvar::new(),
            flushes: AtomicU64::new(0),
            flushed: AtomicU64::new(0),
            covering: AtomicU64::new(0),
            writes: AtomicU64::new(0),
        })
    }

    fn lock(&self) -> Locked<'_> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues whole blocks for byte `at` of the device. The caller holds `under` in EX.
    pub(super) fn put(self: &Arc<Self>, under: GlockName, at: u64, data: &[u8]) -> io::Result<()> {
        let mut pieces = (at..).step_by(BUFFER_BYTES).zip(data.chunks(BUFFER_BYTES));
        pieces.try_for_each(|(at, piece)| self.put_piece(under, at, piece))
    }

    fn put_piece(self: &Arc<Self>, under: GlockName, at: u64, data: &[u8]) -> io::Result<()> {
        let bytes = at..at + data.len() as u64;
        let mut queue = self.lock();
        let nth = loop {
            queue.alive()?;
            let host = queue
                .runs
                .iter()
                .rposition(|run| run.can_take(under, &bytes));
            let ticket = host.map(|nth| queue.runs[nth].ticket);
            let is_in_the_way = |run: &Run| run.overlaps(&bytes) && Some(run.ticket) != ticket;
            let fits = |&nth: &usize| {
                bytes.end - queue.runs[nth].bytes.start <= queue.runs[nth].memory as u64
            };
            if queue.has(is_in_the_way) {
                queue = self.advance(queue, is_in_the_way);
            } else if let Some(nth) = host.filter(fits) {
                break nth;
            } else if queue.has_room() {
                break host.unwrap_or_else(|| queue.begin_run(under, at));
            } else {
                queue = self.advance(queue, |_| true);
            }
        };
        queue.runs[nth].store(at, data);
        self.note_write();
        if queue.has_due() {
            self.call_writer(queue);
        }
        Ok(())
    }

    fn call_writer(self: &Arc<Self>, mut queue: Locked<'_>) {
        if queue.idle > 0 {
            drop(queue);
            self.due.notify_one();
        } else if queue.writers < WRITERS_MAX {
            let this = Arc::clone(self);
            let thread = std::thread::Builder::new().name("write-behind".into());
            // If no thread can be started, the waiting threads do the writing.
            queue.writers += usize::from(thread.spawn(move || this.work()).is_ok());
        }
    }

    fn work(&self) {
        let mut queue = self.lock();
        loop {
            queue.idle += 1;
            let woken = self
                .due
                .wait_timeout_while(queue, IDLE_MAX, |queue| !queue.has_due());
            queue = woken.unwrap_or_else(PoisonError::into_inner).0;
            queue.idle -= 1;
            if !queue.has_due() {
                break;
            }
            let due = queue.due();
            queue = self.advance(queue, due);
        }
        queue.writers -= 1;
    }

    /// Claims the bytes of a direct transfer. Returns `None` if a run overlaps them.
    pub(super) fn try_claim(self: &Arc<Self>, under: GlockName, parts: &[Part]) -> Option<Claim> {
        let mut queue = self.lock();
        let ranges = parts.iter().map(|&(at, buffer)| at..at + buffer.len as u64);
        if ranges
            .clone()
            .any(|bytes| queue.runs.iter().any(|run| run.overlaps(&bytes)))
        {
            return None;
        }
        queue.tickets += 1;
        let ticket = queue.tickets;
        queue.claims.extend(ranges.map(|bytes| Run {
            ticket,
            under,
            bytes,
            memory: 0,
            data: None,
        }));
        Some(Claim {
            queue: Arc::clone(self),
            ticket,
        })
    }

    /// Works like [`Self::try_claim`], but first writes the overlapping runs.
    pub(super) fn claim(self: &Arc<Self>, under: GlockName, parts: &[Part]) -> io::Result<Claim> {
        loop {
            if let Some(claim) = self.try_claim(under, parts) {
                return Ok(claim);
            }
            self.drain_parts(parts)?;
        }
    }

    fn drain_parts(&self, parts: &[Part]) -> io::Result<()> {
        self.drain(|run| {
            parts
                .iter()
                .any(|&(at, buffer)| run.overlaps(&(at..at + buffer.len as u64)))
        })
    }

    /// Hands the run that consists of these bytes to the caller, which writes it directly, bypassing all wrappers of
    /// the device.
    pub(super) fn take_run(self: &Arc<Self>, at: u64, len: usize) -> Option<TakenRun> {
        let mut queue = self.lock();
        queue.alive().ok()?;
        let bytes = at..at + len as u64;
        let run = queue.runs.iter_mut().find(|run| run.bytes == bytes)?;
        let (ticket, data) = (run.ticket, run.data.take()?);
        drop(queue);
        let taken = TakenRun {
            queue: Arc::clone(self),
            ticket,
            buffer: RawBuf { len, ..data.raw() },
            data: Some(data),
            is_written: false,
        };
        self.device.may_bypass(at, len, true).then_some(taken)
    }

    /// Writes a batch of the `wanted` runs, or waits for a transfer to end if other threads are writing them all.
    fn advance<'a>(&'a self, mut queue: Locked<'a>, wanted: impl Fn(&Run) -> bool) -> Locked<'a> {
        let (mut taken, mut parts, mut bytes) = (Vec::new(), Vec::new(), 0);
        for run in queue.runs.iter_mut().filter(|run| wanted(run)) {
            if bytes < BATCH_BYTES_MAX
                && let Some(data) = run.data.take()
            {
                bytes += run.len();
                parts.push((
                    run.bytes.start,
                    RawBuf {
                        len: run.len(),
                        ..data.raw()
                    },
                ));
                taken.push((run.ticket, data));
            }
        }
        if taken.is_empty() {
            queue.waiting += 1;
            queue = self
                .written
                .wait(queue)
                .unwrap_or_else(PoisonError::into_inner);
            queue.waiting -= 1;
            return queue;
        }
        drop(queue);
        let written = transfer_all(
            &*self.device,
            self.guarded.as_ref(),
            &parts,
            Direction::Write,
        );
        let tickets = Vec::from_iter(taken.into_iter().map(|(ticket, _)| ticket));
        let mut queue = self.lock();
        match written {
            Ok(()) => queue
                .runs
                .retain(|run| tickets.binary_search(&run.ticket).is_err()),
            Err(error) => queue.failure = Some(error.to_string()),
        }
        self.written.notify_all();
        queue
    }

    /// Waits until the device has the `wanted` runs, apart from those that are queued later.
    fn drain(&self, wanted: impl Fn(&Run) -> bool) -> io::Result<()> {
        let mut queue = self.lock();
        let last = queue.tickets;
        let wanted = |run: &Run| run.ticket <= last && wanted(run);
        while queue.has(wanted) {
            queue.alive()?;
            queue = self.advance(queue, wanted);
        }
        Ok(())
    }

    pub(super) fn drain_under(&self, under: GlockName) -> io::Result<()> {
        self.drain(|run| run.under == under)
    }

    fn drain_at(&self, at: u64, bufs: &[RawBuf]) -> io::Result<()> {
        let bytes = at..at + bufs.iter().map(|buf| buf.len as u64).sum::<u64>();
        self.drain(|run| run.overlaps(&bytes))
    }

    /// Reads into aligned memory, without any I/O if one run has all the bytes.
    pub(super) fn read_exact(&self, at: u64, to: &mut [u8]) -> io::Result<()> {
        let len = to.len();
        let has_all = |run: &&Run| run.bytes.start <= at && at + len as u64 <= run.bytes.end;
        if let Some(run) = self.lock().runs.iter().find(has_all)
            && let Some(data) = &run.data
        {
            to.copy_from_slice(&data[(at - run.bytes.start) as usize..][..len]);
            return Ok(());
        }
        let addr = to.as_mut_ptr() as usize;
        match self.read(at, &[RawBuf { addr, len }])? == len {
            true => Ok(()),
            false => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    /// Transfers all parts at once, each after the queued bytes that it overlaps.
    pub(super) fn transfer_all(&self, parts: &[Part], direction: Direction) -> io::Result<()> {
        self.drain_parts(parts)?;
        self.transfer_past(parts, direction)
    }

    fn transfer_past(&self, parts: &[Part], direction: Direction) -> io::Result<()> {
        transfer_all(&*self.device, self.guarded.as_ref(), parts, direction)?;
        if direction == Direction::Write {
            self.note_write();
        }
        Ok(())
    }

    /// Runs `first`, then flushes, unless another flush has both started and finished meanwhile.
    pub(super) fn flush_with(&self, first: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let begun = self.flushes.load(Ordering::SeqCst);
        first()?;
        match self.flushed.load(Ordering::SeqCst) > begun {
            true => Ok(()),
            false => self.flush(),
        }
    }

    /// Returns whether there is a write that is covered neither by a finished flush nor by a flush in progress.
    pub(super) fn needs_flush(&self) -> bool {
        self.covering.load(Ordering::SeqCst) > self.flushes.load(Ordering::SeqCst)
    }

    /// Counts the writes that were queued or have ended.
    pub(super) fn writes(&self) -> u64 {
        self.writes.load(Ordering::SeqCst)
    }

    pub(super) fn note_write(&self) {
        let next = self.flushes.load(Ordering::SeqCst) + 1;
        self.covering.fetch_max(next, Ordering::SeqCst);
        self.writes.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns how many bytes are queued, unless a flush has made all writes durable.
    pub(super) fn unflushed_bytes(&self) -> Option<usize> {
        let is_due = self.covering.load(Ordering::SeqCst) > self.flushed.load(Ordering::SeqCst);
        is_due.then(|| self.lock().runs.iter().map(Run::len).sum())
    }

    pub(super) fn has(&self, under: GlockName) -> bool {
        self.lock().runs.iter().any(|run| run.under == under)
    }

    /// Prevents all further writes of queued runs.
    pub(super) fn stop(&self, why: &str) {
        self.lock().failure.get_or_insert_with(|| why.into());
        self.written.notify_all();
    }
}

/// A claim prevents the blocks of a direct transfer from being reused, and the file's glock from moving to another
/// node.
pub(super) struct Claim {
    pub(super) queue: Arc<WriteBehind>,
    ticket: u64,
}

impl Claim {
    pub(super) fn transfer(self, parts: &[Part], direction: Direction) -> io::Result<()> {
        self.queue.transfer_past(parts, direction)
    }

    /// See [`Store::may_bypass`].
    pub(super) fn may_bypass(&self, (at, buffer): Part, writes: bool) -> bool {
        self.queue.device.may_bypass(at, buffer.len, writes)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut queue = self.queue.lock();
        queue.claims.retain(|claim| claim.ticket != self.ticket);
        if queue.waiting > 0 {
            self.queue.written.notify_all();
        }
    }
}

/// A run that the caller of `take_run` is writing. If the write does not succeed, the run goes back into the queue.
pub(super) struct TakenRun {
    queue: Arc<WriteBehind>,
    ticket: u64,
    data: Option<Buffer>,
    pub(super) buffer: RawBuf,
    pub(super) is_written: bool,
}

impl Drop for TakenRun {
    fn drop(&mut self) {
        let mut queue = self.queue.lock();
        let nth = queue.runs.iter().position(|run| run.ticket == self.ticket);
        let nth = nth.expect("only its writer removes a run");
        match self.is_written {
            true => drop(queue.runs.remove(nth)),
            false => queue.runs[nth].data = self.data.take(),
        }
        self.queue.written.notify_all();
    }
}

impl Store for WriteBehind {
    fn size(&self) -> u64 {
        self.device.size()
    }

    fn read(&self, offset: u64, bufs: &[RawBuf]) -> io::Result<usize> {
        self.drain_at(offset, bufs)?;
        self.device.read(offset, bufs)
    }

    fn write(&self, offset: u64, bufs: &[RawBuf]) -> io::Result<usize> {
        self.drain_at(offset, bufs)?;
        let written = self.device.write(offset, bufs)?;
        self.note_write();
        Ok(written)
    }

    fn flush(&self) -> io::Result<()> {
        let number = self.flushes.fetch_add(1, Ordering::SeqCst) + 1;
        self.drain(|_| true)?;
        self.device.flush()?;
        self.flushed.fetch_max(number, Ordering::SeqCst);
        Ok(())
    }

    fn discard(&self, offset: u64, len: u64) -> io::Result<()> {
        self.device.discard(offset, len)
    }

    fn zero(&self, offset: u64, len: u64) -> io::Result<()> {
        self.drain(|run| run.overlaps(&(offset..offset + len)))?;
        self.device.zero(offset, len)?;
        self.note_write();
        Ok(())
    }

    fn may_bypass(&self, offset: u64, len: usize, writes: bool) -> bool {
        let bytes = offset..offset + len as u64;
        let is_queued = self.lock().has(|run| run.overlaps(&bytes));
        !is_queued && self.device.may_bypass(offset, len, writes)
    }

    fn is_read_only(&self) -> bool {
        self.device.is_read_only()
    }

    fn alignment(&self) -> usize {
        self.device.alignment()
    }
}
