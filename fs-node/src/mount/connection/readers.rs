//! Lets the thread that has read a FUSE request from `/dev/fuse` also serve that request, as in the leader/followers
//! pattern. This avoids waking a second thread for each request.
//!
//! Requests must keep their order, so only one thread, the *reader*, reads at a time. But serving a request may block,
//! and the next request must not have to wait for that. So before the reader serves a request, it adds `/dev/fuse` to
//! an epoll set on which a *spare* thread sleeps. If another request arrives meanwhile, the spare thread wakes up and
//! becomes the reader.
//!
//! ```text
//! first thread                        spare thread
//! reads and queues a request          sleeps in epoll, whose set is empty
//! adds /dev/fuse to the epoll set
//! serves the request, and blocks      wakes for the next request, and removes /dev/fuse from the set
//! replies, and becomes a spare        reads and queues the next request
//! ```
//!
//! The threads belong to the crate `fuser`, in which each thread reads again as soon as its handler returns. A spare
//! thread therefore has to sleep inside its last handler. All threads read at once until they have run their first
//! handler, so the first [`THREADS`] requests of a mount are unordered. That is harmless, because they come too early
//! for a race on an open file.
//!
//! At the end of a handler, the reader may poll for the next request before it returns to `read` (`polling.rs`).

use std::cell::RefCell;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::runtime::Handle;

use super::polling::{Backoff, Poller};
use crate::mount::callers::caller::OwnThread;

/// The number of fuser's threads. If no spare thread is left, the reader passes requests to a thread pool.
pub(crate) const THREADS: usize = 4;

/// How often a thread tries again to add an epoll watch that the user's limit has refused.
const WATCH_RETRY: Duration = Duration::from_millis(10);

type Job = Box<dyn FnOnce() + Send>;

pub(crate) struct Readers {
    pub(crate) device: OwnedFd,
    epoll: OwnedFd,
    poller: Option<Poller>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// How many threads have received a request. Until its first request, a thread reads even if it is not `reader`.
    started: usize,
    reader: Option<OwnThread>,
    spares: usize,
    /// Whether the reader has queued its last request, and is polling for the next.
    is_polling: bool,
    backoff: Backoff,
    /// Whether the mount is gone, so that no thread may sleep in a handler (`fuse/unmounting.rs`).
    is_unmounted: bool,
}

/// One of fuser's threads.
struct Thread {
    readers: Arc<Readers>,
    id: OwnThread,
    /// Whether the thread's handler may still accept a `job`, which requires a spare thread. If the handover to the
    /// spare thread fails, the job runs in its pool.
    may_serve: bool,
    job: Option<(Job, Handle)>,
}

thread_local!(static THREAD: RefCell<Option<Thread>> = const { RefCell::new(None) });

/// A guard that lives as long as a request's handler. Dropping it serves the request, and then waits until this thread
/// becomes the reader again.
pub(crate) struct HandlerGuard {
    is_first: bool,
}

