//! Makes allocations wait for space that is about to become free. Unlinked inodes are freed in the background, but a
//! program that has removed a file expects to reuse its blocks at once, on every node.
//!
//! So a node holds [`FREEING`] in SH from before an unlink returns until the inode is freed. A node that finds no space
//! gives up only after it has had that glock in EX and has searched once more.

use std::collections::BTreeSet;
use std::sync::{Condvar, Mutex, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};

use dlm_locks::glocks::{GlockError, Glocks, Holder};
use dlm_locks::{GlockName, GlockType, HolderFlags, Owner, State as GlockState};

use crate::filesystem::{glock_request, locked};

/// How long an allocation waits after the last unlink or freed block. An inode that takes longer is probably open.
const PATIENCE: Duration = Duration::from_secs(3);

/// How long an allocation waits for other nodes while no space becomes free. Those nodes may never stop unlinking, or
/// may be dead.
const ASKING_MAX: Duration = Duration::from_secs(10);
/// The longest sleep between two searches for space while an allocation waits for other nodes.
const ASKING_PAUSE_MAX: Duration = Duration::from_millis(250);

/// The glock (cluster lock) by which a node announces that it is freeing inodes. The kernel's gfs2 has no such glock,
/// and uses only low numbers of this type.
const FREEING: GlockName = GlockName {
    kind: GlockType::Nondisk,
    number: 64,
};

/// An allocation's wait for the blocks that other nodes are freeing.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SpaceWait {
    NotYet,
    Since(Instant),
    Over,
}

impl SpaceWait {
    /// Waits briefly for other nodes, and returns whether to search again. The caller holds no resource group.
    pub(crate) fn wait(&mut self, glocks: &Glocks, owner: Owner) -> Result<bool, GlockError> {
        let since = match *self {
            Self::NotYet => Instant::now(),
            Self::Since(since) => since,
            Self::Over => return Ok(false),
        };
        let flags = HolderFlags::TRY_1CB | HolderFlags::NOCACHE;
        *self = match glocks.lock(glock_request(FREEING, GlockState::Ex, flags, owner)) {
            Err(GlockError::TryFailed) if since.elapsed() < ASKING_MAX => {
                sleep(since.elapsed().min(ASKING_PAUSE_MAX));
                Self::Since(since)
            }
            Ok(_) | Err(GlockError::TryFailed) => Self::Over,
            Err(error) => return Err(error),
        };
        Ok(true)
    }
}

/// The progress of this node's background freeing, for which its own allocations wait.
#[derive(Debug, Default)]
pub(crate) struct Awaited {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// The inodes that this node has unlinked, and neither freed nor left to other nodes.
    inodes: BTreeSet<u64>,
    /// The inodes that were in `inodes` at the last [`Awaited::mark`], and that no task of this node uses.
    marked: BTreeSet<u64>,
    /// The inodes that no node can have open, because this node is freeing them. A slow step is then no reason to stop
    /// waiting.
    begun: BTreeSet<u64>,
    /// Whether an inode is being freed, which on a busy device may take longer than [`PATIENCE`].
    is_busy: bool,
    /// A counter that grows whenever the freeing makes progress.
    steps: u64,
    last: Option<Instant>,
    /// The holder of [`FREEING`] in SH.
    announcement: Option<Holder>,
    is_closed: bool,
}

impl Awaited {
    /// Records an unlinked inode, and tells other nodes that space will become free. The caller holds no glock.
    pub(crate) fn add(&self, number: u64, glocks: &Glocks) {
        let mut state = locked(&self.state);
        state.inodes.insert(number);
        state.last = Some(Instant::now());
        if state.announcement.is_some() {
            return;
        }
        drop(state);
        let request = glock_request(FREEING, GlockState::Sh, HolderFlags::empty(), Owner(0));
        let holder = glocks.lock(request);
        let mut state = locked(&self.state);
        if !state.is_closed && !state.inodes.is_empty() {
            // The unlink has happened, so a failure only leaves other nodes uninformed.
            state.announcement = state.announcement.take().or_else(|| holder.ok());
        }
    }

    pub(super) fn remove(&self, number: u64) {
        let mut state = locked(&self.state);
        state.inodes.remove(&number);
        state.marked.remove(&number);
        if state.inodes.is_empty() {
            state.announcement = None;
        }
        self.changed.notify_all();
    }

    /// Notes that this node has an inode's iopen glock in EX, until [`Self::end`].
    pub(super) fn begin(&self, number: u64) {
        let mut state = locked(&self.state);
        if state.inodes.contains(&number) {
            state.begun.insert(number);
        }
    }

    pub(super) fn end(&self, number: u64) {
        locked(&self.state).begun.remove(&number);
    }

    /// Marks the inodes that are waiting to be freed now.
    pub(crate) fn mark(&self) {
        let mut state = locked(&self.state);
        state.marked = state.inodes.clone();
    }

    pub(super) fn unmark(&self, number: u64) {
        locked(&self.state).marked.remove(&number);
    }

    /// Works like [`Self::wait_for_next`] as long as a marked inode is left.
    pub(crate) fn wait_for_marked(&self) -> bool {
        let is_any_left = !locked(&self.state).marked.is_empty();
        is_any_left && self.wait_for_next()
    }

    /// Stops other nodes from waiting for inodes that are probably open.
    pub(crate) fn retract_if_stuck(&self) {
        let mut state = locked(&self.state);
        if !state.is_busy
            && state.begun.is_empty()
            && state.last.is_some_and(|last| last.elapsed() > PATIENCE)
        {
            state.announcement = None;
        }
    }

    /// Releases the glock permanently.
    pub(super) fn close(&self) {
        let mut state = locked(&self.state);
        state.is_closed = true;
        state.announcement = None;
    }

    /// Runs a part of the freeing that waits only for the device, and keeps allocations waiting meanwhile.
    pub(super) fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        locked(&self.state).is_busy = true;
        let result = work();
        self.step();
        result
    }

    /// Records progress.
    pub(super) fn step(&self) {
        let mut state = locked(&self.state);
        state.is_busy = false;
        state.steps += 1;
        state.last = Some(Instant::now());
        self.changed.notify_all();
    }

    /// Waits for the next step, if any is expected, and returns whether the freeing continues.
    pub(crate) fn wait_for_next(&self) -> bool {
        let mut seen = locked(&self.state).steps;
        self.wait(&mut seen) || !locked(&self.state).begun.is_empty()
    }

    /// Waits for a step after step number `seen`, if any is expected, and returns whether such a step happened.
    pub(crate) fn wait(&self, seen: &mut u64) -> bool {
        let state = locked(&self.state);
        let left = state
            .last
            .map(|last| PATIENCE.saturating_sub(last.elapsed()));
        let woken = self
            .changed
            .wait_timeout_while(state, left.unwrap_or_default(), |state| {
                state.steps == *seen && !state.inodes.is_empty()
            });
        let state = woken.unwrap_or_else(PoisonError::into_inner).0;
        let woken = self
            .changed
            .wait_while(state, |state| state.steps == *seen && state.is_busy);
        let steps = woken.unwrap_or_else(PoisonError::into_inner).steps;
        std::mem::replace(seen, steps) != steps
    }
}
