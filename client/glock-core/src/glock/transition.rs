//! Changes a glock's cached state, like gfs2's `do_xmote` and `finish_xmote`.
//!
//! If a node gave up a lock mode while it still had data cached under that mode, other nodes would read stale data from
//! the disk, and this node would read stale data from its cache. So a state change always takes these steps in order,
//! and skips those that it does not need:
//!
//! 1. The sync hook writes back dirty data.
//! 2. The invalidate hook drops the cached data that the new state does not allow.
//! 3. The glock sends its request to the lock manager, and waits for the reply.
//!
//! The *hooks* are functions that the caller provides to write back, drop or load the cached data.

use dlm_core::{Mode, Owner, RequestFlags, Status, Tick, Token};

use super::event::{Failure, Message, Output};
use super::hold_time::HoldRule;
use super::parts::{Asking, GlockPhase, Newcomer, Transition, Why};
use super::plan::{demote_flags, plan, promote_flags};
use super::state::State;
use super::value::GlockValue;
use super::{Glock, Outputs};

impl Glock {
    /// Starts a transition. The glock must be idle and have no granted holder.
    pub(super) fn start(&mut self, to: State, why: Why, out: &mut Outputs) {
        let change = Transition {
            to,
            why,
            synced: false,
            invalidated: false,
        };
        if plan(self.state, to).sync {
            self.phase = GlockPhase::Syncing(change);
            out.push(Output::Sync);
        } else {
            self.synced(change, out);
        }
    }

    fn synced(&mut self, change: Transition, out: &mut Outputs) {
        if plan(self.state, change.to).invalidate {
            self.phase = GlockPhase::Invalidating(change);
            out.push(Output::Invalidate { to: change.to });
        } else {
            self.send_request(change, out);
        }
    }

    /// Continues the transition after the sync or invalidate hook returns.
    pub(super) fn hook_done(&mut self, now: Tick, out: &mut Outputs) {
        match self.phase {
            GlockPhase::Syncing(change) | GlockPhase::Invalidating(change)
                if self.is_unneeded(change) =>
            {
                // The waiter is gone. The needless write-back or invalidation is harmless.
                self.phase = GlockPhase::Idle;
                self.run(now, out);
            }
            GlockPhase::Syncing(mut change) => {
                change.synced = true;
                self.synced(change, out);
            }
            GlockPhase::Invalidating(mut change) => {
                change.invalidated = true;
                self.instantiated &= change.to != State::Un;
                self.send_request(change, out);
            }
            _ => self.lost_hook_done(out),
        }
    }

    /// Returns whether the change is a promotion that the first waiter, if any, does not need.
    fn is_unneeded(&self, change: Transition) -> bool {
        let wanted = |first: &super::Holder| first.state == change.to;
        change.why == Why::Promote && !self.queue.first_waiter().is_some_and(wanted)
    }

    fn send_request(&mut self, change: Transition, out: &mut Outputs) {
        if self.queues_demotion(change) && self.wants_unlock {
            // The node began to free the glock while a hook ran, and must not wait for other nodes' tasks.
            return self.start(State::Un, Why::Demote, out);
        }
        let (mode, from) = (change.to.mode(), self.state);
        let (flags, owner, may_wait) = match self.queue.first_waiter() {
            Some(first) if change.why == Why::Promote => {
                let mut flags = promote_flags(self.linked, from, change.to, first.flags);
                // While the node keeps the glock for an operation on several glocks, other nodes' conversions wait.
                // Queued behind them, this conversion would deadlock, and the node would lose the glock.
                if self.kept.is_some() {
                    flags.remove(RequestFlags::QUECVT);
                }
                let downward = self.linked && from.mode().is_down_to(mode);
                let owner = if first.is_optional() {
                    Owner::HOUSEKEEPING
                } else {
                    first.owner
                };
                (flags, owner, !first.is_try() && !downward)
            }
            _ if self.queues_demotion(change) => {
                self.fail_tries(out);
                (RequestFlags::QUECVT, Owner(0), true)
            }
            _ => (demote_flags(from, change.to), Owner(0), false),
        };
        let flags = flags | self.value_flags(mode);
        // If a request for a new lock has starved, take the lock in NL first and convert it afterwards.
        let requests_nl = may_wait && !self.linked && self.newcomer == Newcomer::Joins;
        let may_wait = may_wait && !requests_nl;
        let message = if requests_nl {
            Message::Request {
                mode: Mode::Nl,
                flags: RequestFlags::EXPEDITE,
                owner,
            }
        } else if !self.linked {
            Message::Request { mode, flags, owner }
        } else if self.wants_unlock && change.to == State::Un && !self.queue.any_waiter() {
            Message::Unlock
        } else {
            Message::Convert { mode, flags, owner }
        };
        self.phase = GlockPhase::Asking(Asking {
            change,
            may_wait,
            is_optional: owner == Owner::HOUSEKEEPING,
            cancelled: false,
        });
        out.push(Output::Dlm(message));
    }

