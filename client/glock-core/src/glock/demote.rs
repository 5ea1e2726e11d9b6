//! Decides when a glock is demoted to a weaker state.
//!
//! A request to demote usually comes from a blocking callback, which means that another node wants the glock. The code
//! calls a pending request a *demand*. If the node demoted immediately, it could lose the glock before its local tasks
//! had done any work, and two nodes could pass the glock back and forth forever. Three mechanisms therefore delay a
//! demand:
//!
//! - The *minimum hold time* (the field `hold.now`) lets a thread use the page that it has just faulted in. gfs2 has a
//!   minimum hold time for the same reason.
//! - If an operation needs several glocks at once, the node *keeps* them for a time slice (`hold.together`). Otherwise,
//!   nodes would take individual glocks from each other, and would have to collect the whole set again for every
//!   operation.
//! - A glock *lingers* briefly after a release if the caller expects to use it again immediately.

use dlm_core::{Mode, Tick};

use super::event::Output;
use super::hold_time::HoldRule;
use super::parts::{Demand, Due, GlockPhase, Why};
use super::state::State;
use super::{Glock, Outputs};

/// How many times the deadline may be extended for glocks that are kept together and stay in use. One `hold.together`
/// period is at least as long as a hand-over to another node. With the extensions, a node works for several periods
/// between two hand-overs, so the hand-overs take only a small part of the time.
const EXTENSIONS_MAX: u8 = 4;

impl Glock {
    /// Turns a blocking callback into a demand.
    pub(super) fn callback(&mut self, now: Tick, wanted: Mode) {
        let due = if self.rule == HoldRule::Gfs2 {
            match self.queue.holders.is_empty() {
                true => Due::At(now),
                false => Due::At(self.changed_at.plus(self.hold.now)),
            }
        } else if let Some(until) = self.kept {
            Due::At(until.max(now))
        } else if !self.serves_fault() {
            Due::At(now)
        } else if matches!(self.phase, GlockPhase::Asking(_)) {
            Due::AfterReply
        } else {
            Due::At(self.changed_at.plus(self.hold.now))
        };
        self.add_demand(Demand {
            to: self.demanded_state(wanted),
            since: now,
            due,
        });
    }

    /// Returns whether the minimum hold time applies. It applies if a page fault is waiting, or was served since the
    /// last state change, because the faulting thread needs time to use its page. It also applies while the node
    /// reacquires a glock that it had kept for an operation on several glocks, because another such operation is then
    /// likely to follow.
    fn serves_fault(&self) -> bool {
        self.fault_served
            || self.was_kept
                && matches!(self.phase, GlockPhase::Asking(it) if it.change.why == Why::Promote)
            || self.queue.waiters().any(|waiter| waiter.flags.needs_page())
    }

    /// Returns the time until which an operation on several glocks can rely on this glock: the demand's deadline if the
    /// glock is already kept and gets no extension, otherwise `hold.together` from now.
    #[must_use]
    pub fn useful_until(&self, now: Tick) -> Tick {
        match (self.kept, self.demand) {
            (Some(_), Some(demand)) if !self.may_extend(now) => match demand.due {
                Due::At(at) => at,
                Due::AfterReply => now,
            },
            _ => now.plus(self.hold.together),
        }
    }

    /// Changes [`HoldTime::together`](super::HoldTime::together) for later operations. Deadlines that are already set
    /// stay as they are.
    pub const fn set_time_slice(&mut self, micros: u64) {
        self.hold.together = micros;
    }

    /// Returns whether the node is demoting a glock that it has kept for an operation on several glocks.
    #[must_use]
    pub fn is_handing_over(&self) -> bool {
        if !self.was_kept {
            return false;
        }
        match self.phase {
            GlockPhase::Syncing(change) | GlockPhase::Invalidating(change) => {
                change.why == Why::Demote
            }
            GlockPhase::Asking(asking) => asking.change.why == Why::Demote,
            _ => false,
        }
    }

    /// Returns whether a kept glock is in the last quarter of its time slice, and has an extension left.
    fn may_extend(&self, now: Tick) -> bool {
        let ends_soon = |demand: Demand| matches!(demand.due, Due::At(at) if (1..=self.hold.together / 4).contains(&at.since(now)));
        self.extensions < EXTENSIONS_MAX && self.demand.is_some_and(ends_soon)
    }

    /// Keeps the glock for an operation that now holds all of its glocks, until the first of those glocks must be
    /// demoted.
    ///
    /// A demand that arrived while the operation waited for its other glocks is treated as if it arrived now, so that
    /// this operation and later ones can use the set. That happens only once per state change. With the extensions,
    /// other nodes wait for five times `hold.together` at most.
    pub(super) fn keep(&mut self, now: Tick, until: Tick) {
        if !self.queue.any_granted() {
            return;
        }
        let extends = self.kept.is_some() && self.may_extend(now);
        if let Some(demand) = &mut self.demand
            && (self.kept.is_none() || extends && demand.due < Due::At(until))
        {
            self.extensions += u8::from(extends);
            demand.due = Due::At(until);
        }
        (self.kept, self.was_kept) = (Some(until), true);
    }

    /// Lets the next [`super::Input::Keep`] start a whole time slice, because an operation has spent the earlier one
    /// waiting for its other glocks. That postpones each demand at most once.
    pub fn restart_keeping(&mut self) {
        if self.queue.any_granted() && self.demand.is_some() && !self.has_restarted {
            (self.kept, self.extensions, self.has_restarted) = (None, 0, true);
        }
    }

