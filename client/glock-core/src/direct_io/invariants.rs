//! The invariants of a lock set, checked after every step. A lock set tracks the cluster locks of one direct I/O: that
//! of its file (the target), and those of the files from which its buffer is mapped (mappings). A cycle drops locks and
//! retakes them in lock order. Which invariants apply follows from the rules that a policy declares.
//!
//! | name | statement | needed for |
//! |---|---|---|
//! | waits-in-order | unless the policy may deadlock, a task waits only for a lock above all held locks | freedom from deadlock |
//! | cycles-bounded | under a bounded policy, there are at most twice as many cycles as mappings in the set | freedom from livelock |
//! | pins-under-locks | pages are pinned only while the target is held | revocation, which waits for pins |
//! | waits-unpinned | a policy that keeps no locks waits for nothing while pages are pinned | these policies' design |
//! | over-is-empty | a finished lock set holds nothing | tasks that wait for its locks |

use super::lock_set::{IoPhase, LockSet};

/// The name of a broken invariant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Violation(pub &'static str);

/// Checks every invariant, and returns the first violation.
pub fn check(set: &LockSet) -> Result<(), Violation> {
    waits_in_order(set)?;
    cycles_bounded(set)?;
    pins_under_locks(set)?;
    waits_unpinned(set)?;
    over_is_empty(set)
}

/// Panics on a violation, also in release builds: the checks are cheap, and a violation could deadlock other nodes.
pub(super) fn assert(set: &LockSet) {
    if let Err(violation) = check(set) {
        panic!(
            "the direct-I/O protocol broke its invariant {}: {set:?}",
            violation.0
        );
    }
}

fn waits_in_order(set: &LockSet) -> Result<(), Violation> {
    let IoPhase::Taking { rest, .. } = &set.phase else {
        return Ok(());
    };
    let highest = set.held.keys().next_back();
    let above = rest
        .first()
        .is_none_or(|next| highest.is_none_or(|&held| held < next.key));
    let sorted = rest.windows(2).all(|pair| pair[0].key < pair[1].key);
    let in_order = set.policy.may_deadlock() || (above && sorted);
    if !in_order {
        return Err(Violation("waits-in-order"));
    }
    Ok(())
}

fn cycles_bounded(set: &LockSet) -> Result<(), Violation> {
    if !set.policy.is_bounded() {
        return Ok(());
    }
    let taking = match &set.phase {
        IoPhase::Taking { rest, .. } => rest.len(),
        _ => 0,
    };
    // Counts held and pending locks except the target. A finished lock set is empty, so it is exempt.
    let mappings = (set.held.len() + taking).saturating_sub(1);
    let bounded = set.phase == IoPhase::Over || set.stats.lock_cycles as usize <= 2 * mappings;
    if !bounded {
        return Err(Violation("cycles-bounded"));
    }
    Ok(())
}

fn pins_under_locks(set: &LockSet) -> Result<(), Violation> {
    let held = set.held.contains_key(&set.target);
    if set.pinned && !held {
        return Err(Violation("pins-under-locks"));
    }
    Ok(())
}

fn waits_unpinned(set: &LockSet) -> Result<(), Violation> {
    let strict = !set.policy.rules().keeps_locks;
    let waiting = matches!(set.phase, IoPhase::Taking { .. } | IoPhase::Prefaulting);
    if strict && waiting && set.pinned {
        return Err(Violation("waits-unpinned"));
    }
    Ok(())
}

fn over_is_empty(set: &LockSet) -> Result<(), Violation> {
    let over = set.phase == IoPhase::Over;
    if over && (!set.held.is_empty() || set.pinned) {
        return Err(Violation("over-is-empty"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::Policy;
    use super::super::action::{Direction, InodeLock};
    use super::super::lock_set::AfterGrant;
    use super::*;
    use crate::State;
    use crate::order::Key;

    fn holding(policy: Policy, inodes: &[u64]) -> LockSet {
        let mut set = LockSet::new(policy, Direction::Read, Key::new(0, inodes[0]));
        for &inode in inodes {
            set.held.insert(Key::new(0, inode), State::Df);
        }
        set.phase = IoPhase::Walking;
        set
    }

    fn taking(inode: u64) -> IoPhase {
        let rest = alloc::vec![InodeLock {
            key: Key::new(0, inode),
            state: State::Sh
        }];
        IoPhase::Taking {
            rest,
            then: AfterGrant::Pin,
        }
    }

    #[test]
    fn each_check_detects_its_violation() {
        assert_eq!(check(&holding(Policy::Ordered, &[5])), Ok(()));

        let mut out_of_order = holding(Policy::Ordered, &[5]);
        out_of_order.phase = taking(3);
        assert_eq!(check(&out_of_order), Err(Violation("waits-in-order")));
        out_of_order.policy = Policy::Block;
        assert_eq!(check(&out_of_order), Ok(()), "block has no order");

        let mut cycling = holding(Policy::Ordered, &[5, 6]);
        cycling.stats.lock_cycles = 3;
        assert_eq!(check(&cycling), Err(Violation("cycles-bounded")));

        let mut unlocked = holding(Policy::Ordered, &[5]);
        unlocked.held.clear();
        unlocked.pinned = true;
        assert_eq!(check(&unlocked), Err(Violation("pins-under-locks")));

        let mut waits = holding(Policy::TryCycle, &[5]);
        waits.pinned = true;
        waits.phase = taking(7);
        assert_eq!(check(&waits), Err(Violation("waits-unpinned")));

        let mut over = holding(Policy::Ordered, &[5]);
        over.phase = IoPhase::Over;
        assert_eq!(check(&over), Err(Violation("over-is-empty")));
    }
}
