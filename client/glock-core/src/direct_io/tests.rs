//! Tests of the direct-I/O locking policies: feeds scripted events to a `LockSet`, and checks its exact actions.
//!
//! The I/O holds the cluster lock of its file, the target (always inode 5), and needs the lock of each file from which
//! its buffer is mapped. Locks are ordered by inode number; a *cycle* drops locks and retakes them in that order. Test
//! names start with the policy: `ordered`, `block`, `try_cycle`, `nofault` or `escalate`.

use alloc::vec::Vec;

use crate::State;

use super::{Access, Action, Direction, Event, InodeLock, LockSet, Policy, Stats, Trial, Why};
use crate::direct_io::limits::{
    NOFAULT_READ_ROUNDS_MAX, NOFAULT_WINDOW_BYTES, PAGE_BYTES, TRY_CYCLE_ROUNDS_MAX,
};
use crate::order::Key;

const fn key(inode: u64) -> Key {
    Key::new(0, inode)
}

const fn held(inode: u64, state: State) -> InodeLock {
    InodeLock {
        key: key(inode),
        state,
    }
}

const fn lock(inode: u64, state: State) -> Action {
    Action::Lock(held(inode, state))
}

const fn unlock(inode: u64, cycle: bool) -> Action {
    Action::Unlock {
        key: key(inode),
        cycle,
    }
}

struct Script {
    set: LockSet,
    access: Access,
}

impl Script {
    /// Begins an I/O on inode 5.
    fn begun(policy: Policy, direction: Direction) -> Self {
        let set = LockSet::new(policy, direction, key(5));
        let mut script = Self {
            set,
            access: direction.access(),
        };
        assert_eq!(script.step(Event::Begin), [lock(5, State::Df)]);
        assert_eq!(script.step(Event::Granted), [Action::Revalidate]);
        script
    }

    fn step(&mut self, event: Event) -> Vec<Action> {
        let mut out = Vec::new();
        self.set.step(event, &mut out);
        out
    }

    fn page(&mut self, inode: u64, resident: bool) -> Vec<Action> {
        self.step(Event::Page {
            mapping: key(inode),
            access: self.access,
            resident,
        })
    }
}

#[test]
fn ordered_waits_for_a_higher_lock() {
    let mut script = Script::begun(Policy::Ordered, Direction::Read);
    assert_eq!(script.page(7, false), [lock(7, State::Ex)]);
    assert_eq!(script.step(Event::Granted), [Action::Pin]);
    assert_eq!(
        script.page(7, true),
        [Action::Pin],
        "the hold covers the next page too"
    );
    assert_eq!(script.step(Event::ChunkDone), []);
    assert_eq!(
        script.page(7, true),
        [Action::Pin],
        "it is kept until the I/O ends"
    );
    let end = script.step(Event::End);
    assert_eq!(end, [Action::UnpinAll, unlock(7, false), unlock(5, false)]);
    assert_eq!(script.set.stats(), Stats::default());
}

#[test]
fn ordered_tries_a_lower_lock_and_keeps_it() {
    let mut script = Script::begun(Policy::Ordered, Direction::Write);
    let attempt = Action::Try(held(2, State::Sh), Trial::OneCallback);
    assert_eq!(script.page(2, false), [attempt]);
    assert_eq!(script.step(Event::Granted), [Action::Pin]);
    assert_eq!(script.page(2, false), [Action::Pin]);
    assert_eq!(script.set.stats(), Stats::default());
}

#[test]
fn ordered_cycles_if_the_trylock_fails() {
    let mut script = Script::begun(Policy::Ordered, Direction::Write);
    script.page(7, false);
    script.step(Event::Granted);
    script.page(3, false);
    assert_eq!(
        script.step(Event::Refused),
        [
            Action::UnpinAll,
            unlock(7, true),
            unlock(5, true),
            lock(3, State::Sh)
        ]
    );
    assert_eq!(script.step(Event::Granted), [lock(5, State::Df)]);
    assert_eq!(
        script.step(Event::Granted),
        [Action::Revalidate, lock(7, State::Sh)]
    );
    assert_eq!(script.step(Event::Granted), [Action::Rewalk]);
    assert_eq!(
        script.set.stats(),
        Stats {
            retries: 1,
            trylock_failed: 1,
            lock_cycles: 1
        }
    );
    // The next cycle drops only the locks above the requested one.
    script.page(4, false);
    assert_eq!(
        script.step(Event::Refused),
        [unlock(7, true), unlock(5, true), lock(4, State::Sh)]
    );
}

#[test]
fn ordered_retakes_a_weak_lock_instead_of_converting_it() {
    let mut script = Script::begun(Policy::Ordered, Direction::Write);
    script.page(7, false);
    script.step(Event::Granted);
    script.access = Access::Write;
    assert_eq!(
        script.page(7, true),
        [Action::UnpinAll, unlock(7, true), lock(7, State::Ex)]
    );
    assert_eq!(script.step(Event::Granted), [Action::Rewalk]);
    assert_eq!(script.page(7, true), [Action::Pin]);
    script.access = Access::Read;
    assert_eq!(script.page(7, true), [Action::Pin], "EX covers reading");
}

