//! The state machine for the glocks (gfs2's cached cluster locks) that a task holds during one direct I/O.
//!
//! The I/O first locks its file, the *target*. It then scans its buffer: it pins one page after another, and submits
//! the pinned pages to the device. A page that is mapped from another file needs that file's glock too, and waiting for
//! a second glock could deadlock. A policy decides how to get the second
//! glock. A policy may use a *lock cycle*, in which the task releases its locks and takes them again in lock order.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::State;

use super::action::{Access, Action, Direction, InodeLock, Stats, Trial, Why};
use super::policies::Policy;
use crate::order::Key;

/// The current page in the scan of the buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Page {
    pub(super) mapping: Key,
    pub(super) access: Access,
    pub(super) resident: bool,
}

impl Page {
    pub(super) const fn needed(self) -> InodeLock {
        InodeLock {
            key: self.mapping,
            state: self.access.state(),
        }
    }
}

/// The event that the lock set expects next.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum IoPhase {
    /// [`Event::Begin`].
    Start,
    /// The next event from the scan of the buffer.
    Walking,
    /// The grant of the first lock in `rest`. The locks are taken one at a time.
    Taking {
        rest: Vec<InodeLock>,
        then: AfterGrant,
    },
    /// The result of a trylock for this page.
    Trying { page: Page, trial: Trial },
    /// The result of submitting the pages pinned so far. Then `next` deals with `page`, which could not be pinned.
    Submitting { page: Page, next: AfterSubmit },
    /// The result of a fault-in with no lock held.
    Prefaulting,
    /// No event: the lock set has released all its locks.
    Over,
}

/// The next step once all locks of a [`IoPhase::Taking`] are held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum AfterGrant {
    /// The target is held for the first time: the scan of the buffer may begin.
    Begin,
    /// The current page may be pinned.
    Pin,
    /// The scan of the buffer starts again.
    Rewalk,
    /// `try-cycle`: the task only had to wait until this lock was free. Release it, and lock the target again.
    ReleaseAndRetake(Key),
}

/// The next step after a submission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum AfterSubmit {
    /// Keep the target's lock, and wait for the page's lock.
    Wait,
    /// Release all locks, for a lock cycle or a fault-in.
    Release,
}

/// The glocks that one task holds for one I/O on user memory. [`crate::direct_io`] has the rules.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LockSet {
    /// The policy in force. A policy may hand the rest of the I/O over to another.
    pub(super) policy: Policy,
    pub(super) direction: Direction,
    pub(super) target: Key,
    pub(super) held: BTreeMap<Key, State>,
    pub(super) phase: IoPhase,
    /// Whether pages are pinned that were not submitted.
    pub(super) pinned: bool,
    /// The rounds (cycles or fault-ins) since the last byte of progress.
    pub(super) failed_rounds: u32,
    /// The limit of `failed_rounds`, if any.
    pub(super) rounds_max: Option<u32>,
    /// `nofault`: the next fault-in covers only one page, because a larger one brought no progress.
    pub(super) window_is_page: bool,
    pub(super) stats: Stats,
}

impl LockSet {
    /// Creates an empty lock set for an I/O on `target`.
    #[must_use]
    pub const fn new(policy: Policy, direction: Direction, target: Key) -> Self {
        Self {
            policy,
            direction,
            target,
            held: BTreeMap::new(),
            phase: IoPhase::Start,
            pinned: false,
            failed_rounds: 0,
            rounds_max: Some(policy.rules().rounds_max),
            window_is_page: false,
            stats: Stats::NONE,
        }
    }

    /// Sets the limit of rounds without progress for `try-cycle` and for reads under `nofault`. `None` removes the
    /// limit, also for writes under `nofault`. This is for studying the policies as bcachefs and gfs2 implement them.
    /// Those implementations have no limit, or originally had none.
    #[must_use]
    pub const fn with_rounds_max(mut self, rounds_max: Option<u32>) -> Self {
        self.rounds_max = rounds_max;
        self
    }

    #[must_use]
    pub const fn stats(&self) -> Stats {
        self.stats
    }

    /// Returns the counters and resets them. They do not affect behaviour, so a model checker clears them before it
    /// compares states.
    pub const fn take_stats(&mut self) -> Stats {
        core::mem::replace(&mut self.stats, Stats::NONE)
    }