    /// Keeps the glock for `pause` more microseconds, in case another holder follows the holder that is about to
    /// release it. However many holders follow, another node waits for at most one time slice of `turn` microseconds.
    /// The caller must then step the glock with [`super::Input::Timer`].
    pub fn linger(&mut self, now: Tick, pause: u64, turn: u64) {
        if !self.queue.any_granted() {
            return;
        }
        let until = now.plus(pause.min(turn));
        self.kept = Some(until);
        if let Some(demand) = &mut self.demand {
            let end = demand.since.max(self.changed_at).plus(turn);
            demand.due = Due::At(until.min(end));
        }
    }

    /// Demands UN on behalf of this node, ignoring all hold times.
    pub(super) fn demand_now(&mut self, now: Tick) {
        self.in_use_until = now;
        self.kept = Some(now);
        self.add_demand(Demand {
            to: State::Un,
            since: now,
            due: Due::At(now),
        });
    }

    /// Gives a faulting thread a new minimum hold time if the original hold time has expired.
    ///
    /// After a slow fault (a slow device, a resource group held by another node) a demand may already be due, and the
    /// thread could lose its page on every attempt. No holder is granted while a demand is due, so only the holders
    /// that were already granted can delay the demand.
    pub(super) fn extend_after_slow_fault(&mut self, now: Tick) {
        if self.changed_at.plus(self.hold.now) <= now {
            self.in_use_until = now.plus(self.hold.now);
        }
    }

    /// Ends the time for which the glock is kept, because the node is waiting for a glock that comes earlier in the
    /// lock order. If two nodes each kept a glock that the other waits for, both would idle until the time is over. The
    /// caller must then step the glock with [`super::Input::Timer`].
    pub fn stop_keeping(&mut self, now: Tick) {
        if self.kept.is_some() {
            self.end_delays(now);
        }
    }

    /// Makes any demand due now, because a holder backs off to avoid a deadlock.
    pub(super) fn end_delays(&mut self, now: Tick) {
        self.in_use_until = now;
        self.kept = self.kept.map(|until| until.min(now));
        if let Some(demand) = &mut self.demand {
            demand.due = demand.due.min(Due::At(now));
        }
    }

    fn add_demand(&mut self, new: Demand) {
        match &mut self.demand {
            None => (self.demand, self.has_restarted) = (Some(new), false),
            Some(old) => {
                if old.to != new.to {
                    old.to = State::Un;
                }
                old.due = old.due.min(new.due);
            }
        }
    }

    /// Drops a demand that the state already satisfies. Call it only while idle, because a pending reply may change the
    /// state.
    pub(super) fn drop_satisfied_demand(&mut self) {
        if self
            .demand
            .is_some_and(|demand| demand.satisfied_by(self.state))
        {
            self.demand = None;
        }
    }

    /// Runs a demand that is due, and returns whether there is such a demand.
    ///
    /// A due demand blocks new grants and waits for the current holders. Trylocks fail instead of waiting behind it,
    /// because the current holders may themselves be waiting for the trylock's task.
    pub(super) fn run_demand(&mut self, now: Tick, out: &mut Outputs) -> bool {
        self.drop_satisfied_demand();
        let Some(demand) = self.demand else {
            return false;
        };
        if !demand.is_due(now) {
            self.arm(demand.due, out);
            return false;
        }
        if self.queue.any_granted() {
            self.fail_tries(out);
        } else if now < self.in_use_until {
            self.fail_tries(out);
            self.arm(Due::At(self.in_use_until), out);
        } else {
            self.start(self.demotion_for(demand), Why::Demote, out);
        }
        true
    }

    /// Returns the state to demote to. A kept glock goes to UN if no cached page would remain anyway. Staying in a
    /// shared state would gain little. It would also block the other node's next conversion, which would end that
    /// node's time slice after one operation.
    fn demotion_for(&self, demand: Demand) -> State {
        if self.rule == HoldRule::Gfs2 {
            return demand.to;
        }
        match (self.kept, self.state, demand.to) {
            (Some(_), State::Df, _) | (Some(_), _, State::Df) => State::Un,
            (_, _, to) => to,
        }
    }

    /// Asks the caller for a timer at `due`, unless that time is still unknown or the timer is already set.
    fn arm(&mut self, due: Due, out: &mut Outputs) {
        if let Due::At(at) = due
            && self.timer != Some(at)
        {
            self.timer = Some(at);
            out.push(Output::ArmTimer { at });
        }
    }

    /// Sets the deadline of a demand that was waiting for the reply. A kept glock has its deadline already: a store
    /// between two I/Os converts it to EX, and that must not end the node's time slice.
    pub(super) fn fix_due_after_reply(&mut self, now: Tick) {
        if self.rule == HoldRule::Gfs2 {
            self.changed_at = now;
            if let Some(demand) = self.demand.as_mut().filter(|it| !it.is_due(now)) {
                demand.due = Due::At(now.plus(self.hold.now));
            }
            return;
        }
        let at = now.plus(self.hold.now).max(self.kept.unwrap_or(now));
        if let Some(demand) = &mut self.demand {
            demand.due = demand.due.min(Due::At(at));
        }
    }
}
