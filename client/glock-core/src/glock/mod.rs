//! The state machine of one glock: a cluster lock that the node caches, and grants to local tasks (its *holders*).
//!
//! Asking the lock manager for every operation would be slow, and would not allow the node to cache data. So, as in
//! gfs2, a node keeps a lock after use, and demotes it only on request, usually because another node wants it. The code
//! calls a pending request to demote a *demand*. A demand may be delayed, and is *due* when its delay has expired.
//!
//! [`Glock::step`] takes an [`Input`] and emits [`Output`]s. The rules are gfs2's (`fs/gfs2/glock.c`, `lock_dlm.c`),
//! with these differences:
//!
//! - The minimum hold time applies only after page faults ([`demote`]). It delays a demotion so that the faulting
//!   thread can use its page. gfs2 delays the demotion of every inode glock that has queued holders. Here, the deadline
//!   is set when the blocking callback arrives, and releases do not extend it.
//! - If handling a page fault takes longer than the hold time, the faulting thread gets a new hold time. A demand that
//!   is due still blocks new grants during that time.
//! - If an operation needs several glocks at once, their demotions are delayed for a time slice (`Input::Keep`), and
//!   for longer if they stay in use. Otherwise, nodes would take individual glocks from each other after every
//!   operation.
//! - If the caller expects another operation to follow, it can delay a demotion briefly ([`Glock::linger`]).
//! - A holder that backs off to avoid a deadlock ([`Release::Yield`]) cancels these delays.
//! - A demotion never waits in the lock manager's queue. If a demotion between SH and DF cannot be granted immediately,
//!   the glock goes to UN instead (`plan.rs`). Only [`HoldRule::Gfs2`] queues such a demotion, as gfs2 does
//!   (`queued_demotion.rs`).
//! - A trylock waits for the hooks that sync, invalidate or load the cached data, and for the lock manager's immediate
//!   replies, but never for another task. So it also fails while a due demotion is waiting for holders.
//! - A second holder from the same task is an error, whereas gfs2 crashes the kernel.
//! - The sync hook runs only when the glock leaves EX. gfs2 always calls it, and finds nothing dirty in other states.
//! - Other nodes' conversions cannot starve a node's first request (`newcomer.rs`).
//! - A glock can be lent to a cache outside the process (`loan.rs`). The fairness rules below do not apply until the
//!   loan is returned.
//!
//! # Fairness
//!
//! A demand that is due takes priority over every local waiter. Only two groups of tasks can still use the glock before
//! the demotion: holders that were already granted, and waiters for which a request to the lock manager is already in
//! flight. A delayed demand has a fixed deadline (`Due`). Local holders are granted in arrival order.
//!
//! [`Glock`] stores the state of each part of the state machine, such as the demand or the transition. `parts.rs` defines
//! these types, and each part's file has the methods of `Glock` that change them.

pub mod demote;
pub mod dump;
pub mod event;
pub mod flags;
pub mod hold_time;
pub mod holder;
mod loan;
pub mod lost;
pub mod name;
mod newcomer;
pub(crate) mod parts;
mod plan;
mod promote;
mod queued_demotion;
mod quick;
pub mod state;
#[cfg(test)]
mod tests;
pub mod transition;
pub mod value;
mod value_transfer;

use alloc::vec::Vec;

use dlm_core::{Tick, Token};

pub use event::{Failure, HolderId, Input, Message, Output, Release};
pub use hold_time::{HoldRule, HoldTime};
pub use holder::Holder;
use holder::Queue;
use name::GlockName;
use parts::Loan;
pub use parts::{Asking, Demand, Due, GlockPhase, Lost, Newcomer, Transition, Why};
use state::State;
use value::CachedValue;
pub use value::GlockValue;

type Outputs = Vec<Output>;

/// The state machine of one glock. The module documentation lists its rules.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Glock {
    pub(crate) name: GlockName,
    /// The cached state, as the lock manager last confirmed it.
    pub(crate) state: State,
    /// Whether the lock exists at the lock manager, in whatever mode.
    pub(crate) linked: bool,
    pub(crate) phase: GlockPhase,
    pub(crate) queue: Queue,
    pub(crate) demand: Option<Demand>,
    /// Whether to unlock on reaching UN.
    pub(crate) wants_unlock: bool,
    /// Whether the object has been read in since UN.
    pub(crate) instantiated: bool,
    /// The token of the last grant.
    pub(crate) token: Token,
    pub(crate) value: CachedValue,
    pub(crate) hold: HoldTime,
    pub(crate) rule: HoldRule,
    /// When the cached state last changed.
    pub(crate) changed_at: Tick,
    /// Whether the minimum hold time applies since `changed_at`: a page fault was served, or an operation on several
    /// glocks is likely to follow.
    pub(crate) fault_served: bool,
    /// The time until which the glock is kept for operations on several glocks. A demotion clears it.
    pub(crate) kept: Option<Tick>,
    /// Whether the glock has been kept since its last promotion. The next promotion then gets the minimum hold time.
    pub(crate) was_kept: bool,
    /// How many times `kept` was extended while another node waited.
    pub(crate) extensions: u8,
    /// Whether [`Self::restart_keeping`] has postponed the pending demand.
    pub(crate) has_restarted: bool,
    /// The time until which a thread may use its page after a slow fault.
    pub(crate) in_use_until: Tick,
    /// The time for which the timer was last armed for a demotion.
    pub(crate) timer: Option<Tick>,
    pub(crate) newcomer: Newcomer,
    pub(crate) loan: Option<Loan>,
}

