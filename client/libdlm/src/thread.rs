//! The thread that `dlm_ls_pthread_init` starts to run a lockspace's callbacks.

use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU64, Ordering::SeqCst};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{process, ptr};

use dlm_socket::EVENT_BYTES;
use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};
use rustix::io::{Errno, Result, ioctl_fionread, retry_on_intr, write};

use crate::status_block;

/// Starts and stops the callback thread. It uses no mutex, because a `fork` could leave one locked.
#[derive(Default)]
pub(crate) struct Dispatcher(AtomicPtr<Running>);

struct Running {
    /// The id of the process that runs the thread. A child process inherits this struct, but not the thread.
    process: u32,
    thread: JoinHandle<()>,
    shared: Arc<Shared>,
}

struct Shared {
    wake: OwnedFd,
    stops: AtomicBool,
    /// The thread is reading an event or running its callback.
    is_busy: AtomicBool,
    delivered: AtomicU64,
}

impl Dispatcher {
    fn running(&self) -> Option<&Running> {
        // SAFETY: only `stop` frees `Running`, and it consumes the dispatcher.
        unsafe { self.0.load(SeqCst).as_ref() }.filter(|it| it.process == process::id())
    }

    pub(crate) fn start(&self, events: BorrowedFd<'_>) -> Result<()> {
        let inherited = self.0.load(SeqCst);
        if self.running().is_some() {
            return Err(Errno::EXIST);
        }
        let shared = Arc::new(Shared {
            wake: eventfd(0, EventfdFlags::CLOEXEC)?,
            stops: AtomicBool::new(false),
            is_busy: AtomicBool::new(false),
            delivered: AtomicU64::new(0),
        });
        let (for_thread, events) = (Arc::clone(&shared), events.as_raw_fd());
        // Use the C library's default stack size, which the program's callbacks may rely on.
        let builder = thread::Builder::new().stack_size(8 << 20);
        let thread = builder.spawn(move || for_thread.run(events));
        let new = Box::into_raw(Box::new(Running {
            process: process::id(),
            thread: thread.map_err(|_| Errno::AGAIN)?,
            shared,
        }));
        if self
            .0
            .compare_exchange(inherited, new, SeqCst, SeqCst)
            .is_err()
        {
            Self(AtomicPtr::new(new)).stop();
            return Err(Errno::EXIST);
        }
        Ok(())
    }

    /// Ends the thread after its current callback. That callback may itself be the caller.
    pub(crate) fn stop(self) {
        if self.running().is_none() {
            return;
        }
        // SAFETY: `start` made the box.
        let running = unsafe { Box::from_raw(self.0.swap(ptr::null_mut(), SeqCst)) };
        running.shared.stops.store(true, SeqCst);
        let _ = write(&running.shared.wake, &1_u64.to_ne_bytes());
        if running.thread.thread().id() != thread::current().id() {
            let _ = running.thread.join();
        }
    }

    /// Waits until the events that are in the pipe now have been delivered.
    pub(crate) fn catch_up(&self, events: BorrowedFd<'_>) {
        let Some(Running { thread, shared, .. }) = self.running() else {
            return;
        };
        let waiting = || ioctl_fionread(events).unwrap_or(0) / EVENT_BYTES as u64;
        if thread.thread().id() == thread::current().id() {
            // SAFETY: the program keeps its addresses valid.
            let _ = unsafe { status_block::dispatch(events) };
            return;
        }
        let last = waiting() + shared.delivered.load(SeqCst) + 1;
        while shared.delivered.load(SeqCst) < last && (waiting() > 0 || shared.is_busy.load(SeqCst))
        {
            thread::sleep(Duration::from_micros(20));
        }
    }
}

impl Shared {
    fn run(&self, events: RawFd) {
        // SAFETY: the lockspace sets `stops` before it closes the pipe.
        let events = unsafe { BorrowedFd::borrow_raw(events) };
        while !self.stops.load(SeqCst) {
            self.is_busy.store(true, SeqCst);
            let next = dlm_socket::next_event(events);
            if let Ok(Some(event)) = &next {
                // SAFETY: the program keeps its addresses valid.
                unsafe { status_block::deliver(event) };
                self.delivered.fetch_add(1, SeqCst);
                continue;
            }
            self.is_busy.store(false, SeqCst);
            let mut both = [
                PollFd::new(&events, PollFlags::IN),
                PollFd::new(&self.wake, PollFlags::IN),
            ];
            if next.is_err() || retry_on_intr(|| poll(&mut both, None)).is_err() {
                break;
            }
        }
        self.is_busy.store(false, SeqCst);
    }
}
