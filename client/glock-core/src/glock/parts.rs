//! The state that a glock keeps for each part of its state machine. The rules are in `transition.rs`, `demote.rs`,
//! `loan.rs`, `newcomer.rs` and `lost.rs`.

use dlm_core::Tick;

use super::event::HolderId;
use super::state::State;

/// A glock's current activity. It replaces gfs2's flag word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum GlockPhase {
    Idle,
    /// The sync hook runs.
    Syncing(Transition),
    /// The invalidate hook runs.
    Invalidating(Transition),
    /// The glock is waiting for the lock manager's reply.
    Asking(Asking),
    /// The instantiate hook runs.
    Instantiating {
        holder: HolderId,
    },
    /// The session has ended, and the glock only has to drop its cache.
    Lost(Lost),
}

/// A change of the cached state in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Transition {
    pub to: State,
    pub why: Why,
    /// Whether dirty data has been written back.
    pub synced: bool,
    /// Whether data that may not be cached in `to` has been dropped.
    pub invalidated: bool,
}

/// The reason for a state change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Why {
    /// The first waiter needs it.
    Promote,
    /// Another node needs the lock, or this node gives it up.
    Demote,
    /// A conversion was refused, so the glock drops to UN and requests again. gfs2 resolves conversion deadlocks the
    /// same way.
    Retry,
}

/// A message that awaits its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Asking {
    /// The change it is part of.
    pub change: Transition,
    /// Whether the master may queue the request. Otherwise it replies at once.
    pub may_wait: bool,
    /// Whether it was sent for an [optional](super::Holder::is_optional) holder.
    pub is_optional: bool,
    /// Whether a cancel was sent after it.
    pub cancelled: bool,
}

/// A pending request to demote the glock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Demand {
    /// The state to demote to. If a second demand asks for a different state, this becomes UN.
    pub to: State,
    /// When the first request arrived.
    pub since: Tick,
    /// When the demotion must start.
    pub due: Due,
}

/// When a demand must run. The time is fixed on arrival, so a stream of local holders cannot starve other nodes. Only
/// `Glock::keep`, `Glock::restart_keeping` and `Glock::linger` can postpone it, each within a bound. `HoldRule::Gfs2`
/// has no such bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Due {
    /// From this moment on.
    At(Tick),
    /// One minimum hold time after the lock manager replies to the pending request, so that the grant gets used. gfs2
    /// uses the same rule.
    AfterReply,
}

impl Demand {
    /// Returns whether a glock in `state` no longer blocks the requester.
    #[must_use]
    pub(crate) fn satisfied_by(&self, state: State) -> bool {
        state == State::Un || state == self.to
    }

    #[must_use]
    pub fn is_due(&self, now: Tick) -> bool {
        matches!(self.due, Due::At(at) if at <= now)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Loan {
    pub(super) state: State,
    pub(super) recall: Recall,
    /// Whether the glock may be promoted to EX without a recall.
    pub(super) is_promotable: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Recall {
    No,
    /// The loan must be recalled, but `take_recall` has not reported that yet.
    Due,
    Reported,
}

impl Loan {
    pub(crate) fn is_recalled(self) -> bool {
        self.recall != Recall::No
    }
}

/// The progress of the request that creates a glock's lock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Newcomer {
    /// The lock exists, or no blocking request is pending.
    #[default]
    No,
    /// A request for the wanted mode is waiting.
    Waits {
        /// When to cancel the request.
        until: Tick,
    },
    /// The request has timed out, so the glock creates the lock in NL.
    Joins,
}

/// The stages after the session was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Lost {
    /// Waiting for a sync, invalidate or instantiate hook that started before the loss.
    HookRuns,
    /// Waiting for the remaining holders.
    Held,
    /// The invalidate hook runs for the last time.
    Dropping,
    /// Nothing is cached any more.
    Done,
}
