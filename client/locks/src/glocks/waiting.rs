//! Lets a thread wait for glocks with a timeout. It can acquire one glock or several at once, or prefetch glocks so
//! that they are already cached when a task needs them.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use dlm_core::Owner;

use super::error::HOLDERS;
use super::table::Enqueued;
use super::{GlockError, Glocks, Holder, HolderFlags, HolderRequest, Release, span};

/// How often [`Glocks::lock_unless`] asks whether to give up, as long as few threads wait.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The pause after the first of repeated trylocks. It doubles up to [`CHECK_INTERVAL_MIN`].
const TRY_PAUSE_FIRST: Duration = Duration::from_millis(5);

/// How long an optional prefetch stays queued. A program's request for the same glock waits behind it meanwhile, and does
/// not count as a need.
const OPTIONAL_PREFETCH_MAX: Duration = Duration::from_secs(1);

/// How many threads of this process have been in [`Glocks::lock_unless`] for longer than that interval.
static LONG_WAITS: AtomicU64 = AtomicU64::new(0);

/// Schedules the checks of one wait. All waits together make about one check per millisecond at most.
#[derive(Default)]
struct Checks {
    is_counted: bool,
}

impl Checks {
    fn next_interval(&self) -> Duration {
        match self.is_counted {
            true => {
                Duration::from_millis(LONG_WAITS.load(Ordering::Relaxed)).max(CHECK_INTERVAL_MIN)
            }
            false => CHECK_INTERVAL_MIN,
        }
    }

