//! Runs direct reads and writes (`direct.rs`) with Linux AIO, so that no thread has to wait for each transfer.
//!
//! Two threads do the work. The *reader* is the thread that reads requests from `/dev/fuse`, and it also prepares their
//! transfers. Each submission to the device wakes several threads, so the reader collects transfers in a *batch* for as
//! long as more requests are waiting. The *reaper* collects the completed transfers, and replies to their requests.
//!
//! Either thread can block in the kernel, which would stall all other requests. So each thread is monitored:
//!
//! - The reader can block in a submission, if the device's queue is full or an allocation has to wait. The reaper then
//!   lets a spare thread take over as the reader.
//! - The reader can fall asleep with an unsubmitted batch. This happens if it has seen that another request is waiting,
//!   but the kernel withdraws that request, for example after a signal. The reaper then gives each request of the batch
//!   a thread of its own.
//! - The reaper can block in a reply, if the read's buffer is a page of a file and the kernel has locked that page. The
//!   thread that monitors the mount then starts another reaper.

use std::io;
use std::mem::take;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use fs_node_filesystem::for_mount::{Aio, Transfer, stop_point};

use super::{Contents, Queue, Submitted, Threads};
use crate::mount::callers::caller::OwnThread;
use crate::mount::connection::readers::{has_job, replaceable_reader, this_thread};
use crate::mount::tasks::Spawn;

/// How long the reader may take for a submission, and how often the reaper checks that.
const SUBMISSION_MAX: Duration = Duration::from_millis(5);

/// The maximum number of transfers in flight.
const DEPTH_MAX: usize = 256;

/// A batch is submitted once it has this many transfers or bytes, so that the device works while the next one fills.
const BATCH_TRANSFERS: usize = 8;
const BATCH_BYTES: usize = 256 << 10;

/// How long an idle reaper waits before it exits, and how long a reaper may take for its replies before it is replaced.
const REAPER_PATIENCE: Duration = Duration::from_millis(100);

impl Submitted {
    /// Replies to the request. If its transfer has failed, was short or has outlasted the lease, gives the request a
    /// thread instead.
    fn end(self, io: Transfer, result: &io::Result<usize>) {
        match (io.end(result), self) {
            (true, Self::Read(read, data)) => read.answer(data),
            (true, Self::Overwrite(write, job) | Self::Queued(write, job)) => write.answer(job),
            (false, Self::Read(read, _)) => read.serve_on_thread(),
            (false, Self::Overwrite(write, job)) => write.serve_on_thread(job),
            (false, Self::Queued(write, job)) => write.drain_on_thread(job),
        }
    }
}

/// A guard that the reader holds while it prepares or submits transfers. The reaper monitors the reader meanwhile, so
/// the reader may block.
pub(super) struct Submitter<'a> {
    contents: &'a Contents,
    thread: OwnThread,
}

impl Submitter<'_> {
    /// Adds a transfer to the batch, which [`Contents::submit_batch`] looks at when the request's handler ends.
    pub(crate) fn submit(self, io: Transfer, request: Submitted) {
        let queue = &self.contents.submitted;
        let mut threads = queue.threads.lock();
        if threads.batch_of.is_some_and(|it| it.0 != self.thread) {
            queue.give_up(take(&mut threads.batch));
        }
        threads.batch.push((io, request));
        threads.batch_of = Some((self.thread, Instant::now()));
    }
}

impl Queue {
    /// Makes the reaper complete transfers that were never submitted. Their requests then get threads, as after any
    /// short transfer.
    fn give_up(&self, unsent: Vec<(Transfer, Submitted)>) {
        self.ended
            .lock()
            .extend(unsent.into_iter().map(|it| (it, Ok(0))));
    }
}

impl Drop for Submitter<'_> {
    fn drop(&mut self) {
        let mut threads = self.contents.submitted.threads.lock();
        threads.submitting.retain(|it| it.0 != self.thread);
    }
}

