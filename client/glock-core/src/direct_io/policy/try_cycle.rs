//! The direct-I/O policy `try-cycle`, modelled on bcachefs.
//!
//! An I/O holds the cluster lock of its file, the target, and also needs the lock of each file from which its buffer is
//! mapped. Waiting for a lock that sorts below the target could deadlock, so the I/O uses a trylock for it. If the
//! trylock fails, the I/O does a *lock cycle*: it releases the target, waits for the other lock, releases the other
//! lock at once, and retries.
//!
//! This policy differs from bcachefs in three ways. Locks are ordered by volume and inode number, not by address. A
//! buffer page may be pinned only while its file's lock is held, so the I/O submits its pinned pages to the device
//! before it waits for another lock. The number of lock cycles without progress is limited.
//!
//! Without that limit, two crosswise I/Os still finish, because one of them may wait. But if two I/Os both map a file
//! with a lower number than their targets, each can make the other's trylock fail for ever.

use alloc::vec::Vec;

use super::{Guarantee, Rules};
use crate::direct_io::action::{Action, Trial, Why};
use crate::direct_io::limits::TRY_CYCLE_ROUNDS_MAX;
use crate::direct_io::lock_set::{AfterGrant, AfterSubmit, LockSet, Page};

pub(super) const RULES: Rules = Rules {
    name: "try-cycle",
    title: "the proposal",
    method: "Glocks are ordered by inode number, and one that is out of order is taken with a trylock. If that\n\
             fails, the I/O releases its glock, waits until the other is free, and retries: a lock cycle.",
    guarantee: Guarantee::NoDeadlock,
    tests_residency: false,
    keeps_locks: false,
    rounds_max: TRY_CYCLE_ROUNDS_MAX,
    page,
    refused,
    submitted: |set, page, next, out| match next {
        AfterSubmit::Wait => wait(set, page, out),
        AfterSubmit::Release => cycle(set, page, out),
    },
};

/// Handles the buffer's next page. Pins the page if its file's lock is held in a strong enough state, and uses a
/// trylock if that lock is not held.
fn page(set: &mut LockSet, page: Page, out: &mut Vec<Action>) {
    let needed = page.needed();
    match set.held.get(&page.mapping).copied() {
        Some(state) if state.covers(needed.state) => set.pin(out),
        Some(_) if page.mapping == set.target => set.fall_back(Why::SameMapping, out),
        Some(_) => set.submit(page, AfterSubmit::Wait, out),
        None if page.mapping > set.target => set.try_lock(page, Trial::Local, out),
        None => set.try_lock(page, Trial::OneCallback, out),
    }
}

/// Handles a failed trylock. Submits the pinned pages, and then waits for the lock if it sorts above the target.
/// Otherwise does a lock cycle.
fn refused(set: &mut LockSet, page: Page, trial: Trial, out: &mut Vec<Action>) {
    let next = match trial {
        Trial::Local => AfterSubmit::Wait,
        Trial::OneCallback => AfterSubmit::Release,
    };
    set.submit(page, next, out);
}

/// Takes the page's lock while holding only the target. No page is pinned at this point.
fn wait(set: &mut LockSet, page: Page, out: &mut Vec<Action>) {
    set.release_mappings(out);
    if page.mapping > set.target {
        set.wait_for(alloc::vec![page.needed()], AfterGrant::Pin, out);
    } else {
        // The lock was held in too weak a state and has been released. It is out of order, so use a trylock.
        set.try_lock(page, Trial::OneCallback, out);
    }
}

/// Releases the target, waits until the other lock is free, and locks the target again.
fn cycle(set: &mut LockSet, page: Page, out: &mut Vec<Action>) {
    if set.out_of_rounds() {
        set.fall_back(Why::OutOfRounds, out);
        return;
    }
    set.count_failed_round();
    set.stats.lock_cycles += 1;
    set.release_all(true, out);
    set.wait_for(
        alloc::vec![page.needed()],
        AfterGrant::ReleaseAndRetake(page.mapping),
        out,
    );
}
