//! Decides how the request of a `Hold` stream waits for its lock, and which error ends the wait.
//!
//! A client that hears "busy" concludes that another program is doing the work. But a trylock also fails while the lock
//! servers recover from a failure, and the lock may then be free. Such a trylock is repeated for a short time. If the
//! recovery lasts longer, the error says so.

use std::time::Duration;

/// For how long a trylock is repeated during a recovery. The failover of a lock server takes about half this time.
const RECOVERY_WAIT_MAX: Duration = Duration::from_secs(1);

const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// What the stream does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    TryAfter(Duration),
    /// Waits in the lock's queue. A client that is told so reports its own timeout as "busy".
    Queue {
        limit: Option<Duration>,
        tell_client: bool,
    },
    FailAsBusy,
    FailAsRecovering,
}

/// The wait of one request, which begins with a trylock.
pub(crate) struct Waiting {
    began: Duration,
    limit: Option<Duration>,
    has_queued: bool,
    /// Whether the last trylock failed because of a recovery.
    is_recovering: bool,
}

impl Waiting {
    pub(crate) const fn new(now: Duration, limit: Option<Duration>) -> Self {
        Self {
            began: now,
            limit,
            has_queued: false,
            is_recovering: false,
        }
    }

    pub(crate) fn trylock_failed(&mut self, now: Duration, is_recovering: bool) -> Next {
        self.is_recovering = is_recovering;
        let waited = now.saturating_sub(self.began);
        let left = self.limit.map(|limit| limit.saturating_sub(waited));
        if is_recovering && self.limit.is_some() && waited < RECOVERY_WAIT_MAX {
            return Next::TryAfter(RETRY_PAUSE);
        }
        if self.has_queued || left == Some(Duration::ZERO) {
            return match is_recovering {
                true => Next::FailAsRecovering,
                false => Next::FailAsBusy,
            };
        }
        self.has_queued = true;
        Next::Queue {
            limit: left,
            tell_client: !is_recovering || self.limit.is_none(),
        }
    }

    /// Handles the end of the wait in the queue. If that wait began during a recovery, only another trylock can show
    /// what is in the way now.
    pub(crate) const fn timed_out(&self) -> Next {
        match self.is_recovering {
            true => Next::TryAfter(Duration::ZERO),
            false => Next::FailAsBusy,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_called_busy_only_after_a_trylock_has_met_another_lock() {
        let seconds = Duration::from_secs;
        for (limit, busy_from) in [0, 1, 5]
            .into_iter()
            .flat_map(|it| [(it, 0), (it, 3), (it, 9)])
        {
            let mut now = Duration::ZERO;
            let mut waiting = Waiting::new(now, Some(seconds(limit)));
            let mut next = Next::TryAfter(Duration::ZERO);
            let is_called_busy = loop {
                next = match next {
                    Next::TryAfter(pause) => {
                        now += pause;
                        waiting.trylock_failed(now, now < seconds(busy_from))
                    }
                    Next::Queue { limit, tell_client } => {
                        assert_eq!(tell_client, busy_from == 0);
                        now += limit.unwrap();
                        waiting.timed_out()
                    }
                    Next::FailAsBusy => break true,
                    Next::FailAsRecovering => break false,
                };
            };
            assert_eq!(is_called_busy, now >= seconds(busy_from));
            let recovery_wait = RECOVERY_WAIT_MAX * u32::from(busy_from > 0);
            assert_eq!(now, seconds(limit).max(recovery_wait));
        }
    }
}
