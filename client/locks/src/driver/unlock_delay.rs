//! Decides whether the client delays an unlock, so that it shares the next frame (batch of messages) to its server.
//!
//! With one server, the unlock of a dropped guard shares a frame with the next request. With three servers, the next
//! request usually goes to another server, and a frame for the unlock alone costs both ends as much as a request. So a
//! session that sends requests in quick succession delays such an unlock, unless another session is known to want the
//! lock.

use dlm_core::Tick;

/// If requests come at shorter intervals than this, the next frame to each server is expected soon.
const BUSY_US: u64 = 250;

/// The longest delay of an unlock.
const DELAY_US_MAX: u64 = 1_000;

/// The most urgent kind of message that the driver has queued since the last flush.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Queued {
    #[default]
    Nothing,
    Delayable,
    Urgent,
}

#[derive(Debug, Default)]
pub(super) struct UnlockDelay {
    queued: Queued,
    last_urgent: Tick,
    /// When the delayed messages must be sent.
    due: Option<Tick>,
}

impl UnlockDelay {
    pub(super) fn queued(&mut self, is_urgent: bool) {
        let queued = if is_urgent {
            Queued::Urgent
        } else {
            Queued::Delayable
        };
        self.queued = self.queued.max(queued);
    }

    /// Ends the delay, because another session wants a lock.
    pub(super) fn end(&mut self) {
        self.due = self.due.and(Some(Tick(0)));
    }

    /// Returns whether this flush may skip the streams that have nothing urgent.
    pub(super) fn may_delay(&mut self, now: Tick) -> bool {
        let is_busy = match std::mem::take(&mut self.queued) {
            Queued::Nothing => true,
            Queued::Delayable => false,
            Queued::Urgent => now.since(std::mem::replace(&mut self.last_urgent, now)) < BUSY_US,
        };
        is_busy && self.due.is_none_or(|due| now < due)
    }

    /// Records whether the flush has delayed any message.
    pub(super) fn flushed(&mut self, now: Tick, has_unsent: bool) {
        self.due = has_unsent.then(|| self.due.unwrap_or_else(|| now.plus(DELAY_US_MAX)));
    }

    pub(super) const fn due(&self) -> Option<Tick> {
        self.due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Queues an unlock for one server and perhaps a request for another. Returns whether the unlock is delayed.
    fn unlock(delay: &mut UnlockDelay, at_us: u64, requests: bool) -> bool {
        delay.queued(false);
        delay.queued(requests);
        let delays = delay.may_delay(Tick(at_us));
        delay.flushed(Tick(at_us), delays);
        delays
    }

    fn delaying() -> UnlockDelay {
        let mut delay = UnlockDelay::default();
        assert!(!unlock(&mut delay, 10_000, true), "no earlier request");
        assert!(unlock(&mut delay, 10_100, true));
        delay
    }

    #[test]
    fn a_busy_session_delays_an_unlock_for_a_millisecond_at_most() {
        let mut delay = delaying();
        assert_eq!(delay.due(), Some(Tick(11_100)));
        let times = (10_200..).step_by(100);
        assert_eq!(
            times.take_while(|&at| unlock(&mut delay, at, true)).count(),
            9
        );
        assert_eq!(delay.due(), None);
        assert!(delaying().may_delay(Tick(11_099)));
        assert!(!delaying().may_delay(Tick(11_100)));
    }

    #[test]
    fn the_delay_ends_if_requests_stop_or_slow_down_or_a_callback_arrives() {
        assert!(!unlock(&mut delaying(), 10_101, false));
        assert!(!unlock(&mut delaying(), 10_100 + BUSY_US, true));
        let mut delay = delaying();
        delay.end();
        assert!(!delay.may_delay(Tick(10_101)));
    }
}
