//! The timer for an injected link delay.
//!
//! Tokio's timers have a resolution of one millisecond and round up, so a delay of 1 ms would last up to 2 ms, and a
//! shorter delay would be impossible. This timer waits for the last two milliseconds on a timerfd instead.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{fmt, io};

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::{Instant, sleep_until};

/// The most by which a Tokio timer of an idle runtime is late.
const TOKIO_LATENESS: Duration = Duration::from_millis(2);

type Sleep = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

#[derive(Default)]
pub(super) struct Timer {
    running: Option<(Instant, Sleep)>,
}

impl Timer {
    /// Returns `Ready` once `due` has passed. Otherwise wakes the task at that time.
    pub(super) fn poll_until(&mut self, due: Instant, context: &mut Context<'_>) -> Poll<()> {
        self.running.take_if(|(deadline, _)| *deadline != due);
        if Instant::now() < due {
            let start = || (due, Box::pin(sleep_precisely(due)) as Sleep);
            let (_, sleep) = self.running.get_or_insert_with(start);
            ready!(sleep.as_mut().poll(context));
        }
        self.running = None;
        Poll::Ready(())
    }
}

impl fmt::Debug for Timer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let due = self.running.as_ref().map(|(due, _)| due);
        f.debug_tuple("Timer").field(&due).finish()
    }
}

async fn sleep_precisely(due: Instant) {
    if due > Instant::now() + TOKIO_LATENESS {
        sleep_until(due - TOKIO_LATENESS).await;
    }
    let left = due.saturating_duration_since(Instant::now());
    // A timerfd that is set to zero never expires. If no descriptor is free, the delay is merely less precise.
    if !left.is_zero() && sleep_on_timerfd(left).await.is_err() {
        sleep_until(due).await;
    }
}

async fn sleep_on_timerfd(length: Duration) -> io::Result<()> {
    let timer = timerfd_create(
        TimerfdClockId::Monotonic,
        TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC,
    )?;
    let once = Itimerspec {
        it_interval: Timespec::default(),
        it_value: Timespec::try_from(length).map_err(io::Error::other)?,
    };
    timerfd_settime(&timer, TimerfdTimerFlags::empty(), &once)?;
    #[expect(
        deprecated,
        reason = "it is sound for a type that owns its descriptor, and its successor needs unsafe code"
    )]
    let timer = AsyncFd::with_interest(timer, Interest::READABLE)?;
    timer.readable().await.map(drop)
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test]
    async fn the_timer_fires_and_is_never_early() {
        let mut timer = Timer::default();
        for us in [0, 1, 300, 1_999, 2_001, 7_000] {
            let due = Instant::now() + Duration::from_micros(us);
            poll_fn(|context| timer.poll_until(due, context)).await;
            assert!(Instant::now() >= due, "{us} us");
        }
    }
}
