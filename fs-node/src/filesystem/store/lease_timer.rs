//! Lets a write begin only under the session's lease, and has the kernel enforce that.
//!
//! A process can be stopped between reading the clock and its system call. So while a write is under way, a POSIX timer
//! is set for the lease's end. It sends SIGKILL, which also ends a stopped process. A process that is not writing has
//! no such gap, because its next write must read the clock again. Its timer is off, and it outlives its lease.
//!
//! A node that may *pause* (wait for a renewal after its lease has expired) has to outlive a write that hangs, since
//! one outage often cuts off both the servers and the storage. So if the process still runs when no write may begin any
//! more, it *bars* the device: it replaces its descriptor with one that fails all writes, and turns the timer off. That
//! stops the same writes as SIGKILL: all that have not entered the kernel.
//!
//! The kernel drops a timer's SIGKILL if the process is PID 1 of a container. There each writing thread also gets a
//! timer of its own, whose signal the thread must handle before it runs any other code. The handler exits.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use std::{io, mem, process, ptr, thread};

use dlm_locks::{Client, Lease};
use rustix::time::{ClockId, clock_gettime};

use super::DeviceFile;
use crate::filesystem::stop_points::stop_point;

/// No write begins in the last `1 / PARTS` of a lease. Writes in progress can then finish, so that a node that is cut
/// off is not killed.
const PARTS: u32 = 8;

/// How many times per lease the timer's thread moves the timer while a write hangs.
const UPDATES_PER_LEASE: u32 = 16;

/// The interval at which a waiting thread rechecks the lease or the writes.
const POLL: Duration = Duration::from_millis(5);

/// Replaces `POLL` after the lease has expired, when hundreds of threads may wait for a long time.
const PAUSED_POLL: Duration = Duration::from_millis(50);

/// Ends the process if a write may still begin when a session's lease ends.
#[doc(hidden)]
pub struct LeaseTimer {
    client: Client,
    device: Option<Arc<DeviceFile>>,
    is_init: bool,
    state: Mutex<State>,
}

struct State {
    writes: usize,
    is_barred: bool,
    /// How many times the device was barred.
    bars: u64,
    /// The `CLOCK_BOOTTIME` value for which all timers are set, or zero if they are off.
    set_for: Duration,
    of_process: Timer,
    of_threads: Vec<Timer>,
}

/// Allows the thread that obtained it to write, until it is dropped.
#[doc(hidden)]
pub struct Permit {
    timer: Arc<LeaseTimer>,
    of_thread: Option<usize>,
    bars: u64,
}

impl LeaseTimer {
    /// Starts the thread that moves the timer along with the lease.
    ///
    /// # Errors
    /// If the session has ended, or the process can have no more timers or threads.
    pub fn start(client: &Client) -> io::Result<Arc<Self>> {
        Self::start_for(client, None)
    }

    /// Works like [`Self::start`], and spares the process if it can bar the `device` in time.
    pub(super) fn start_for(
        client: &Client,
        device: Option<Arc<DeviceFile>>,
    ) -> io::Result<Arc<Self>> {
        let whole = client.lease().map_err(io::Error::other)?.whole;
        let is_init = process::id() == 1;
        if is_init {
            // SAFETY: the handler only calls `_exit`, which is safe in a handler.
            unsafe { libc::signal(libc::SIGRTMAX(), exit as *const () as libc::sighandler_t) };
        }
        let state = Mutex::new(State {
            writes: 0,
            is_barred: false,
            bars: 0,
            set_for: Duration::ZERO,
            of_process: Timer::new(libc::SIGEV_SIGNAL, libc::SIGKILL)?,
            of_threads: Vec::new(),
        });
        let this = Arc::new(Self {
            client: client.clone(),
            device,
            is_init,
            state,
        });
        let weak = Arc::downgrade(&this);
        let thread = thread::Builder::new().name("lease-timer".into());
        thread.spawn(move || Self::follow(&weak, whole))?;
        Ok(this)
    }

    fn follow(this: &Weak<Self>, whole: Duration) {
        let mut pause = whole / UPDATES_PER_LEASE;
        loop {
            thread::sleep(pause);
            let Some(this) = this.upgrade() else { return };
            let (mut state, lease) = (this.state(), this.client.lease().ok());
            let usable = lease.map(time_for_writes).filter(|left| !left.is_zero());
            pause = usable.unwrap_or(whole).min(whole / UPDATES_PER_LEASE);
            if state.writes == 0 || state.is_barred {
                continue;
            }
            // Since Linux 6.13, turning a timer off cancels the signal that a stopped thread has yet to handle.
            let has_fired = Duration::try_from(clock_gettime(ClockId::Boottime))
                .is_ok_and(|now| now >= state.set_for);
            if usable.is_none() && !has_fired && this.set_barred(true) {
                (state.is_barred, state.bars) = (true, state.bars + 1);
                state.set(Duration::ZERO);
                stop_point("after-barring");
            } else if let Some(lease) = lease {
                state.set(lease.ends);
            }
        }
    }

