//! Prevents a node from starting a write after its session's lease has expired, with the help of a kernel timer.
//!
//! Checking the lease before each write is not enough, because the process can be stopped between the check and the
//! system call:
//!
//! 1. Node A reads the clock, sees that its lease is valid, and is then stopped, for example by SIGSTOP.
//! 2. The lease expires, and the cluster grants A's locks to node B.
//! 3. A continues, and its write overwrites B's data.
//!
//! To prevent this, a POSIX timer is armed for the end of the lease while any write is in progress. Like a watchdog,
//! the timer sends SIGKILL, which also ends a stopped process. A process that is not writing is safe, because it must
//! read the clock again before its next write. Its timer is disarmed, so it survives the end of its lease.
//!
//! A node that can pause (wait for a renewal after its lease has expired) must also survive a write that hangs, since
//! one outage often cuts off both the lock servers and the storage. So if the process is still running when too little
//! of the lease is left for new writes, it *bars* the device: it replaces the device's file descriptor with a
//! descriptor that fails all writes, and disarms the timer. Barring stops the same writes as SIGKILL would, namely all
//! writes that have not entered the kernel yet.
//!
//! The kernel drops a timer's SIGKILL if the process is PID 1 of a container. In that case each writing thread also
//! gets a timer of its own. The thread must handle that timer's signal before it runs any other code, and the handler
//! exits.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use std::{io, mem, process, ptr, thread};

use dlm_locks::{Client, Lease};
use rustix::time::{ClockId, clock_gettime};

use super::DeviceFile;
use crate::stop_points::stop_point;

/// No write begins in the last `1 / MARGIN_DIVISOR` of a lease. Writes in progress can then finish, so a node that
/// cannot reach the lock servers is not killed.
const MARGIN_DIVISOR: u32 = 8;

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
    /// Whether this process is PID 1, for which the kernel drops a timer's SIGKILL.
    is_init: bool,
    state: Mutex<State>,
}

struct State {
    /// The number of writes in progress.
    writes: usize,
    is_barred: bool,
    /// How many times the device was barred.
    times_barred: u64,
    /// The `CLOCK_BOOTTIME` value for which all timers are set, or zero if they are off.
    deadline: Duration,
    process_timer: Timer,
    /// One timer for each write in progress, if this process is PID 1.
    thread_timers: Vec<Timer>,
}

/// Allows the thread that obtained it to write, until it is dropped.
#[doc(hidden)]
pub struct Permit {
    timer: Arc<LeaseTimer>,
    /// The id of the writing thread's own timer, if this process is PID 1.
    thread_timer: Option<usize>,
    /// How many times the device had been barred when the write began.
    times_barred: u64,
}

impl LeaseTimer {
    /// Starts the thread that moves the timer along with the lease.
    ///
    /// # Errors
    /// If the session has ended, or the process can have no more timers or threads.
    pub fn start(client: &Client) -> io::Result<Arc<Self>> {
        Self::start_for(client, None)
    }

    /// Works like [`Self::start`], but the process is not killed if the `device` can be barred in time.
    pub(super) fn start_for(
        client: &Client,
        device: Option<Arc<DeviceFile>>,
    ) -> io::Result<Arc<Self>> {
        let lease_length = client.lease().map_err(io::Error::other)?.whole;
        let is_init = process::id() == 1;
        if is_init {
            // SAFETY: the handler only calls `_exit`, which is safe in a handler.
            unsafe { libc::signal(libc::SIGRTMAX(), exit as *const () as libc::sighandler_t) };
        }
        let state = Mutex::new(State {
            writes: 0,
            is_barred: false,
            times_barred: 0,
            deadline: Duration::ZERO,
            process_timer: Timer::new(libc::SIGEV_SIGNAL, libc::SIGKILL)?,
            thread_timers: Vec::new(),
        });
        let this = Arc::new(Self {
            client: client.clone(),
            device,
            is_init,
            state,
        });
        let weak = Arc::downgrade(&this);
        let thread = thread::Builder::new().name("lease-timer".into());
        thread.spawn(move || Self::track_lease(&weak, lease_length))?;
        Ok(this)
    }

