//! The invariants of a glock (a cluster lock that a node caches) between two steps of its state machine.
//!
//! A *demand* is a pending request to demote. A *loan* lends the glock to a cache outside the process, and is
//! *recalled* when that cache must give it back.
//!
//! | name | invariant | needed for |
//! |---|---|---|
//! | granted-first | the granted holders are a prefix of the queue | the grant rule, dumps, the lock graph |
//! | granted-share | granted holders are compatible with each other | every user of a glock |
//! | granted-covered | the cached state is sufficient for each granted holder | exclusion between nodes |
//! | still-while-held | no transition is in progress while a holder is granted | every user of a glock |
//! | dirty-implies-exclusive | write-back and invalidation precede the message that gives up a mode | data integrity |
//! | waiter-not-lost | a waiter is blocked by work in progress, a holder, a recalled loan, or a page in use | liveness |
//! | demand-not-lost | a demand waits for work in progress, a holder, a recalled loan, or the armed timer | liveness of other nodes |
//! | try-waits-for-nobody | no trylock waits for a holder, or for a request that may queue | deadlock freedom of lock cycles |
//! | message-has-a-waiter | a request that may queue serves the first waiter, is being cancelled, or is a demotion under gfs2's rule | no needless lock |
//! | linked-unless-unlocked | without a lock at the lock manager the state is UN | exclusion between nodes |
//! | value-stored | a value that was set under EX is stored before EX is left | readers of values |
//! | one-hold-each | no task is queued twice, except to serve its page faults | deadlock freedom within a glock |

use core::fmt;

use dlm_core::Owner;

use crate::glock::parts::{GlockPhase, Transition, Why};
use crate::glock::{Due, Glock, Holder};
use crate::{HolderFlags, State};

/// An invariant that does not hold: a bug, in this crate or in its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Its name in the table above.
    pub invariant: &'static str,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the glock violates its invariant `{}`; this is a bug, report it",
            self.invariant
        )
    }
}

impl core::error::Error for Violation {}

type Check = fn(&Glock) -> bool;

const CHECKS: [(&str, Check); 12] = [
    ("granted-first", granted_first),
    ("granted-share", granted_share),
    ("granted-covered", granted_covered),
    ("still-while-held", still_while_held),
    ("dirty-implies-exclusive", dirty_implies_exclusive),
    ("waiter-not-lost", waiter_not_lost),
    ("demand-not-lost", demand_not_lost),
    ("try-waits-for-nobody", try_waits_for_nobody),
    ("message-has-a-waiter", message_has_a_waiter),
    ("linked-unless-unlocked", linked_unless_unlocked),
    ("value-stored", value_stored),
    ("one-hold-each", one_hold_each),
];

/// Checks all invariants, and returns the first violation.
pub fn check(glock: &Glock) -> Result<(), Violation> {
    match CHECKS.iter().find(|(_, holds)| !holds(glock)) {
        Some(&(invariant, _)) => Err(Violation { invariant }),
        None => Ok(()),
    }
}

fn granted_first(glock: &Glock) -> bool {
    let prefix = glock.holders().take_while(|holder| holder.granted).count();
    let all = glock.holders().filter(|holder| holder.granted).count();
    prefix == all && all == glock.queue.granted
}

fn granted_share(glock: &Glock) -> bool {
    let granted: alloc::vec::Vec<&Holder> = glock.holders().filter(|h| h.granted).collect();
    granted
        .iter()
        .enumerate()
        .all(|(at, a)| granted[..at].iter().all(|b| a.shares_with(b)))
}

fn granted_covered(glock: &Glock) -> bool {
    glock
        .holders()
        .filter(|holder| holder.granted)
        .all(|holder| {
            let any = holder.flags.contains(HolderFlags::ANY) && glock.state != State::Un;
            any || glock.state.covers(holder.state)
        })
}

