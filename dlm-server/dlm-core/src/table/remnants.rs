//! Remnants: marks that record which resources had an invalid value block when the lock table removed them.
//!
//! fs/dlm keeps a resource without locks for a while (`ci_toss_secs`). It frees the value at once, but the mark that
//! the value is invalid survives. This table keeps only the mark.

use alloc::collections::{BTreeMap, VecDeque};

use crate::ids::{LockspaceId, ResourceName, Tick};

/// How long a mark is kept: fs/dlm's `ci_toss_secs`, in microseconds.
const KEPT_US: u64 = 10_000_000;

/// The maximum number of marks. Dropping the oldest is safe: a value block has no guarantees while no lock is held.
const REMNANTS_MAX: usize = 1 << 12;

/// The maximum number of marks that one call drops. This bounds the work if many marks expire together.
const EXPIRED_MAX: usize = 2;

type Name = (LockspaceId, ResourceName);

/// The marks, each with the time when its resource was removed.
#[derive(Clone, Debug, Default)]
pub(super) struct Remnants {
    marks: BTreeMap<Name, Tick>,
    /// The marks in order of time, including stale entries that were removed from `marks`.
    order: VecDeque<(Tick, Name)>,
}

impl Remnants {
    /// Records the removal of a resource whose value is invalid.
    pub(super) fn insert(&mut self, now: Tick, name: Name) {
        self.marks.insert(name.clone(), now);
        self.order.push_back((now, name));
        self.expire(now);
    }

    /// Removes the mark of a resource that is being created again. Returns whether it had an unexpired mark.
    pub(super) fn take(&mut self, now: Tick, lockspace: LockspaceId, name: &ResourceName) -> bool {
        if self.marks.is_empty() {
            return false;
        }
        self.expire(now);
        let since = self.marks.remove(&(lockspace, name.clone()));
        since.is_some_and(|since| now.since(since) <= KEPT_US)
    }

    /// Returns all marks, the oldest first.
    pub(super) fn all(&self) -> impl Iterator<Item = &(Tick, Name)> {
        let is_there = |(since, name): &&(Tick, Name)| self.marks.get(name) == Some(since);
        self.order.iter().filter(is_there)
    }

    fn expire(&mut self, now: Tick) {
        for _ in 0..EXPIRED_MAX {
            let Some((since, name)) = self.order.front() else {
                return;
            };
            if self.order.len() <= REMNANTS_MAX && now.since(*since) <= KEPT_US {
                return;
            }
            if self.marks.get(name) == Some(since) {
                self.marks.remove(name);
            }
            self.order.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(number: usize) -> ResourceName {
        ResourceName::new(&number.to_le_bytes()).expect("a name")
    }

    #[test]
    fn a_mark_is_kept_for_ten_seconds() {
        let mut remnants = Remnants::default();
        let space = LockspaceId(1);
        remnants.insert(Tick(0), (space, name(0)));
        assert!(!remnants.take(Tick(1), LockspaceId(2), &name(0)));
        assert!(remnants.take(Tick(KEPT_US), space, &name(0)));
        assert!(
            !remnants.take(Tick(KEPT_US), space, &name(0)),
            "a mark can be taken only once"
        );
        remnants.insert(Tick(0), (space, name(0)));
        assert!(!remnants.take(Tick(KEPT_US + 1), space, &name(0)));
    }

    #[test]
    fn expired_marks_are_ignored_and_dropped_a_few_at_a_time() {
        let (mut remnants, space) = (Remnants::default(), LockspaceId(1));
        for number in 0..100 {
            remnants.insert(Tick(0), (space, name(number)));
        }
        assert!(!remnants.take(Tick(KEPT_US + 1), space, &name(99)));
        assert_eq!(remnants.order.len(), 100 - EXPIRED_MAX);
    }

    #[test]
    fn the_oldest_remnant_is_dropped_at_the_limit() {
        let mut remnants = Remnants::default();
        let space = LockspaceId(1);
        for number in 0..=REMNANTS_MAX {
            remnants.insert(Tick(0), (space, name(number)));
        }
        assert_eq!(remnants.order.len(), REMNANTS_MAX);
        assert!(
            !remnants.take(Tick(0), space, &name(0)),
            "the oldest is dropped"
        );
        assert!(remnants.take(Tick(0), space, &name(1)));
    }
}
