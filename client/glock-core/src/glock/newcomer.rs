//! Prevents starvation of a node's first request for a contended resource.
//!
//! Like fs/dlm, the lock manager grants conversions before new requests. Nodes that have had the lock keep it in NL and
//! convert it, so they always overtake a newcomer. In gfs2, two nodes that alternate on a file every millisecond can
//! keep a third from ever opening it.
//!
//! Here a new request waits at most `NEWCOMER_WAITS_US_MAX`. Then the glock cancels it, requests NL, which is granted
//! regardless of waiters, and converts. That puts it into the conversion queue, which is served in order.

use dlm_core::Tick;

use super::event::{Message, Output};
use super::parts::{Asking, GlockPhase, Newcomer};
use super::{Glock, Outputs};
use crate::limits::NEWCOMER_WAITS_US_MAX;

impl Glock {
    /// Returns the deadline of the request for a new lock, if one is waiting.
    #[must_use]
    pub const fn patience_ends(&self) -> Option<Tick> {
        match self.newcomer {
            Newcomer::Waits { until } => Some(until),
            Newcomer::No | Newcomer::Joins => None,
        }
    }

    /// Starts the timeout if the glock has just sent a blocking request for a new lock.
    pub(super) fn start_request_timeout(&mut self, now: Tick, out: &mut Outputs) {
        if let GlockPhase::Asking(Asking { may_wait: true, .. }) = self.phase
            && !self.linked
        {
            let until = now.plus(NEWCOMER_WAITS_US_MAX);
            self.newcomer = Newcomer::Waits { until };
            out.push(Output::ArmTimer { at: until });
        }
    }

    /// Cancels the request for a new lock if it has timed out.
    pub(super) fn cancel_timed_out_request(&mut self, now: Tick, out: &mut Outputs) {
        let is_over = self.patience_ends().is_some_and(|until| until <= now);
        if let GlockPhase::Asking(asking) = self.phase
            && is_over
            && !asking.cancelled
        {
            self.newcomer = Newcomer::Joins;
            self.phase = GlockPhase::Asking(Asking {
                cancelled: true,
                ..asking
            });
            out.push(Output::Dlm(Message::Cancel));
        }
    }

    /// Resets the newcomer state after a reply, unless the NL request is still needed.
    pub(super) fn newcomer_answered(&mut self) {
        let needs_nl_request =
            self.newcomer == Newcomer::Joins && !self.linked && self.queue.any_waiter();
        if !needs_nl_request {
            self.newcomer = Newcomer::No;
        }
    }
}