fn still_while_held(glock: &Glock) -> bool {
    let changing = matches!(
        glock.phase,
        GlockPhase::Syncing(_) | GlockPhase::Invalidating(_) | GlockPhase::Asking(_)
    );
    !(changing && glock.queue.any_granted())
}

fn dirty_implies_exclusive(glock: &Glock) -> bool {
    let written_back =
        |change: Transition| change.synced || glock.state != State::Ex || change.to == State::Ex;
    match glock.phase {
        GlockPhase::Invalidating(change) => written_back(change),
        GlockPhase::Asking(asking) => {
            let change = asking.change;
            let caches_data = matches!(glock.state, State::Sh | State::Ex);
            let drops = match change.to {
                State::Un => glock.state != State::Un,
                State::Df => caches_data,
                State::Sh | State::Ex => false,
            };
            written_back(change) && (change.invalidated || !drops)
        }
        _ => true,
    }
}

fn waiter_not_lost(glock: &Glock) -> bool {
    let Some(first) = glock.queue.first_waiter() else {
        return true;
    };
    match glock.phase {
        // The first waiter must either be ungrantable or be queued behind a demand.
        GlockPhase::Idle if glock.queue.any_granted() => {
            !glock.may_grant(first) || glock.demand.is_some()
        }
        GlockPhase::Idle if is_recalled(glock) && !glock.may_grant(first) => true,
        GlockPhase::Idle => glock.demand.is_some() && waits_for_use(glock),
        GlockPhase::Lost(_) => false,
        _ => true,
    }
}

/// Returns whether the timer is armed for the end of a faulting thread's hold time.
fn waits_for_use(glock: &Glock) -> bool {
    glock.timer == Some(glock.in_use_until)
}

fn is_recalled(glock: &Glock) -> bool {
    glock.loan.is_some_and(|loan| loan.is_recalled())
}

fn demand_not_lost(glock: &Glock) -> bool {
    let Some(demand) = glock.demand else {
        return true;
    };
    let armed =
        matches!(demand.due, Due::At(at) if glock.timer == Some(at)) || waits_for_use(glock);
    glock.phase != GlockPhase::Idle || glock.queue.any_granted() || armed || is_recalled(glock)
}

fn try_waits_for_nobody(glock: &Glock) -> bool {
    let waits = match glock.phase {
        GlockPhase::Asking(asking) => asking.may_wait && !asking.cancelled,
        GlockPhase::Idle => true,
        _ => false,
    };
    !(waits && glock.queue.waiters().any(Holder::is_try))
}

fn message_has_a_waiter(glock: &Glock) -> bool {
    let GlockPhase::Asking(asking) = glock.phase else {
        return true;
    };
    let for_first = |first: &Holder| first.state == asking.change.to && !first.is_try();
    !asking.may_wait
        || asking.cancelled
        || glock.queues_demotion(asking.change)
        || (asking.change.why == Why::Promote && glock.queue.first_waiter().is_some_and(for_first))
}

fn linked_unless_unlocked(glock: &Glock) -> bool {
    glock.linked || glock.state == State::Un || glock.is_lost()
}

fn value_stored(glock: &Glock) -> bool {
    !glock.value.unstored || glock.state == State::Ex || glock.is_lost()
}

fn one_hold_each(glock: &Glock) -> bool {
    let owners: alloc::vec::Vec<Owner> = glock
        .holders()
        .filter(|holder| !holder.flags.contains(HolderFlags::FAULT))
        .map(|holder| holder.owner)
        .filter(|&owner| owner != Owner(0))
        .collect();
    owners
        .iter()
        .enumerate()
        .all(|(at, owner)| !owners[..at].contains(owner))
}

#[cfg(test)]
mod tests {
    use dlm_core::Tick;

    use super::*;
    use crate::GlockName;
    use crate::glock::parts::Asking;
    use crate::glock::{Demand, HoldTime, HolderId};

    fn glock(state: State) -> Glock {
        let mut glock = Glock::new(GlockName::inode(1), HoldTime::NONE);
        glock.state = state;
        glock.linked = true;
        glock
    }