impl Contents {
    /// Begins a submission, if this thread is the reader and a spare one could take over.
    pub(super) fn submitter(self: &Arc<Self>) -> Option<Submitter<'_>> {
        let thread = replaceable_reader()?;
        let transfers = self.submitted.transfers.get_or_init(|| {
            let warn = |error: &io::Error| {
                tracing::warn!(%error, "cannot set up Linux AIO, so each direct read and write needs its own thread, which is slower; raise fs.aio-max-nr, and allow the system call io_setup");
            };
            Aio::new(DEPTH_MAX).inspect_err(warn).ok()
        });
        transfers.as_ref()?;
        Some(self.watch(thread, &mut self.submitted.threads.lock()))
    }

    fn watch(self: &Arc<Self>, thread: OwnThread, threads: &mut Threads) -> Submitter<'_> {
        threads.submitting.push((thread, Instant::now()));
        if threads.reaped_at.is_none() {
            self.start_reaper(threads);
        }
        Submitter {
            contents: self,
            thread,
        }
    }

    /// Submits this thread's batch, unless the batch has room and the thread is about to read another request.
    pub(crate) fn submit_batch(self: &Arc<Self>) {
        let (Some(Some(transfers)), Some(thread)) = (self.submitted.transfers.get(), this_thread())
        else {
            return;
        };
        let mut threads = self.submitted.threads.lock();
        if threads.batch.is_empty() || threads.batch_of.is_none_or(|it| it.0 != thread) {
            return;
        }
        let bytes: usize = threads
            .batch
            .iter()
            .map(|it| it.0.submission().bytes())
            .sum();
        let has_room = threads.batch.len() < BATCH_TRANSFERS && bytes < BATCH_BYTES;
        // If this thread is about to serve a request itself, that may take long, and the batch must not wait for it.
        if has_room && !has_job() && self.connection.kernel().readers.has_request_for(thread) {
            return;
        }
        let batch = take(&mut threads.batch);
        let watched = self.watch(thread, &mut threads);
        drop(threads);
        let count = batch.len();
        let refused = transfers.submit(batch, |it| it.0.submission());
        (self.counters.submitted).fetch_add((count - refused.len()) as u64, Ordering::Relaxed);
        drop(watched);
        for (io, request) in refused {
            request.end(io, &Ok(0));
        }
    }

    pub(crate) fn replace_stuck_reaper(self: &Arc<Self>) {
        let mut threads = self.submitted.threads.lock();
        if (threads.reaped_at).is_some_and(|at| at.elapsed() > REAPER_PATIENCE) {
            self.start_reaper(&mut threads);
        }
    }

    fn start_reaper(self: &Arc<Self>, threads: &mut Threads) {
        threads.reaper += 1;
        threads.reaped_at = Some(Instant::now());
        let number = threads.reaper;
        self.spawn_apart(move |contents, _| contents.reap(number));
    }

    /// Runs the reaper. The daemon does not count as idle while the reaper runs, and so is never idle while a transfer
    /// is in flight.
    fn reap(&self, number: u64) {
        let queue = &self.submitted;
        let Some(Some(transfers)) = queue.transfers.get() else {
            return;
        };
        let mut ended = Vec::new();
        let mut worked_at = Instant::now();
        let next = || queue.ended.lock().pop_front();
        loop {
            let mut has_worked = false;
            while let Some(((io, request), result)) = next() {
                // As in a pool, a panic only fails the request.
                drop(catch_unwind(AssertUnwindSafe(|| request.end(io, &result))));
                has_worked = true;
            }
            let mut threads = queue.threads.lock();
            let now = Instant::now();
            if threads.reaper != number {
                return;
            }
            if has_worked {
                worked_at = now;
            } else if now - worked_at > REAPER_PATIENCE
                && threads.submitting.is_empty()
                && threads.batch.is_empty()
                && transfers.is_empty()
                && queue.ended.lock().is_empty()
            {
                threads.reaped_at = None;
                return;
            }
            threads.reaped_at = Some(now);
            // The mutex keeps the thread from going back to its read, so there are never two readers.
            for &(thread, _) in threads
                .submitting
                .iter()
                .filter(|it| now - it.1 > SUBMISSION_MAX)
            {
                let _ = self.connection.kernel().readers.hand_over(thread);
            }
            let is_overdue =
                |(_, prepared_at): (OwnThread, Instant)| now - prepared_at > SUBMISSION_MAX;
            if !threads.batch.is_empty() && threads.batch_of.is_some_and(is_overdue) {
                queue.give_up(take(&mut threads.batch));
                continue;
            }
            drop(threads);
            stop_point("before-reaping");
            transfers.wait(SUBMISSION_MAX, &mut ended);
            queue.ended.lock().extend(ended.drain(..));
        }
    }
}
