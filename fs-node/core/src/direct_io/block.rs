//! The policy `block`: a direct I/O waits for locks in any order. It exists to show the deadlock that the other
//! policies prevent. The I/O holds the cluster lock of its file, the target, and also needs the lock of each file from
//! which a page of its buffer is mapped.

use alloc::vec::Vec;

use super::action::{Action, InodeLock, Why};
use super::lock_set::{AfterGrant, LockSet, Page};

/// Takes the lock that the buffer's next page needs, and pins the page.
pub(super) fn page(set: &mut LockSet, page: Page, out: &mut Vec<Action>) {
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
