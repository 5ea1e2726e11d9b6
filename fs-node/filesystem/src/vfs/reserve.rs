//! Keeps blocks free for the write-back of stores into a FUSE mount's mappings, like the reserve pool of XFS.
//!
//! A write-back is too late to raise `SIGBUS`, so it must not fail. It may therefore exceed a quota, and it alone may
//! use the *reserve*, which is the last free blocks of every resource group. Each node can rely on an equal *share* of
//! the reserve, and `mount/contents/holes.rs` lets the kernel cache only as many holes as fit into that share.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use dlm_locks::Owner;

use crate::locked;

/// How long a measurement of the reserve stays in use.
const MEASUREMENT_LASTS: Duration = Duration::from_secs(5);

/// For this long after a search has found the volume full, write-backs use the reserve without another search.
const FULL_LASTS: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Reserve(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The tasks that are serving a write-back.
    write_backs: BTreeSet<Owner>,
    share_blocks: u64,
    /// How much of its share the node has used and not got back, or `None` if it has used none since the volume last had
    /// other space.
    used_blocks: Option<u64>,
    measured_at: Option<Instant>,
    found_full_at: Option<Instant>,
}

/// What a measurement of the reserve has found.
pub(super) enum Measurement {
    /// The node may rely on a new share.
    Renewed { share_blocks: u64 },
    /// The volume is still full, and the reserve lacks this many blocks of all nodes' shares.
    Full { missing_blocks: u64 },
}

impl Reserve {
    /// Runs `write` for the task `owner`, whose allocations meanwhile count as a write-back.
    pub(super) fn for_write_back<T>(&self, owner: Owner, write: impl FnOnce() -> T) -> T {
        locked(&self.0).write_backs.insert(owner);
        let result = write();
        locked(&self.0).write_backs.remove(&owner);
        result
    }

    pub(super) fn is_write_back(&self, owner: Owner) -> bool {
        locked(&self.0).write_backs.contains(&owner)
    }

    /// Notes that a task has found no space outside the reserve, and returns whether it may use the reserve.
    pub(super) fn note_full(&self, owner: Owner) -> bool {
        let mut state = locked(&self.0);
        let may_use = state.write_backs.contains(&owner);
        if may_use {
            state.found_full_at = Some(Instant::now());
        }
        may_use
    }

    /// Returns whether a task may use the reserve without looking for other space.
    pub(super) fn is_open_to(&self, owner: Owner) -> bool {
        let state = locked(&self.0);
        is_within(state.found_full_at, FULL_LASTS) && state.write_backs.contains(&owner)
    }

    /// Counts blocks that a write-back has taken. The groups' headers must already show that, or a concurrent
    /// measurement would take the blocks to have been freed again.
    pub(super) fn note_use(&self, blocks: u64) {
        if blocks > 0 {
            *locked(&self.0).used_blocks.get_or_insert(0) += blocks;
        }
    }

    /// Returns the node's share, and how much of it the node has used.
    pub(super) fn share_and_use(&self) -> (u64, Option<u64>) {
        let state = locked(&self.0);
        (state.share_blocks, state.used_blocks)
    }

    pub(super) fn is_measured(&self) -> bool {
        is_within(locked(&self.0).measured_at, MEASUREMENT_LASTS)
    }

    /// Records a measurement. Its result counts only if the use has stayed at `used_before`.
    pub(super) fn note_measurement(&self, found: Measurement, used_before: Option<u64>) {
        let mut state = locked(&self.0);
        state.measured_at = Some(Instant::now());
        if state.used_blocks != used_before {
            return;
        }
        match found {
            Measurement::Renewed { share_blocks } => {
                (state.share_blocks, state.used_blocks) = (share_blocks, None);
                state.found_full_at = None;
            }
            Measurement::Full { missing_blocks } => {
                state.used_blocks = used_before.map(|it| it.min(missing_blocks));
            }
        }
    }
}

fn is_within(since: Option<Instant>, time: Duration) -> bool {
    since.is_some_and(|it| it.elapsed() < time)
}
