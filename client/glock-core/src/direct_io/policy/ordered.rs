//! The default direct-I/O policy, `ordered`.
//!
//! A direct I/O holds the glock of its file, the *target*. It also needs the glock of each file from which a page of
//! its buffer is mapped. Two I/Os that wait for these locks in opposite orders would deadlock. So under this policy, an
//! I/O waits only for a lock whose key is greater than the keys of all locks that it holds. For any other lock it uses
//! a trylock. If the trylock fails, the I/O does a *lock cycle*.
//!
//! For example, an I/O holds lock 5, and its trylock on lock 3 fails. The I/O releases lock 5, waits for lock 3, and
//! then waits for lock 5. [`crate::direct_io`] has the complete rules.

use alloc::vec::Vec;

use super::{Guarantee, Rules};
use crate::direct_io::action::{Action, InodeLock, Trial, Why};
use crate::direct_io::lock_set::{AfterGrant, LockSet, Page};
use crate::order::Key;

pub(super) const RULES: Rules = Rules {
    name: "ordered",
    title: "our variant",
    method: "A lock cycle keeps the glock that it has waited for, so the retry cannot fail.",
    guarantee: Guarantee::Bounded { fault_ins: 0 },
    tests_residency: false,
    keeps_locks: true,
    rounds_max: 0,
    page,
    refused: |set, page, _, out| cycle(set, page.needed(), out),
    submitted: |_, _, _, _| unreachable!("the policy submits only whole chunks"),
};

/// Gets the lock for the buffer's next page, so that the page can be pinned. If the page is mapped from the target and
/// needs a stronger state than the target's lock has, the I/O leaves the direct path instead.
pub(super) fn page(set: &mut LockSet, page: Page, out: &mut Vec<Action>) {
    let needed = page.needed();
    let highest = set.held.keys().next_back().copied();
    match set.held.get(&page.mapping).copied() {
        Some(state) if state.covers(needed.state) => set.pin(out),
        Some(_) if page.mapping == set.target => set.fall_back(Why::SameMapping, out),
        Some(state) => {
            let stronger = InodeLock {
                key: page.mapping,
                state: state.join(needed.state),
            };
            cycle(set, stronger, out);
        }
        None if highest.is_none_or(|highest| page.mapping > highest) => {
            set.wait_for(alloc::vec![needed], AfterGrant::Pin, out);
        }
        None => set.try_lock(page, Trial::OneCallback, out),
    }
}

/// Releases `wanted` and all locks above it, and takes them all again in order.
///
/// Lower locks stay held, since the lock order allows a task to wait for a higher lock.
fn cycle(set: &mut LockSet, wanted: InodeLock, out: &mut Vec<Action>) {
    set.stats.lock_cycles += 1;
    set.unpin_all(out);
    let dropped: Vec<InodeLock> = set
        .held
        .range(wanted.key..)
        .map(|(&key, &state)| InodeLock { key, state })
        .filter(|held| held.key != wanted.key)
        .collect();
    let highest_first: Vec<Key> = set
        .held
        .range(wanted.key..)
        .rev()
        .map(|(&key, _)| key)
        .collect();
    for key in highest_first {
        set.unlock(key, true, out);
    }
    let mut again = alloc::vec![wanted];
    again.extend(dropped);
    set.wait_for(again, AfterGrant::Rewalk, out);
}