#[test]
fn a_buffer_mapped_from_the_target_leaves_the_direct_path() {
    for policy in [Policy::Block, Policy::TryCycle, Policy::Ordered] {
        let mut script = Script::begun(policy, Direction::Read);
        assert_eq!(
            script.page(5, true),
            [unlock(5, false), Action::Leave(Why::SameMapping)]
        );
        assert_eq!(script.step(Event::End), []);
    }
}

#[test]
fn block_waits_for_locks_in_any_order() {
    let mut script = Script::begun(Policy::Block, Direction::Read);
    assert_eq!(script.page(2, false), [lock(2, State::Ex)]);
    assert_eq!(script.step(Event::Granted), [Action::Pin]);
    assert_eq!(
        script.page(7, false),
        [lock(7, State::Ex)],
        "with pages pinned, too"
    );
}

#[test]
fn try_cycle_releases_the_lower_lock_at_once() {
    let mut script = Script::begun(Policy::TryCycle, Direction::Write);
    script.page(2, false);
    assert_eq!(
        script.step(Event::Refused),
        [unlock(5, true), lock(2, State::Sh)]
    );
    assert_eq!(
        script.step(Event::Granted),
        [unlock(2, false), lock(5, State::Df)]
    );
    assert_eq!(
        script.step(Event::Granted),
        [Action::Revalidate, Action::Rewalk]
    );
    script.page(2, false);
    assert_eq!(script.step(Event::Granted), [Action::Pin]);
    assert_eq!(
        script.step(Event::ChunkDone),
        [unlock(2, false)],
        "the lock is released with the pins"
    );
}

#[test]
fn try_cycle_submits_before_it_waits() {
    let mut script = Script::begun(Policy::TryCycle, Direction::Write);
    let local = Action::Try(held(7, State::Sh), Trial::Local);
    assert_eq!(script.page(7, true), [local]);
    assert_eq!(script.step(Event::Granted), [Action::Pin]);
    assert_eq!(
        script.page(9, false),
        [Action::Try(held(9, State::Sh), Trial::Local)]
    );
    assert_eq!(script.step(Event::Refused), [Action::Submit]);
    let submitted = script.step(Event::Submitted { bytes: PAGE_BYTES });
    assert_eq!(submitted, [unlock(7, false), lock(9, State::Sh)]);
    assert_eq!(script.step(Event::Granted), [Action::Pin]);
}

#[test]
fn try_cycle_gives_up_after_its_maximum_of_retries() {
    let mut script = Script::begun(Policy::TryCycle, Direction::Write);
    for _ in 0..TRY_CYCLE_ROUNDS_MAX {
        script.page(2, false);
        script.step(Event::Refused);
        script.step(Event::Granted);
        assert_eq!(
            script.step(Event::Granted),
            [Action::Revalidate, Action::Rewalk]
        );
    }
    script.page(2, false);
    let out = script.step(Event::Refused);
    assert_eq!(out, [unlock(5, false), Action::Leave(Why::OutOfRounds)]);
}

#[test]
fn nofault_faults_in_with_nothing_held() {
    let mut script = Script::begun(Policy::Nofault, Direction::Read);
    assert_eq!(
        script.page(7, true),
        [Action::Try(held(7, State::Ex), Trial::Local)]
    );
    assert_eq!(script.step(Event::Granted), [Action::Pin]);
    assert_eq!(script.page(7, false), [Action::Submit]);
    let window = Action::Prefault {
        bytes: NOFAULT_WINDOW_BYTES,
    };
    let out = script.step(Event::Submitted { bytes: PAGE_BYTES });
    assert_eq!(out, [unlock(7, false), unlock(5, false), window]);
    let again = script.step(Event::Prefaulted {
        bytes: NOFAULT_WINDOW_BYTES,
    });
    assert_eq!(again, [lock(5, State::Df)]);
    assert_eq!(
        script.step(Event::Granted),
        [Action::Revalidate, Action::Rewalk]
    );
}

#[test]
fn nofault_pins_the_targets_own_page_if_it_is_resident() {
    let mut script = Script::begun(Policy::Nofault, Direction::Write);
    assert_eq!(script.page(5, true), [Action::Pin]);
    assert_eq!(script.page(5, false), [Action::Submit]);
}

