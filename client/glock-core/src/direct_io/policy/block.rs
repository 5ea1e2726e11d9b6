//! The policy `block`: a direct I/O waits for locks in any order. It exists to show the deadlock that the other
//! policies prevent. The I/O holds the cluster lock of its file, the target, and also needs the lock of each file from
//! which a page of its buffer is mapped.

use alloc::vec::Vec;

use super::{Guarantee, Rules};
use crate::direct_io::action::{Action, InodeLock, Why};
use crate::direct_io::lock_set::{AfterGrant, LockSet, Page};

pub(super) const RULES: Rules = Rules {
    name: "block",
    title: "old gfs2",
    method: "Before Linux 5.16, an I/O kept its glock while its page fault waited for the other glock.",
    guarantee: Guarantee::Nothing,
    tests_residency: false,
    keeps_locks: true,
    rounds_max: 0,
    page,
    refused: |_, _, _, _| unreachable!("the policy uses no trylock"),
    submitted: |_, _, _, _| unreachable!("the policy submits only whole chunks"),
};

/// Takes the lock that the buffer's next page needs, and pins the page.
fn page(set: &mut LockSet, page: Page, out: &mut Vec<Action>) {
    let needed = page.needed();
    match set.held.get(&page.mapping).copied() {
        Some(state) if state.covers(needed.state) => set.pin(out),
        // The task would wait for itself, which is not the deadlock that this policy is meant to show.
        Some(_) if page.mapping == set.target => set.fall_back(Why::SameMapping, out),
        Some(state) => {
            set.unpin_all(out);
            set.unlock(page.mapping, false, out);
            let stronger = InodeLock {
                key: page.mapping,
                state: state.join(needed.state),
            };
            set.wait_for(alloc::vec![stronger], AfterGrant::Rewalk, out);
        }
        None => set.wait_for(alloc::vec![needed], AfterGrant::Pin, out),
    }
}