    /// Lists the held glocks in lock order.
    pub fn held(&self) -> impl Iterator<Item = InodeLock> + '_ {
        self.held
            .iter()
            .map(|(&key, &state)| InodeLock { key, state })
    }

    pub(super) const fn note_progress(&mut self, bytes: usize) {
        if bytes > 0 {
            self.failed_rounds = 0;
            self.window_is_page = false;
        }
    }

    /// Counts a round without progress. Without a limit the count stops at one, so that a model checker sees
    /// finitely many states.
    pub(super) fn count_failed_round(&mut self) {
        let limit = self.rounds_max.unwrap_or(1).max(1);
        self.failed_rounds = limit.min(self.failed_rounds + 1);
    }

    pub(super) fn out_of_rounds(&self) -> bool {
        self.rounds_max.is_some_and(|max| self.failed_rounds >= max)
    }

    /// Waits for `locks`, one after the other in the order given.
    pub(super) fn wait_for(
        &mut self,
        locks: Vec<InodeLock>,
        then: AfterGrant,
        out: &mut Vec<Action>,
    ) {
        let first = locks[0];
        self.phase = IoPhase::Taking { rest: locks, then };
        out.push(Action::Lock(first));
    }

    /// Waits for the target's lock.
    pub(super) fn lock_target(&mut self, then: AfterGrant, out: &mut Vec<Action>) {
        let (key, state) = (self.target, State::Df);
        self.wait_for(alloc::vec![InodeLock { key, state }], then, out);
    }

    /// Tries to get the lock that `page` needs, without waiting for it.
    pub(super) fn try_lock(&mut self, page: Page, trial: Trial, out: &mut Vec<Action>) {
        self.phase = IoPhase::Trying { page, trial };
        out.push(Action::Try(page.needed(), trial));
    }

    pub(super) fn granted(&mut self, out: &mut Vec<Action>) {
        let IoPhase::Taking { rest, then } = &mut self.phase else {
            unreachable!()
        };
        let lock = rest.remove(0);
        let then = *then;
        let next = rest.first().copied();
        self.held.insert(lock.key, lock.state);
        // Other nodes may have changed the target while it was unlocked.
        if lock.key == self.target {
            out.push(Action::Revalidate);
        }
        if let Some(next) = next {
            out.push(Action::Lock(next));
            return;
        }
        self.phase = IoPhase::Walking;
        match then {
            AfterGrant::Begin => {}
            AfterGrant::Pin => self.pin(out),
            AfterGrant::Rewalk => self.rewalk(out),
            AfterGrant::ReleaseAndRetake(key) => {
                self.unlock(key, false, out);
                self.lock_target(AfterGrant::Rewalk, out);
            }
        }
    }

    pub(super) fn pin(&mut self, out: &mut Vec<Action>) {
        self.pinned = true;
        out.push(Action::Pin);
    }

    pub(super) fn rewalk(&mut self, out: &mut Vec<Action>) {
        self.stats.retries += 1;
        out.push(Action::Rewalk);
    }

    pub(super) fn submitted(&mut self, page: Page, next: AfterSubmit, out: &mut Vec<Action>) {
        self.phase = IoPhase::Walking;
        (self.policy.rules().submitted)(self, page, next, out);
    }

    /// Submits the pinned pages, if there are any, and then continues with `next` for `page`.
    pub(super) fn submit(&mut self, page: Page, next: AfterSubmit, out: &mut Vec<Action>) {
        if self.pinned {
            self.phase = IoPhase::Submitting { page, next };
            out.push(Action::Submit);
        } else {
            self.submitted(page, next, out);
        }
    }

    pub(super) fn unlock(&mut self, key: Key, cycle: bool, out: &mut Vec<Action>) {
        let was = self.held.remove(&key);
        debug_assert!(was.is_some(), "{key} is not held");
        out.push(Action::Unlock { key, cycle });
    }

    /// Unpins all pages. This must precede the release of their locks.
    pub(super) fn unpin_all(&mut self, out: &mut Vec<Action>) {
        if self.pinned {
            self.pinned = false;
            out.push(Action::UnpinAll);
        }
    }

    /// Releases every lock but the target's.
    pub(super) fn release_mappings(&mut self, out: &mut Vec<Action>) {
        self.unpin_all(out);
        let keys: Vec<Key> = self
            .held
            .keys()
            .rev()
            .copied()
            .filter(|&key| key != self.target)
            .collect();
        for key in keys {
            self.unlock(key, false, out);
        }
    }

    pub(super) fn release_all(&mut self, cycle: bool, out: &mut Vec<Action>) {
        self.unpin_all(out);
        let keys: Vec<Key> = self.held.keys().rev().copied().collect();
        for key in keys {
            self.unlock(key, cycle, out);
        }
    }

    /// Releases all locks, and tells the driver to finish the I/O with a bounce buffer or through the page cache.
    pub(super) fn fall_back(&mut self, why: Why, out: &mut Vec<Action>) {
        self.release_all(false, out);
        self.phase = IoPhase::Over;
        out.push(Action::Leave(why));
    }
}
