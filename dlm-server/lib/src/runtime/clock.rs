//! The server's clock, and a timer on it.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use dlm_core::Tick;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::unix::pipe;

/// Returns the microseconds since the host was booted. They include a suspend, and any pause of a virtual machine that
/// the guest can detect, because leases must expire then too.
pub(crate) fn now() -> Tick {
    Tick(glockwork_clock::grantor_us())
}

/// A kernel timer. Tokio's own timer would wake the thread twice for most sleeps of an idle server.
#[derive(Debug)]
pub(super) struct Alarm {
    /// A timerfd, which can be polled and read like a pipe.
    timer: pipe::Receiver,
    at: Tick,
    /// Whether the timer is set for `at`.
    is_armed: bool,
}

impl Alarm {
    /// Creates an alarm that fires immediately. Fails if the process has too many open files.
    pub(super) fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Boottime, flags)?;
        Ok(Self {
            timer: pipe::Receiver::from_owned_fd_unchecked(timer)?,
            at: Tick(0),
            is_armed: false,
        })
    }

    pub(super) const fn at(&self) -> Tick {
        self.at
    }

    pub(super) const fn set(&mut self, at: Tick) {
        (self.at, self.is_armed) = (at, false);
    }

    /// Makes the alarm fire no later than `at`. Returns true if this moves the alarm forward, in which case it must be
    /// polled again.
    pub(super) fn ring_by(&mut self, at: Tick) -> bool {
        let is_sooner = at < self.at;
        if is_sooner {
            self.set(at);
        }
        is_sooner
    }

    /// Returns `Ready` from the set time on, until the alarm is set again.
    pub(super) fn poll_rings(&mut self, context: &mut Context<'_>) -> Poll<()> {
        loop {
            let left = Duration::from_micros(self.at.since(now()));
            if left.is_zero() {
                return Poll::Ready(());
            }
            if !std::mem::replace(&mut self.is_armed, true) {
                let once = Itimerspec {
                    it_interval: Timespec::default(),
                    it_value: left.try_into().expect("microseconds fit"),
                };
                timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &once)
                    .expect("the timer and the time are valid");
            }
            let mut count = [0; size_of::<u64>()];
            let read = Pin::new(&mut self.timer).poll_read(context, &mut ReadBuf::new(&mut count));
            ready!(read).expect("a timer can be read");
            self.is_armed = false;
        }
    }
}