#[test]
fn nofault_retries_a_write_with_one_page_and_then_falls_back_to_buffered_io() {
    let mut script = Script::begun(Policy::Nofault, Direction::Write);
    for bytes in [NOFAULT_WINDOW_BYTES, PAGE_BYTES] {
        let out = script.page(5, false);
        assert_eq!(out, [unlock(5, false), Action::Prefault { bytes }]);
        script.step(Event::Prefaulted { bytes });
        script.step(Event::Granted);
    }
    assert_eq!(
        script.page(5, false),
        [unlock(5, false), Action::Leave(Why::Buffered)]
    );
}

#[test]
fn nofault_limits_the_retries_of_a_read() {
    let mut script = Script::begun(Policy::Nofault, Direction::Read);
    for _ in 0..NOFAULT_READ_ROUNDS_MAX {
        script.page(5, false);
        script.step(Event::Prefaulted { bytes: PAGE_BYTES });
        script.step(Event::Granted);
    }
    assert_eq!(
        script.page(5, false),
        [unlock(5, false), Action::Leave(Why::OutOfRounds)]
    );
}

#[test]
fn nofault_stops_if_nothing_can_be_faulted_in() {
    let mut script = Script::begun(Policy::Nofault, Direction::Write);
    script.page(7, false);
    assert_eq!(script.step(Event::Prefaulted { bytes: 0 }), [Action::Stop]);
    assert_eq!(script.step(Event::End), []);
}

#[test]
fn escalate_faults_in_while_that_brings_progress_and_then_takes_the_locks_in_order() {
    let mut script = Script::begun(Policy::Escalate, Direction::Write);
    let bytes = NOFAULT_WINDOW_BYTES;
    let fault_in = Action::Prefault { bytes };
    assert_eq!(script.page(2, false), [unlock(5, false), fault_in]);
    script.step(Event::Prefaulted { bytes });
    script.step(Event::Granted);
    script.page(2, true);
    assert_eq!(script.step(Event::Granted), [Action::Pin]);
    assert_eq!(script.page(2, false), [Action::Submit]);
    let progress = script.step(Event::Submitted { bytes: PAGE_BYTES });
    assert_eq!(progress, [unlock(5, false), unlock(2, false), fault_in]);
    script.step(Event::Prefaulted { bytes });
    script.step(Event::Granted);

    let attempt = Action::Try(held(2, State::Sh), Trial::OneCallback);
    assert_eq!(script.page(2, false), [attempt]);
    let cycle = [unlock(5, true), lock(2, State::Sh)];
    assert_eq!(script.step(Event::Refused), cycle);
    assert_eq!(script.step(Event::Granted), [lock(5, State::Df)]);
    script.step(Event::Granted);
    assert_eq!(script.page(2, false), [Action::Pin]);
}

#[test]
fn an_interrupt_releases_what_is_held() {
    let mut script = Script::begun(Policy::Ordered, Direction::Read);
    script.page(7, false);
    assert_eq!(
        script.step(Event::End),
        [unlock(5, false)],
        "in place of an answer"
    );
    assert_eq!(script.set.held().count(), 0);
}

#[test]
#[should_panic(expected = "is not a valid response")]
fn an_unexpected_event_panics() {
    let mut script = Script::begun(Policy::Ordered, Direction::Read);
    script.step(Event::Granted);
}

/// The write starts in allocated blocks, and finds a hole only after a cycle.
#[test]
fn a_target_that_needs_ex_leaves_the_direct_path_even_during_a_cycle() {
    for policy in Policy::ALL {
        let mut script = Script::begun(policy, Direction::Write);
        let leave = [unlock(5, false), Action::Leave(Why::Exclusive)];
        assert_eq!(script.step(Event::NeedsExclusive), leave, "{policy}");
        assert_eq!(script.step(Event::End), []);
    }
    let mut script = Script::begun(Policy::Ordered, Direction::Write);
    script.page(7, false);
    script.step(Event::Granted);
    script.page(3, false);
    script.step(Event::Refused);
    script.step(Event::Granted);
    let taken = script.step(Event::Granted);
    assert_eq!(taken, [Action::Revalidate, lock(7, State::Sh)]);
    assert_eq!(
        script.step(Event::NeedsExclusive),
        [
            unlock(5, false),
            unlock(3, false),
            Action::Leave(Why::Exclusive)
        ],
        "7 was not taken again"
    );
}

#[test]
fn without_a_limit_try_cycle_retries_forever_in_the_same_state() {
    let mut script = Script::begun(Policy::TryCycle, Direction::Read);
    script.set = script.set.clone().with_rounds_max(None);
    let mut before = None;
    for _ in 0..2 * TRY_CYCLE_ROUNDS_MAX {
        script.page(3, false);
        assert!(
            !script
                .step(Event::Refused)
                .contains(&Action::Leave(Why::OutOfRounds))
        );
        for _ in 0..2 {
            script.step(Event::Granted);
        }
        assert_eq!(script.set.take_stats().lock_cycles, 1);
        let now = Some(script.set.clone());
        assert!(
            before.is_none() || before == now,
            "a round changed the state"
        );
        before = now;
    }
}
