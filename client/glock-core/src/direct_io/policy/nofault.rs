//! The direct-I/O policy `nofault`: never take a page fault while holding a lock. gfs2 has used it since Linux 5.16.
//!
//! A direct I/O holds the cluster lock of the file that it reads or writes, the *target*. If the user's buffer is an
//! mmap of a file, a page fault on the buffer needs that file's cluster lock too. Waiting for this second lock could
//! deadlock with another node. So the I/O works through the buffer in *rounds*:
//!
//! 1. Pin page after page, while each is in the page cache (*resident*) and this node already has its file's lock.
//! 2. At the first other page, *submit* the pinned pages: transfer their data, and unpin them.
//! 3. Release all locks, and fault in the next part of the buffer, the *window*.
//! 4. Lock the target again, and go back to step 1.
//!
//! Another node can take the window's pages away before they are pinned. The round then *fails*: it transfers nothing.
//! The next window is a single page. If that fails too, a write falls back to buffered I/O, as in gfs2. A read falls
//! back to a bounce buffer after a limited number of failed rounds, whereas gfs2 retries forever.
//!
//! Glockwork's buffered I/O copies through private memory, so it always ends. gfs2's can livelock
//! (`buffered_write.rs`).
//!
//! `LockSet`, the state machine of one I/O, calls these functions. They do no I/O themselves, but append actions to
//! `out`, which the owner of the `LockSet` carries out.

use alloc::vec::Vec;

use super::{Guarantee, Rules};
use crate::direct_io::action::{Action, Direction, Trial, Why};
use crate::direct_io::limits::{NOFAULT_READ_ROUNDS_MAX, NOFAULT_WINDOW_BYTES, PAGE_BYTES};
use crate::direct_io::lock_set::{AfterSubmit, IoPhase, LockSet, Page};

pub(super) const RULES: Rules = Rules {
    name: "nofault",
    title: "today's gfs2",
    method: "At a page fault, an I/O releases its glock, faults the buffer in, and retries.",
    guarantee: Guarantee::NoDeadlock,
    tests_residency: true,
    keeps_locks: false,
    rounds_max: NOFAULT_READ_ROUNDS_MAX,
    page,
    // The trylock for a resident page has failed, so this is step 2.
    refused: |set, page, _, out| set.submit(page, AfterSubmit::Release, out),
    submitted: |set, _, _, out| fault_in(set, out),
};

/// Steps 1 and 2: pins the buffer's next page if that needs no wait. `page.mapping` is the file that it is mapped from.
fn page(set: &mut LockSet, page: Page, out: &mut Vec<Action>) {
    let needed = page.needed();
    if !page.resident {
        set.submit(page, AfterSubmit::Release, out);
        return;
    }
    match set.held.get(&page.mapping).copied() {
        // The page is mapped from the target itself. Since it is resident, this node has the target's lock exclusively.
        // The I/O's hold keeps the node from giving that lock up, and thus from dropping the page.
        Some(_) if page.mapping == set.target => set.pin(out),
        Some(state) if state.covers(needed.state) => set.pin(out),
        // The I/O holds the lock in too weak a state, and an upgrade would have to wait.
        Some(_) => set.submit(page, AfterSubmit::Release, out),
        // A local trylock succeeds only if this node has the lock cached. If it fails, `LockSet` calls `refused`.
        None => set.try_lock(page, Trial::Local, out),
    }
}

/// Step 3: releases all locks and has the next window faulted in, or falls back after too many failed rounds.
pub(super) fn fault_in(set: &mut LockSet, out: &mut Vec<Action>) {
    let last_round_failed = set.failed_rounds > 0;
    match set.direction {
        // Without `rounds_max`, a write never falls back either.
        Direction::Write if last_round_failed && set.window_is_page && set.rounds_max.is_some() => {
            set.fall_back(Why::Buffered, out);
            return;
        }
        Direction::Read if set.out_of_rounds() => {
            set.fall_back(Why::OutOfRounds, out);
            return;
        }
        _ => {}
    }
    set.window_is_page = last_round_failed;
    // The new round counts as failed until it transfers a byte.
    set.count_failed_round();
    set.release_all(false, out);
    set.phase = IoPhase::Prefaulting;
    let bytes = if set.window_is_page {
        PAGE_BYTES
    } else {
        NOFAULT_WINDOW_BYTES
    };
    out.push(Action::Prefault { bytes });
}
