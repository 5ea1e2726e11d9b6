//! The clock by which a client session measures its lease. The lease also expires while the client is not running. So
//! this clock keeps counting while the process is stopped, while the host is suspended and, if that can be measured,
//! while a hypervisor pauses the host.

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

/// The longest sleep of an alarm if the clock can jump, as after a hypervisor's pause. A kernel timer misses such a
/// jump.
const SLEEP_US_MAX: u64 = 200_000;

/// Returns the time, in microseconds since the host booted.
#[inline]
pub(crate) fn now() -> Tick {
    Tick(glockwork_clock::holder_us())
}

/// Converts a time of this clock to boot time, which kernel timers and other processes use.
pub(crate) fn boot_time(at: Tick) -> Duration {
    Duration::from_micros(at.0.saturating_sub(glockwork_clock::holder_paused_us()))
}

/// Converts a duration to microseconds, saturating.
pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// A timer on the session's clock. Tokio's timers stop during suspend, so they would report an expired lease late.
#[derive(Debug)]
pub(crate) struct Alarm {
    /// A timerfd, which can be polled and read like a pipe.
    timer: pipe::Receiver,
    set: Option<Tick>,
}

impl Alarm {
    /// Fails if the process has too many open files.
    pub(crate) fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Boottime, flags)?;
        let timer = pipe::Receiver::from_owned_fd_unchecked(timer)?;
        Ok(Self { timer, set: None })
    }

    /// Makes the alarm ring no later than `at`, at once if that has passed. An earlier setting stays, because resetting
    /// the timer costs more than a needless wakeup.
    ///
    /// # Errors
    /// If the kernel refuses the setting, which a valid timer never causes.
    pub(crate) fn ring_by(&mut self, at: Tick) -> io::Result<()> {
        if self.set.is_some_and(|set| set <= at) {
            return Ok(());
        }
        let at = if glockwork_clock::can_jump() && at > now().plus(SLEEP_US_MAX) {
            // Align the wakeups, so that all sessions on a host wake together.
            at.min(Tick((now().0 + 1).next_multiple_of(SLEEP_US_MAX)))
        } else {
            at
        };
        let flags = TimerfdTimerFlags::ABSTIME;
        timerfd_settime(&self.timer, flags, &one_shot(at))?;
        self.set = Some(at);
        Ok(())
    }

    /// Waits for the alarm to ring.
    ///
    /// # Errors
    /// As [`Self::ring_by`].
    pub(crate) fn poll_rings(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut count = [0; size_of::<u64>()];
        let mut count = ReadBuf::new(&mut count);
        let read = ready!(Pin::new(&mut self.timer).poll_read(context, &mut count));
        self.set = None;
        Poll::Ready(read)
    }
}

fn one_shot(at: Tick) -> Itimerspec {
    // Zero would disarm the timer.
    let at = boot_time(at).max(Duration::from_micros(1));
    Itimerspec {
        it_interval: Timespec::default(),
        it_value: Timespec {
            tv_sec: i64::try_from(at.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: at.subsec_nanos().into(),
        },
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    async fn rings(alarm: &mut Alarm) {
        poll_fn(|context| alarm.poll_rings(context)).await.unwrap();
    }

    #[tokio::test]
    async fn alarm_does_not_ring_early() {
        let mut alarm = Alarm::new().unwrap();
        let start = now();
        for after_us in [0, 20_000] {
            alarm.ring_by(start.plus(after_us)).unwrap();
            rings(&mut alarm).await;
            assert!(now().since(start) >= after_us);
        }
    }

    #[tokio::test]
    async fn alarm_keeps_its_earliest_deadline_until_it_rings() {
        let mut alarm = Alarm::new().unwrap();
        alarm.ring_by(Tick(u64::MAX)).unwrap();
        alarm.ring_by(now()).unwrap();
        alarm.ring_by(Tick(u64::MAX)).unwrap();
        rings(&mut alarm).await;
        let start = now();
        alarm.ring_by(Tick(u64::MAX)).unwrap();
        let never = tokio::time::timeout(Duration::from_millis(20), rings(&mut alarm));
        assert!(never.await.is_err() || now().0 / SLEEP_US_MAX > start.0 / SLEEP_US_MAX);
    }
}