    fn count(&mut self) {
        if !self.is_counted {
            self.is_counted = true;
            LONG_WAITS.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Drop for Checks {
    fn drop(&mut self) {
        if self.is_counted {
            LONG_WAITS.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Wakes the thread that waits.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Polls a future on this thread until it is ready or the deadline passes. It parks the thread and needs no runtime.
fn run_until<F: Future + Unpin>(mut future: F, until: Option<Instant>) -> Option<F::Output> {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut context = Context::from_waker(&waker);
    loop {
        if let Poll::Ready(output) = Pin::new(&mut future).poll(&mut context) {
            return Some(output);
        }
        let Some(until) = until else {
            thread::park();
            continue;
        };
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return None;
        }
        thread::park_timeout(left);
    }
}

impl Glocks {
    /// Waits for a glock for at most `within`, then dequeues the holder and cancels a request that was sent for it.
    /// Blocks the calling thread, which must not be a runtime thread.
    ///
    /// # Errors
    /// [`GlockError::TimedOut`], and as [`Glocks::lock`].
    pub fn lock_within(
        &self,
        request: HolderRequest,
        within: Duration,
    ) -> Result<Holder, GlockError> {
        // A deadline that overflows means no deadline.
        let until = Instant::now().checked_add(within);
        let _span = span(&request).entered();
        let is_optional =
            request.flags.contains(HolderFlags::OPTIONAL) || request.owner == Owner::HOUSEKEEPING;
        if is_optional && self.may_be_recovering() {
            return self.try_until(request, until);
        }
        let (holder, enqueued) = self.enqueue(request, until.is_some());
        self.wait(holder, enqueued, until)
    }

    /// Repeats a trylock that asks the holders to release the glock. Unlike a request that waits, it fails in a slot
    /// that lacks an absent session's claims, and so does not get that session declared dead.
    fn try_until(
        &self,
        mut request: HolderRequest,
        until: Option<Instant>,
    ) -> Result<Holder, GlockError> {
        request.flags |= HolderFlags::TRY_1CB;
        let mut pause = TRY_PAUSE_FIRST;
        loop {
            let (holder, enqueued) = self.enqueue(request, until.is_some());
            match self.wait(holder, enqueued, until) {
                Err(GlockError::TryFailed) => {}
                result => return result,
            }
            let left = until.map_or(pause, |until| {
                until.saturating_duration_since(Instant::now())
            });
            if left.is_zero() {
                return Err(GlockError::TimedOut);
            }
            thread::sleep(pause.min(left));
            pause = (2 * pause).min(CHECK_INTERVAL_MIN);
        }
    }

    /// Works like [`Glocks::lock`], but calls `gives_up` from time to time during a long wait. If that returns true,
    /// the wait ends with [`GlockError::Interrupted`]. Until then, the holder keeps its place in the glock's queue. If
    /// that queue is full, a blocking request waits for a place instead of failing.
    #[doc(hidden)]
    pub fn lock_unless(
        &self,
        request: HolderRequest,
        mut gives_up: impl FnMut() -> bool,
    ) -> Result<Holder, GlockError> {
        let _span = span(&request).entered();
        let tries = HolderFlags::TRY | HolderFlags::TRY_1CB | HolderFlags::NOBLOCK;
        let (may_wait, mut checks) = (!request.flags.intersects(tries), Checks::default());
        let (holder, mut answer) = loop {
            match self.enqueue(request, false) {
                (holder, Enqueued::Waits(answer)) => break (holder, answer),
                (holder, Enqueued::Answered(answer)) => match self.granted(holder, Ok(answer)) {
                    Err(GlockError::Limit { what: HOLDERS, .. }) if may_wait => {}
                    result => return result,
                },
            }
            checks.count();
            thread::sleep(checks.next_interval());
            if gives_up() {
                return Err(GlockError::Interrupted);
            }
        };
        let answer = self.wait_in_lock_order(request.name, || {
            loop {
                let until = Instant::now() + checks.next_interval();
                if let Some(answer) = run_until(&mut answer, Some(until)) {
                    return Ok(answer);
                }
                checks.count();
                if gives_up() {
                    return Err(GlockError::Interrupted);
                }
            }
        });
        self.granted(holder, answer?)
    }

    /// Requests several glocks at once and waits for all of them for at most `within`. After a timeout or any failure
    /// the caller holds none, and no request stays queued.
    ///
    /// Use it for glocks without a known order: a deadlock then lasts at most `within`. gfs2's rename does the same,
    /// and retries after a growing, partly random pause. Each glock may appear only once. Blocks the calling thread,
    /// which must not be a runtime thread.
    ///
    /// # Errors
    /// [`GlockError::TimedOut`], and as [`Glocks::lock`] for any of them.
    pub fn lock_together(
        &self,
        requests: &[HolderRequest],
        within: Duration,
    ) -> Result<Vec<Holder>, GlockError> {
        let until = Instant::now().checked_add(within);
        let asked: Vec<_> = requests
            .iter()
            .map(|&request| span(&request).in_scope(|| self.enqueue(request, until.is_some())))
            .collect();
        // After a failure the remaining holders are dropped, which dequeues them.
        let waits = |(holder, enqueued)| self.wait(holder, enqueued, until);
        asked.into_iter().map(waits).collect()
    }

    /// Brings glocks into the cache ahead of their use, and holds none of them. Their requests are sent together, so
    /// they cost one round trip in all.
    ///
    /// Waits for at most `within`, and returns for each glock whether it was granted by then. The other requests stay
    /// queued, those with [`HolderFlags::OPTIONAL`] for one more second. Unless `within` is zero, it blocks the calling
    /// thread, which must not be a runtime thread.
    #[allow(clippy::must_use_candidate)] // A caller that does not wait has no use for the result.
    pub fn fetch(&self, requests: &[HolderRequest], within: Duration) -> Vec<bool> {
        let until = Instant::now().checked_add(within);
        let mut round_trips = u64::from(!within.is_zero());
        let mut optional = Vec::new();
        let ask = |&request: &HolderRequest| {
            let name = request.name;
            let (id, enqueued) = self.inner.enqueue(request, true, round_trips);
            round_trips *= u64::from(matches!(enqueued, Enqueued::Answered(_)));
            let is_try = (request.flags).intersects(HolderFlags::TRY | HolderFlags::TRY_1CB);
            // If the caller does not wait for a trylock, dequeue its holder. The reply needs no waiter, and a queued
            // waiter would block the next trylock.
            if !(is_try && within.is_zero())
                && let Some(slot) = self.inner.shard(name).slot_mut(name, id)
                && slot.waiting.is_some()
            {
                slot.is_prefetch = true;
                if !is_try && request.flags.contains(HolderFlags::OPTIONAL) {
                    optional.push((name, id));
                }
                return enqueued;
            }
            self.inner.dequeue(name, id, Release::Normal);
            enqueued
        };
        let is_granted = |enqueued| match enqueued {
            Enqueued::Answered(answer) => answer.is_ok(),
            Enqueued::Waits(answer) => matches!(run_until(answer, until), Some(Ok(Ok(_)))),
        };
        let asked = Vec::from_iter(requests.iter().map(ask));
        let granted = Vec::from_iter(asked.into_iter().map(is_granted));
        if !optional.is_empty() && granted.contains(&false) {
            let inner = Arc::clone(&self.inner);
            self.inner.runtime.spawn(async move {
                tokio::time::sleep(OPTIONAL_PREFETCH_MAX).await;
                for (name, id) in optional {
                    inner.cancel_wait(name, id);
                }
            });
        }
        granted
    }

    fn wait(
        &self,
        holder: Holder,
        enqueued: Enqueued,
        until: Option<Instant>,
    ) -> Result<Holder, GlockError> {
        let answer = match enqueued {
            Enqueued::Answered(answer) => Ok(answer),
            Enqueued::Waits(answer) => run_until(answer, until).ok_or(GlockError::TimedOut)?,
        };
        self.granted(holder, answer)
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn run_until_returns_the_result_or_times_out() {
        let now = Instant::now();
        let (sender, receiver) = oneshot::channel();
        let far = now.checked_add(Duration::from_secs(3600));
        let wakes = thread::spawn(move || sender.send(7));
        assert_eq!(run_until(receiver, far), Some(Ok(7)));
        assert_eq!(wakes.join().unwrap(), Ok(()));
        let (_sender, receiver) = oneshot::channel::<u32>();
        assert_eq!(run_until(receiver, Some(now)), None);
        let (sender, receiver) = oneshot::channel::<u32>();
        drop(sender);
        assert!(run_until(receiver, None).unwrap().is_err());
    }
}