impl Glock {
    /// Creates a glock in UN, with no lock at the lock manager.
    #[must_use]
    pub fn new(name: GlockName, hold: HoldTime) -> Self {
        Self {
            name,
            state: State::Un,
            linked: false,
            phase: GlockPhase::Idle,
            queue: Queue::with_room_for_one(),
            demand: None,
            wants_unlock: false,
            instantiated: false,
            token: Token(0),
            value: CachedValue::default(),
            hold,
            rule: HoldRule::Turns,
            changed_at: Tick(0),
            fault_served: false,
            kept: None,
            was_kept: false,
            extensions: 0,
            has_restarted: false,
            in_use_until: Tick(0),
            timer: None,
            newcomer: Newcomer::No,
            loan: None,
        }
    }

    #[must_use]
    pub fn with_rule(self, rule: HoldRule) -> Self {
        Self { rule, ..self }
    }

    /// Switches to another rule and the hold time that goes with it. Does nothing during a state change or while a
    /// demotion is pending, because those have to end under the rule with which they began.
    pub fn adopt_rule(&mut self, rule: HoldRule, hold: impl FnOnce() -> HoldTime) {
        if self.rule != rule && self.phase == GlockPhase::Idle && self.demand.is_none() {
            (self.rule, self.hold) = (rule, hold());
            (self.kept, self.was_kept, self.extensions) = (None, false, 0);
        }
    }

    /// Handles one input and appends the resulting actions to `out`.
    ///
    /// `now` must never decrease. For any sequence of inputs, each enqueued holder gets exactly one [`Output::Granted`]
    /// or [`Output::Failed`], unless it is dequeued first.
    pub fn step(&mut self, now: Tick, input: Input, out: &mut Vec<Output>) {
        match input {
            Input::Enqueue {
                holder,
                state,
                flags,
                owner,
            } => {
                self.enqueue(now, holder, (state, flags, owner), out);
            }
            Input::Dequeue { holder, release } => self.dequeue(now, holder, release, out),
            Input::CancelWait { holder } => self.cancel_wait(now, holder, out),
            Input::Callback { wanted } => {
                self.callback(now, wanted);
                self.run(now, out);
            }
            Input::Reply {
                status,
                mode,
                token,
                value,
            } => self.reply(now, (status, mode, token), value, out),
            Input::HookDone => self.hook_done(now, out),
            Input::Instantiated { ok } => self.instantiated(now, ok, out),
            Input::Timer => {
                self.cancel_timed_out_request(now, out);
                self.run(now, out);
            }
            Input::Keep { until } => {
                self.keep(now, until);
                self.run(now, out);
            }
            Input::Demote => {
                self.demand_now(now);
                self.cancel_queued_demotion(out);
                self.run(now, out);
            }
            Input::Free => {
                self.wants_unlock = true;
                self.demand_now(now);
                self.cancel_queued_demotion(out);
                self.run(now, out);
            }
            Input::SessionLost => self.session_lost(out),
        }
    }

    /// Advances an idle glock (gfs2's `run_queue`): runs a due demotion first, then serves waiters, then unlocks.
    fn run(&mut self, now: Tick, out: &mut Outputs) {
        match self.phase {
            GlockPhase::Idle => {}
            GlockPhase::Lost(_) => return self.run_lost(out),
            _ => return,
        }
        let may_promote = match self.loan {
            Some(_) => self.run_lent(now, out),
            None => !self.run_demand(now, out),
        };
        if !may_promote {
            return;
        }
        self.promote(now, out);
        let unused = self.phase == GlockPhase::Idle && self.queue.holders.is_empty();
        if self.wants_unlock && unused && self.linked {
            self.start(State::Un, Why::Demote, out);
        }
    }

    /// Shifts the glock's clock from `now` to `to`, so that a model checker can compare glocks from different times.
    /// Past events move to `to`, except that an expired minimum hold time stays expired.
    pub fn rebase(&mut self, now: Tick, to: Tick) {
        let shift = |at: Tick| to.plus(at.since(now));
        let over = self.changed_at.plus(self.hold.now) <= now;
        let age = if over { self.hold.now } else { 0 };
        self.changed_at = Tick(to.0.saturating_sub(age));
        self.in_use_until = shift(self.in_use_until);
        self.kept = self.kept.map(shift);
        for holder in &mut self.queue.holders {
            holder.since = to;
        }
        if let Some(demand) = &mut self.demand {
            demand.since = to;
            if let Due::At(at) = demand.due {
                demand.due = Due::At(shift(at));
            }
        }
        self.timer = self.timer.filter(|&at| at > now).map(shift);
        if let Newcomer::Waits { until } = &mut self.newcomer {
            *until = shift(*until);
        }
    }

    #[must_use]
    pub fn name(&self) -> GlockName {
        self.name
    }

    /// Returns the cached state, which determines what holders may do and what the node may cache between holds.
    #[must_use]
    pub fn state(&self) -> State {
        self.state
    }

    #[must_use]
    pub fn phase(&self) -> &GlockPhase {
        &self.phase
    }

    /// Returns whether the session was lost.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        matches!(self.phase, GlockPhase::Lost(_))
    }

    /// Returns the pending demotion request, if any.
    #[must_use]
    pub fn demand(&self) -> Option<Demand> {
        self.demand
    }

    /// Returns the granted holders, then the waiters in queue order.
    pub fn holders(&self) -> impl Iterator<Item = &Holder> {
        self.queue.holders.iter()
    }

    /// Returns whether the glock can be dropped: it has no holder, no work in progress, and no lock at the lock
    /// manager.
    #[must_use]
    pub fn is_free(&self) -> bool {
        matches!(self.phase, GlockPhase::Idle | GlockPhase::Lost(Lost::Done))
            && !self.linked
            && self.queue.holders.is_empty()
    }
}