impl Readers {
    pub(crate) fn new(device: OwnedFd, poll_max: Duration) -> io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        // Until there is a reader, only this epoll watch tells the spare threads that the connection has ended.
        epoll::add(&epoll, &device, EventData::new_u64(0), EventFlags::empty())?;
        Ok(Self {
            device,
            epoll,
            poller: Poller::new(poll_max),
            state: Mutex::default(),
        })
    }

    /// Returns whether the daemon has read and queued every request that the kernel has sent.
    pub(crate) fn has_read_all(&self) -> bool {
        let state = self.state.lock();
        // A polling reader needs this mutex before it can read.
        if state.is_polling {
            return !self.has_event(PollFlags::IN);
        }
        let reader = state.reader;
        drop(state);
        let is_waiting = |thread: OwnThread| thread.is_asleep_in(libc::SYS_read);
        reader.map_or_else(
            || !self.has_event(PollFlags::IN) && self.state.lock().reader.is_none(),
            is_waiting,
        )
    }

    /// Returns whether the connection or the mount has ended. fuser reports that only when no thread serves a request
    /// any more.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_event(PollFlags::ERR) || self.state.lock().is_unmounted
    }

    /// Wakes all spare threads, and lets them return from their handlers. The mount must be gone.
    pub(crate) fn dismiss_spares(&self) {
        let mut state = self.state.lock();
        state.is_unmounted = true;
        // `/dev/fuse` is always ready for writing.
        let (data, flags) = (EventData::new_u64(0), EventFlags::OUT);
        let _ = epoll::delete(&self.epoll, &self.device);
        while epoll::add(&self.epoll, &self.device, data, flags).is_err() {
            sleep(WATCH_RETRY);
        }
    }

    /// Returns whether `id` is the reader, and a request is waiting for it.
    pub(crate) fn has_request_for(&self, id: OwnThread) -> bool {
        let is_reader = self.state.lock().reader == Some(id);
        is_reader && self.has_event(PollFlags::IN)
    }

    fn has_event(&self, event: PollFlags) -> bool {
        let mut device = [PollFd::new(&self.device, event)];
        poll(&mut device, Some(&Timespec::default())).is_ok() && device[0].revents().contains(event)
    }

    pub(crate) fn begin_handler(self: &Arc<Self>) -> HandlerGuard {
        THREAD.with_borrow_mut(|thread| {
            let is_first = thread.is_none();
            let thread = thread.get_or_insert_with(|| Thread {
                readers: Arc::clone(self),
                id: OwnThread::current(),
                may_serve: false,
                job: None,
            });
            thread.may_serve = !is_first && self.state.lock().spares > 0;
            HandlerGuard { is_first }
        })
    }

    /// Makes the next request wake a spare thread, if `id` is the reader. Fails at the user's limit on epoll watches.
    pub(crate) fn hand_over(&self, id: OwnThread) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.reader == Some(id) && !state.is_unmounted {
            let flags = EventFlags::IN | EventFlags::ONESHOT;
            epoll::add(&self.epoll, &self.device, EventData::new_u64(0), flags)?;
            state.reader = None;
        }
        Ok(())
    }

    /// Polls for the next request, if `id` is the reader and polling is likely to pay.
    fn poll_for_request(&self, id: OwnThread) {
        let Some(poller) = &self.poller else { return };
        let mut state = self.state.lock();
        if state.reader != Some(id) || !state.backoff.is_due() {
            return;
        }
        state.is_polling = true;
        drop(state);
        let has_found_request = poller.poll(|| self.has_event(PollFlags::IN));
        let mut state = self.state.lock();
        state.is_polling = false;
        state.backoff.note(has_found_request);
    }

    /// Makes `id` the reader. If another thread is the reader, sleeps as a spare if `may_wait`, and otherwise returns.
    fn take_over(&self, id: OwnThread, may_wait: bool) {
        let mut state = self.state.lock();
        while state.started < THREADS || state.reader.is_some() || state.is_unmounted {
            if state.reader == Some(id) || !may_wait || state.is_unmounted {
                return;
            }
            state.spares += 1;
            drop(state);
            let _ = epoll::wait(&self.epoll, &mut [MaybeUninit::uninit()], None);
            state = self.state.lock();
            state.spares -= 1;
            if state.started < THREADS && self.has_event(PollFlags::ERR) {
                state.started = THREADS;
            }
        }
        // A watch without events would still wake a spare thread for every request.
        let _ = epoll::delete(&self.epoll, &self.device);
        state.reader = Some(id);
    }
}

/// Runs a job at the end of this thread's handler if it can, and otherwise in `pool`.
pub(crate) fn run(job: Job, pool: &Handle) {
    THREAD.with_borrow_mut(|thread| match thread {
        Some(thread) if thread.may_serve => {
            (thread.job, thread.may_serve) = (Some((job, pool.clone())), false)
        }
        _ => drop(pool.spawn_blocking(job)),
    });
}

/// Returns this thread if it is the reader in a handler, and a spare thread could take over.
pub(crate) fn replaceable_reader() -> Option<OwnThread> {
    THREAD.with_borrow(|thread| thread.as_ref().filter(|it| it.may_serve).map(|it| it.id))
}

/// Returns this thread if it is one of fuser's.
pub(crate) fn this_thread() -> Option<OwnThread> {
    THREAD.with_borrow(|thread| thread.as_ref().map(|it| it.id))
}

/// Returns whether this thread will serve a request at the end of its handler.
pub(crate) fn has_job() -> bool {
    THREAD.with_borrow(|thread| thread.iter().any(|it| it.job.is_some()))
}

/// Makes this thread the reader again, if there is no reader. A job calls this just before it replies, so that the
/// program's next request wakes no spare thread. The job must not block afterwards, because no other thread reads.
pub(crate) fn resume_reading() {
    THREAD.with_borrow(|thread| {
        thread
            .iter()
            .for_each(|it| it.readers.take_over(it.id, false))
    });
}

/// Ends a handler that has no [`HandlerGuard`], by polling for the next request.
pub(crate) fn poll_for_request() {
    THREAD.with_borrow(|thread| {
        if let Some(thread) = thread {
            thread.readers.poll_for_request(thread.id);
        }
    });
}

impl Drop for HandlerGuard {
    fn drop(&mut self) {
        let (readers, id, job) = THREAD.with_borrow_mut(|thread| {
            let thread = thread.as_mut().expect("`begin_handler` has set the thread");
            thread.may_serve = false;
            (Arc::clone(&thread.readers), thread.id, thread.job.take())
        });
        readers.state.lock().started += usize::from(self.is_first);
        match job {
            // As in a pool, a panic only fails the request.
            Some((job, _)) if readers.hand_over(id).is_ok() => {
                drop(catch_unwind(AssertUnwindSafe(job)))
            }
            Some((job, pool)) => drop(pool.spawn_blocking(job)),
            None => {}
        }
        readers.take_over(id, true);
        readers.poll_for_request(id);
    }
}

impl Drop for Thread {
    /// Lets the next spare thread find that the connection has ended.
    fn drop(&mut self) {
        while self.readers.hand_over(self.id).is_err() {
            sleep(WATCH_RETRY);
        }
    }
}