    fn set_barred(&self, is_barred: bool) -> bool {
        let device = self.device.as_ref();
        device.is_some_and(|device| device.set_barred(is_barred))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until the lease is `enough`. Fails if the session ends or `check` does.
    fn await_lease(
        &self,
        enough: fn(Lease) -> bool,
        check: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        loop {
            let lease = self.client.lease().map_err(io::Error::other)?;
            if enough(lease) {
                return Ok(());
            }
            check()?;
            thread::sleep(if runs(lease) { POLL } else { PAUSED_POLL });
        }
    }

    /// Waits until the lease is valid, which proves that the node has held its locks until now. Fails like
    /// [`Self::permit_unless`].
    pub(super) fn confirm(&self, check: impl Fn() -> io::Result<()>) -> io::Result<()> {
        self.await_lease(runs, check)
    }

    /// Works like [`Self::confirm`] if that needs no wait.
    pub(super) fn is_valid(&self) -> bool {
        self.client.lease().is_ok_and(runs)
    }

    /// Returns whether so little is left of the lease that no write may begin.
    #[must_use]
    pub fn is_ending(&self) -> bool {
        !self.client.lease().is_ok_and(has_time_for_a_write)
    }

    /// Permits one write. If the lease is about to end, waits for its renewal or the session's end.
    ///
    /// # Errors
    /// If the session has ended.
    pub fn permit(self: &Arc<Self>) -> io::Result<Permit> {
        self.permit_unless(|| Ok(()))
    }

    /// Works like [`Self::permit`], but stops waiting if `check` fails.
    pub(super) fn permit_unless(
        self: &Arc<Self>,
        check: impl Fn() -> io::Result<()>,
    ) -> io::Result<Permit> {
        loop {
            if let Some(permit) = self.try_permit()? {
                return Ok(permit);
            }
            self.await_lease(has_time_for_a_write, &check)?;
        }
    }

    /// Works like [`Self::permit`] if that needs no wait.
    pub(super) fn try_permit(self: &Arc<Self>) -> io::Result<Option<Permit>> {
        let mut state = self.state();
        let lease = self.client.lease().map_err(io::Error::other)?;
        if !has_time_for_a_write(lease) {
            return Ok(None);
        }
        let mut of_thread = None;
        if self.is_init {
            let timer = Timer::new(libc::SIGEV_THREAD_ID, libc::SIGRTMAX())?;
            timer.set(state.set_for);
            of_thread = Some(timer.0);
            state.of_threads.push(timer);
        }
        state.set(lease.ends);
        state.writes += 1;
        // The process may have been stopped before the timer was set. With the timer set, the bar can be lifted.
        let is_in_time = self.is_valid();
        state.is_barred = state.is_barred && !(is_in_time && self.set_barred(false));
        let (timer, bars) = (Arc::clone(self), state.bars);
        drop(state);
        let permit = Permit {
            timer,
            of_thread,
            bars,
        };
        Ok(is_in_time.then_some(permit))
    }

    /// Ends the session without a goodbye, so that it keeps its locks until it is fenced.
    pub(super) fn abandon(&self, why: &str) {
        self.client.abandon(why);
    }

    /// Waits until no write is under way, and thus the timer is off.
    pub(super) fn await_writes(&self) {
        while self.state().writes > 0 {
            thread::sleep(POLL);
        }
    }
}

/// Returns whether the lease is still valid.
fn runs(lease: Lease) -> bool {
    !lease.left().is_zero()
}

/// Returns how long writes may still begin.
pub(crate) fn time_for_writes(lease: Lease) -> Duration {
    lease.left().saturating_sub(lease.whole / PARTS)
}

pub(crate) fn has_time_for_a_write(lease: Lease) -> bool {
    !time_for_writes(lease).is_zero()
}

impl Permit {
    /// Returns whether the device was barred during the write, which the caller must then repeat.
    pub(super) fn was_revoked(&self) -> bool {
        let was_revoked = self.timer.state().bars != self.bars;
        if was_revoked {
            stop_point("write-revoked");
        }
        was_revoked
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.timer.state();
        state.writes -= 1;
        state.of_threads.retain(|one| Some(one.0) != self.of_thread);
        if state.writes == 0 {
            state.set(Duration::ZERO);
        }
    }
}

impl State {
    fn set(&mut self, at: Duration) {
        if mem::replace(&mut self.set_for, at) != at {
            self.of_process.set(at);
            self.of_threads.iter().for_each(|timer| timer.set(at));
        }
    }
}

extern "C" fn exit(_signal: libc::c_int) {
    // SAFETY: it takes no pointer, and runs none of our code.
    unsafe { libc::_exit(128 + libc::SIGKILL) }
}

/// The id of a POSIX timer on boot time, the clock of leases.
struct Timer(usize);

impl Timer {
    fn new(notify: libc::c_int, signal: libc::c_int) -> io::Result<Self> {
        // SAFETY: all zeros are a valid sigevent.
        let mut event: libc::sigevent = unsafe { mem::zeroed() };
        (event.sigev_notify, event.sigev_signo) = (notify, signal);
        event.sigev_notify_thread_id = rustix::thread::gettid().as_raw_nonzero().get();
        let mut id: libc::timer_t = ptr::null_mut();
        // SAFETY: both pointers are valid for the call.
        match unsafe { libc::timer_create(libc::CLOCK_BOOTTIME, &raw mut event, &raw mut id) } {
            0 => Ok(Self(id as usize)),
            _ => Err(io::Error::last_os_error()),
        }
    }

    /// Sets the timer for a boot time. Zero turns it off.
    fn set(&self, at: Duration) {
        // SAFETY: all zeros are a valid itimerspec.
        let mut time: libc::itimerspec = unsafe { mem::zeroed() };
        time.it_value.tv_sec = at.as_secs().cast_signed();
        time.it_value.tv_nsec = at.subsec_nanos().into();
        let id = self.0 as libc::timer_t;
        // SAFETY: the timer exists, and the pointer is valid for the call.
        let result = unsafe {
            libc::timer_settime(id, libc::TIMER_ABSTIME, &raw const time, ptr::null_mut())
        };
        assert_eq!(result, 0, "the timer and the time are valid");
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        // SAFETY: the timer exists, and is not used again.
        unsafe { libc::timer_delete(self.0 as libc::timer_t) };
    }
}