    fn add(glock: &mut Glock, id: u64, state: State, granted: bool) {
        let flags = HolderFlags::empty();
        let holder = Holder {
            id: HolderId(id),
            state,
            flags,
            owner: Owner(id),
            granted,
            since: Tick(0),
        };
        glock.queue.holders.push_back(holder);
        glock.queue.granted += usize::from(granted);
    }

    fn asking(to: State, why: Why, may_wait: bool) -> GlockPhase {
        let change = Transition {
            to,
            why,
            synced: false,
            invalidated: false,
        };
        GlockPhase::Asking(Asking {
            change,
            may_wait,
            is_optional: false,
            cancelled: false,
        })
    }

    #[track_caller]
    fn breaks(glock: &Glock, invariant: &str) {
        let check = CHECKS
            .iter()
            .find(|(name, _)| *name == invariant)
            .unwrap()
            .1;
        assert!(!check(glock), "the bad state passes");
        assert!(super::check(glock).is_err());
    }

    #[test]
    fn idle_and_held_glocks_satisfy_the_invariants() {
        let mut held = glock(State::Ex);
        assert_eq!(check(&held), Ok(()));
        add(&mut held, 1, State::Sh, true);
        add(&mut held, 2, State::Sh, true);
        add(&mut held, 3, State::Ex, false);
        assert_eq!(check(&held), Ok(()));
    }

    #[test]
    fn invalid_holders_are_detected() {
        let mut bad = glock(State::Sh);
        add(&mut bad, 1, State::Sh, false);
        add(&mut bad, 2, State::Sh, true);
        breaks(&bad, "granted-first");

        let mut bad = glock(State::Ex);
        add(&mut bad, 1, State::Sh, true);
        add(&mut bad, 2, State::Df, true);
        breaks(&bad, "granted-share");

        let mut bad = glock(State::Sh);
        add(&mut bad, 1, State::Ex, true);
        breaks(&bad, "granted-covered");

        let mut bad = glock(State::Sh);
        add(&mut bad, 1, State::Sh, true);
        add(&mut bad, 1, State::Sh, true);
        breaks(&bad, "one-hold-each");

        let mut bad = glock(State::Sh);
        bad.value.unstored = true;
        breaks(&bad, "value-stored");

        let mut bad = glock(State::Ex);
        bad.linked = false;
        breaks(&bad, "linked-unless-unlocked");
    }

    #[test]
    fn invalid_transitions_are_detected() {
        let mut bad = glock(State::Ex);
        add(&mut bad, 1, State::Ex, true);
        bad.phase = asking(State::Un, Why::Demote, false);
        breaks(&bad, "still-while-held");

        let mut bad = glock(State::Ex);
        bad.phase = asking(State::Sh, Why::Demote, false);
        breaks(&bad, "dirty-implies-exclusive");
        let mut bad = glock(State::Sh);
        bad.phase = asking(State::Df, Why::Demote, false);
        breaks(&bad, "dirty-implies-exclusive");

        let mut bad = glock(State::Un);
        bad.phase = asking(State::Ex, Why::Promote, true);
        breaks(&bad, "message-has-a-waiter");
    }

    #[test]
    fn lost_waiters_and_demands_are_found() {
        let mut bad = glock(State::Sh);
        add(&mut bad, 1, State::Sh, false);
        breaks(&bad, "waiter-not-lost");

        let mut bad = glock(State::Ex);
        let due = Due::At(Tick(0));
        bad.demand = Some(Demand {
            to: State::Un,
            since: Tick(0),
            due,
        });
        breaks(&bad, "demand-not-lost");

        let mut bad = glock(State::Un);
        add(&mut bad, 1, State::Ex, false);
        bad.queue.holders[0].flags = HolderFlags::TRY;
        bad.phase = asking(State::Ex, Why::Promote, true);
        breaks(&bad, "try-waits-for-nobody");
    }
}
