//! The direct-I/O policy `nofault`, which gfs2 uses since Linux 5.16. A direct I/O holds the glock (cluster lock) of
//! its file, the *target*, in the state DF. If its buffer is mapped from a file, a page fault needs that file's glock
//! too, and waiting for it could deadlock.
//!
//! So no page is faulted in while the target is held. The I/O pins a resident page only if the node already has the
//! page's glock. At any other page it submits the pinned pages, drops all locks, faults in the next part of the buffer
//! (a *window*), and retries. Pages are pinned only under DF, and no pin survives the release of the target.

use alloc::vec::Vec;

use super::action::{Action, Direction, Trial, Why};
use super::lock_set::{IoPhase, LockSet, Next, Page, Then};
use crate::limits::{NOFAULT_WINDOW_BYTES, PAGE_BYTES};

/// Handles the buffer's next page: pins it, tries to hold its glock without waiting, or prepares to fault it in.
pub(super) fn page(set: &mut LockSet, page: Page, out: &mut Vec<Action>) {
    let needed = page.needed();
    if !page.resident {
        set.submit(page, Next::FaultIn, out);
        return;
    }
    match set.held.get(&page.mapping).copied() {
        // The page belongs to the target itself, so the node has that glock cached in EX. The I/O's hold in DF keeps
        // the node from giving the glock up, and thus from dropping the page.
        Some(_) if page.mapping == set.target => set.pin(out),
        Some(state) if state.covers(needed.state) => set.pin(out),
        Some(_) => set.submit(page, Next::FaultIn, out),
        None => set.try_lock(page, Trial::Local, out),
    }
}

/// Treats a page as missing because its glock was not available without waiting.
pub(super) fn refused(set: &mut LockSet, page: Page, out: &mut Vec<Action>) {
    set.submit(page, Next::FaultIn, out);
}

/// Drops all locks and requests the next window of the buffer, or gives up if gfs2 would.
pub(super) fn fault_in(set: &mut LockSet, out: &mut Vec<Action>) {
    let idle = set.rounds_idle > 0;
    match set.direction {
        Direction::Write if idle && set.window_is_page && set.rounds_max.is_some() => {
            set.leave(Why::Buffered, out);
            return;
        }
        Direction::Read if set.out_of_rounds() => {
            set.leave(Why::OutOfRounds, out);
            return;
        }
        _ => {}
    }
    // If the last window brought no progress, its pages were revoked before use. Try a single page.
    set.window_is_page = idle;
    set.idle_round();
    set.release_all(false, out);
    set.phase = IoPhase::Prefaulting;
    let bytes = if set.window_is_page {
        PAGE_BYTES
    } else {
        NOFAULT_WINDOW_BYTES
    };
    out.push(Action::Prefault { bytes });
}

/// Locks the target again after `bytes` of the window were faulted in. Stops the I/O if none were.
pub(super) fn prefaulted(set: &mut LockSet, bytes: usize, out: &mut Vec<Action>) {
    if bytes == 0 {
        set.phase = IoPhase::Over;
        out.push(Action::Stop);
        return;
    }
    set.lock_target(Then::Rewalk, out);
}