    /// The body of the timer's thread. While a write is in progress, it moves the timers to the end of each renewed
    /// lease. If the lease is about to end instead, it bars the device.
    fn track_lease(this: &Weak<Self>, lease_length: Duration) {
        let interval_max = lease_length / UPDATES_PER_LEASE;
        let mut interval = interval_max;
        loop {
            thread::sleep(interval);
            let Some(this) = this.upgrade() else { return };
            let mut state = this.state();
            let lease = this.client.lease().ok();
            let time_left = lease.map_or(Duration::ZERO, time_for_writes);
            let is_ending = time_left.is_zero();
            interval = if is_ending {
                interval_max
            } else {
                time_left.min(interval_max)
            };
            if state.writes == 0 || state.is_barred {
                continue;
            }
            // A timer that has fired must stay armed. Since Linux 6.13, disarming it would cancel the signal that a
            // stopped thread has yet to handle.
            let has_fired = Duration::try_from(clock_gettime(ClockId::Boottime))
                .is_ok_and(|now| now >= state.deadline);
            if is_ending && !has_fired && this.set_barred(true) {
                state.is_barred = true;
                state.times_barred += 1;
                state.disarm();
                stop_point("after-barring");
            } else if let Some(lease) = lease {
                state.arm(lease.ends);
            }
        }
    }

    /// Bars the device or lifts the bar, and returns whether that has succeeded.
    fn set_barred(&self, is_barred: bool) -> bool {
        let device = self.device.as_ref();
        device.is_some_and(|device| device.set_barred(is_barred))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until `is_sufficient` accepts the lease. Fails if the session ends or if `check` fails.
    fn await_lease(
        &self,
        is_sufficient: fn(Lease) -> bool,
        check: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        loop {
            let lease = self.client.lease().map_err(io::Error::other)?;
            if is_sufficient(lease) {
                return Ok(());
            }
            check()?;
            let interval = if is_unexpired(lease) {
                POLL
            } else {
                PAUSED_POLL
            };
            thread::sleep(interval);
        }
    }

    /// Waits until the lease is valid, which proves that the node has held its locks until now. Fails like
    /// [`Self::permit_unless`].
    pub(super) fn confirm(&self, check: impl Fn() -> io::Result<()>) -> io::Result<()> {
        self.await_lease(is_unexpired, check)
    }

    /// Works like [`Self::confirm`], but never waits.
    pub(super) fn is_valid(&self) -> bool {
        self.client.lease().is_ok_and(is_unexpired)
    }

    /// Returns whether the session is over, so that the lease is never renewed.
    pub(super) fn has_ended(&self) -> bool {
        self.client.lease().is_err()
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

    /// Works like [`Self::permit`], but returns `None` instead of waiting.
    pub(super) fn try_permit(self: &Arc<Self>) -> io::Result<Option<Permit>> {
        let mut state = self.state();
        let lease = self.client.lease().map_err(io::Error::other)?;
        if !has_time_for_a_write(lease) {
            return Ok(None);
        }
        let mut thread_timer = None;
        if self.is_init {
            let timer = Timer::new(libc::SIGEV_THREAD_ID, libc::SIGRTMAX())?;
            timer.set(state.deadline);
            thread_timer = Some(timer.0);
            state.thread_timers.push(timer);
        }
        state.arm(lease.ends);
        state.writes += 1;
        // The process may have been stopped before the timer was set. With the timer set, the bar can be lifted.
        let is_in_time = self.is_valid();
        if state.is_barred && is_in_time && self.set_barred(false) {
            state.is_barred = false;
        }
        let permit = Permit {
            timer: Arc::clone(self),
            thread_timer,
            times_barred: state.times_barred,
        };
        // Dropping a permit locks the state.
        drop(state);
        Ok(is_in_time.then_some(permit))
    }

    /// Abandons the session without closing it, so that the session keeps its locks until it is fenced.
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

fn is_unexpired(lease: Lease) -> bool {
    !lease.left().is_zero()
}

/// Returns how long writes may still begin.
pub fn time_for_writes(lease: Lease) -> Duration {
    let margin = lease.whole / MARGIN_DIVISOR;
    lease.left().saturating_sub(margin)
}

pub fn has_time_for_a_write(lease: Lease) -> bool {
    !time_for_writes(lease).is_zero()
}

impl Permit {
    /// Returns whether the device was barred during the write, which the caller must then repeat.
    pub(super) fn was_revoked(&self) -> bool {
        let was_revoked = self.timer.state().times_barred != self.times_barred;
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
        state
            .thread_timers
            .retain(|timer| Some(timer.0) != self.thread_timer);
        if state.writes == 0 {
            state.disarm();
        }
    }
}

impl State {
    /// Sets all timers to fire at the boot time `deadline`.
    fn arm(&mut self, deadline: Duration) {
        if self.deadline == deadline {
            return;
        }
        self.deadline = deadline;
        self.process_timer.set(deadline);
        for timer in &self.thread_timers {
            timer.set(deadline);
        }
    }

    fn disarm(&mut self) {
        self.arm(Duration::ZERO);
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