    /// Handles the removal of a waiter. Cancels the pending request if it is no longer needed and may be queued at the
    /// master. The request still gets a reply: cancelled or granted.
    pub(super) fn waiter_removed(&mut self, now: Tick, out: &mut Outputs) {
        if let GlockPhase::Asking(asking) = self.phase {
            // The servers would let a program wait for an unresponsive holder as long as they do an optional request.
            let first = self.queue.first_waiter();
            let hides_need = asking.is_optional && first.is_some_and(|it| !it.is_optional());
            let is_unfit = hides_need || self.is_unneeded(asking.change);
            if asking.may_wait && !asking.cancelled && is_unfit {
                self.phase = GlockPhase::Asking(Asking {
                    cancelled: true,
                    ..asking
                });
                out.push(Output::Dlm(Message::Cancel));
            }
        } else {
            self.run(now, out);
        }
    }

    /// Handles the lock manager's reply.
    pub(super) fn reply(
        &mut self,
        now: Tick,
        (status, mode, token): (Status, Option<Mode>, Token),
        value: Option<GlockValue>,
        out: &mut Outputs,
    ) {
        let GlockPhase::Asking(Asking { change, .. }) = self.phase else {
            return;
        };
        if mode == Some(Mode::Cr) {
            return self.release_cr(now, change, out);
        }
        let Some(state) = State::of_mode(mode.unwrap_or(Mode::Nl)) else {
            self.session_lost(out);
            return;
        };
        self.phase = GlockPhase::Idle;
        self.update_value(state, status == Status::Granted, value);
        self.linked = mode.is_some();
        self.newcomer_answered();
        if state != self.state {
            self.state = state;
            self.changed_at = now;
            let is_promotion = change.why == Why::Promote;
            self.fault_served = is_promotion && core::mem::take(&mut self.was_kept);
            if !is_promotion {
                (self.kept, self.extensions) = (None, 0);
            }
        }
        if status == Status::Granted {
            self.token = token;
        }
        self.fix_due_after_reply(now);
        if let Status::Refused(refusal) = status {
            self.refused(now, change, Failure::Refused(refusal), out);
        } else if let Some(demanded) = self.state_to_request_again(change)
            && state == State::Un
        {
            self.hold.shorten();
            self.start(demanded, Why::Demote, out);
        } else if state == change.to {
            if change.why == Why::Promote {
                // Grant first, so that the lock is used before a demotion can take it away.
                self.grant(now, out);
            }
            if change.why == Why::Retry && self.rule == HoldRule::Gfs2 {
                // gfs2 compares the reply with the state that the waiter needs, so the step through UN counts too.
                self.hold.shorten();
            }
            self.run(now, out);
        } else {
            self.hold.shorten();
            self.handle_state_mismatch(now, change, status, out);
        }
    }

    /// Gives up a lock that was left in CR, before any other work.
    ///
    /// If the master is lost during a conversion between SH and DF, and the conversion then fails, the lock keeps CR,
    /// the mode that both imply. (fs/dlm recovers such conversions, and never replies this way.) CR excludes EX, so the
    /// cache is still valid, but it allows no local grant and blocks other nodes.
    fn release_cr(&mut self, now: Tick, change: Transition, out: &mut Outputs) {
        self.phase = GlockPhase::Idle;
        self.hold.shorten();
        self.fix_due_after_reply(now);
        match change.why {
            Why::Promote => {
                if self.queue.first_waiter().is_some_and(super::Holder::is_try) {
                    self.fail_tries(out);
                }
                // Demote even if no waiter is left.
                self.start(State::Un, Why::Demote, out);
            }
            Why::Demote if change.to != State::Un => self.start(State::Un, Why::Demote, out),
            Why::Demote | Why::Retry => self.session_lost(out),
        }
    }

    /// Handles a reply that leaves the glock in another state than requested.
    fn handle_state_mismatch(
        &mut self,
        now: Tick,
        change: Transition,
        status: Status,
        out: &mut Outputs,
    ) {
        let first_is_try = self.queue.first_waiter().is_some_and(super::Holder::is_try);
        match change.why {
            Why::Promote if status == Status::Cancelled => self.run(now, out),
            Why::Promote if status == Status::TryFailed || first_is_try => {
                self.fail_tries(out);
                self.run(now, out);
            }
            Why::Promote if self.state == State::Un => self.run(now, out),
            Why::Promote if self.loan.is_some() => self.recall_for_retry(now, out),
            Why::Promote => self.start(State::Un, Why::Retry, out),
            // A queued demotion that started from UN was cancelled. UN satisfies every demand.
            Why::Demote if self.state == State::Un => self.run(now, out),
            Why::Demote if change.to != State::Un => self.start(State::Un, Why::Demote, out),
            // A demotion to UN is always granted. A lock manager that denies it cannot be trusted.
            Why::Demote | Why::Retry => self.session_lost(out),
        }
    }

    /// Handles a refusal. A refused promotion fails the waiters. A demotion must never be refused, so that counts as a
    /// lost session.
    fn refused(&mut self, now: Tick, change: Transition, why: Failure, out: &mut Outputs) {
        if change.why == Why::Promote {
            self.fail_waiters(why, |_| true, out);
            self.run(now, out);
        } else {
            self.session_lost(out);
        }
    }
}
