//! The local half of a glock: enqueues, grants and dequeues *holders*, which are the requests of this node's tasks.
//! *Hooks* are the caller's functions that sync, invalidate or instantiate (read in) the protected object.

use dlm_core::{Owner, Tick};

use super::event::{Failure, HolderId, Output, Release};
use super::flags::HolderFlags;
use super::hold_time::HoldRule;
use super::holder::Holder;
use super::parts::{GlockPhase, Why};
use super::state::State;
use super::{Glock, Outputs};
use crate::limits::{HOLDERS_PER_GLOCK_MAX, WAIT_LONG_US};

impl Glock {
    /// Queues a new holder, or fails it if `admit` refuses.
    pub(super) fn enqueue(
        &mut self,
        now: Tick,
        id: HolderId,
        (state, flags, owner): (State, HolderFlags, Owner),
        out: &mut Outputs,
    ) {
        let holder = Holder {
            id,
            state,
            flags,
            owner,
            granted: false,
            since: now,
        };
        if let Err(why) = self.admit(now, &holder) {
            out.push(Output::Failed { holder: id, why });
            return;
        }
        self.wants_unlock = false;
        self.queue.holders.push_back(holder);
        self.run(now, out);
    }

    /// Checks whether the holder may enter the queue.
    ///
    /// As in gfs2, a trylock fails here if it conflicts with a granted holder or if any waiter is not a trylock. It can
    /// still fail in the queue, and does so at once if a due demotion is waiting for holders (see
    /// [`Glock::run_demand`]). All its waits are bounded: hooks, a demotion in progress, and a message that the master
    /// does not queue.
    fn admit(&self, now: Tick, holder: &Holder) -> Result<(), Failure> {
        if matches!(self.phase, GlockPhase::Lost(_)) {
            return Err(Failure::Lost);
        }
        if holder.state == State::Un {
            return Err(Failure::Unlocked);
        }
        let fault = holder.flags.contains(HolderFlags::FAULT);
        if !fault && self.queue.contains_owner(holder.owner) {
            return Err(Failure::Recursion);
        }
        if self.queue.holders.len() >= HOLDERS_PER_GLOCK_MAX {
            return Err(Failure::QueueLength);
        }
        let blocked = !self.queue.shares_with_granted(holder)
            || self.queue.any_blocking_waiter()
            || self.has_queued_demotion();
        if holder.is_try() && blocked {
            return Err(Failure::TryFailed);
        }
        if holder.flags.contains(HolderFlags::NOBLOCK) && !self.grants_at_once(now, holder) {
            return Err(Failure::TryFailed);
        }
        Ok(())
    }

    /// Returns whether `holder`, if enqueued now, would be granted without a hook or a message.
    fn grants_at_once(&self, now: Tick, holder: &Holder) -> bool {
        matches!(self.phase, GlockPhase::Idle)
            && !self.queue.any_waiter()
            && !self
                .demand
                .is_some_and(|d| d.is_due(now) && !d.satisfied_by(self.state))
            && (self.instantiated || holder.flags.contains(HolderFlags::SKIP))
            && self.may_grant(holder)
    }

    /// Returns whether `holder` is compatible with the granted holders and the cached state (gfs2's `may_grant`).
    pub(crate) fn may_grant(&self, holder: &Holder) -> bool {
        self.queue.shares_with_granted(holder) && holder.accepts(self.state)
    }

    /// Grants waiters in order until one is blocked. The first grant after UN instantiates the object, and all waiters
    /// wait for that.
    pub(super) fn grant(&mut self, now: Tick, out: &mut Outputs) {
        while let Some(waiter) = self.queue.first_waiter() {
            if !self.may_grant(waiter) {
                break;
            }
            if !self.instantiated && !waiter.flags.contains(HolderFlags::SKIP) {
                self.phase = GlockPhase::Instantiating { holder: waiter.id };
                out.push(Output::Instantiate);
                break;
            }
            let Some(waiter) = self.queue.grant_first(now) else {
                break;
            };
            if waiter.flags.needs_page() {
                self.fault_served = true;
            }
            if now.since(waiter.since) > WAIT_LONG_US {
                self.hold.lengthen();
            }
            out.push(Output::Granted {
                holder: waiter.id,
                token: self.token,
            });
        }
    }

    /// Grants as many waiters as possible, then requests the state that the next one needs.
    pub(super) fn promote(&mut self, now: Tick, out: &mut Outputs) {
        self.grant(now, out);
        if !matches!(self.phase, GlockPhase::Idle) || !self.queue.any_waiter() {
            return;
        }
        if self.queue.any_granted() {
            // A holder blocks the first waiter. If that waiter is a trylock, failing it may unblock the next.
            if self.fail_tries(out) {
                self.grant(now, out);
            }
            return;
        }
        // If the first waiter is not a trylock, no waiter is: a trylock is admitted only if all waiters are trylocks.
        if let Some(first) = self.queue.first_waiter().copied() {
            self.kept.take_if(|until| *until <= now);
            self.start(first.state, Why::Promote, out);
            self.start_request_timeout(now, out);
        }
    }

    /// Fails all waiting trylocks, and returns whether there were any.
    pub(super) fn fail_tries(&mut self, out: &mut Outputs) -> bool {
        let before = out.len();
        self.fail_waiters(Failure::TryFailed, Holder::is_try, out);
        out.len() > before
    }

    /// Fails the waiters that match `which`.
    pub(super) fn fail_waiters(
        &mut self,
        why: Failure,
        which: impl Fn(&Holder) -> bool,
        out: &mut Outputs,
    ) {
        self.queue.remove_waiters(which, |holder| {
            out.push(Output::Failed {
                holder: holder.id,
                why,
            })
        });
    }

    /// Releases a granted holder, or removes a waiter without reporting a result to it.
    pub(super) fn dequeue(&mut self, now: Tick, id: HolderId, release: Release, out: &mut Outputs) {
        let Some(holder) = self.queue.remove(id) else {
            return;
        };
        if !holder.granted {
            self.waiter_removed(now, out);
            return;
        }
        if holder.flags.contains(HolderFlags::FAULT) && self.rule == HoldRule::Turns {
            self.extend_after_slow_fault(now);
        }
        if holder.flags.contains(HolderFlags::NOCACHE) {
            self.demand_now(now);
        }
        if release == Release::Yield && self.rule == HoldRule::Turns {
            self.end_delays(now);
        }
        self.run(now, out);
    }

    /// Interrupts a waiter.
    pub(super) fn cancel_wait(&mut self, now: Tick, id: HolderId, out: &mut Outputs) {
        if !self.queue.waiters().any(|waiter| waiter.id == id) {
            return;
        }
        self.queue.remove(id);
        out.push(Output::Failed {
            holder: id,
            why: Failure::Interrupted,
        });
        self.waiter_removed(now, out);
    }

    /// Handles the result of the instantiate hook. On success it grants the waiter before any demotion, so that the
    /// lock is used at least once.
    pub(super) fn instantiated(&mut self, now: Tick, ok: bool, out: &mut Outputs) {
        let GlockPhase::Instantiating { holder } = self.phase else {
            self.lost_hook_done(out);
            return;
        };
        self.phase = GlockPhase::Idle;
        if ok {
            self.instantiated = true;
            self.grant(now, out);
        } else if self.queue.waiters().any(|waiter| waiter.id == holder) {
            self.queue.remove(holder);
            out.push(Output::Failed {
                holder,
                why: Failure::Io,
            });
        }
        self.run(now, out);
    }
}
