//! Tracks corruption: the damaged blocks that the node has logged, and the resource groups that it no longer uses.
//!
//! Damage fails only the operations that hit it. If the node withdrew from the volume instead, the failure would
//! spread: the node that replays its journal would hit the same block.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use fs_core::gfs2::Corrupt;
use fs_core::gfs2::disk::IndexEntry;

use crate::locked;

/// In each period, a block is logged only once, and at most this many blocks are logged.
const LOGGED_MAX: usize = 100;
const PERIOD: Duration = Duration::from_secs(10 * 60);

#[derive(Debug, Default)]
pub(super) struct Damage(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    period_end: Option<Instant>,
    logged: BTreeSet<u64>,
    /// The first damage of each group, by the group's index.
    groups: BTreeMap<usize, Corrupt>,
}

impl Damage {
    pub(super) fn log(&self, corrupt: Corrupt) {
        let Some(nth) = locked(&self.0).count(corrupt.block, Instant::now()) else {
            return;
        };
        tracing::error!(%corrupt, "the volume is damaged; unmount it everywhere and run fsck.gfs2");
        if nth == LOGGED_MAX {
            tracing::error!("further damaged blocks are not logged for up to ten minutes");
        }
    }

    /// *Closes* the resource group with index `at`: the node neither allocates nor frees in it until the node stops.
    pub(super) fn close_group(&self, at: usize, group: IndexEntry, corrupt: Corrupt) {
        self.log(corrupt);
        let mut inner = locked(&self.0);
        let is_logged = inner.groups.contains_key(&at) || inner.groups.len() >= LOGGED_MAX;
        inner.groups.entry(at).or_insert(corrupt);
        drop(inner);
        if !is_logged {
            let (first, last) = (group.address, group.data_start - 1);
            tracing::error!(
                "the bitmap in block {first} to block {last} cannot be trusted, so this node neither allocates nor frees in its resource group"
            );
        }
    }

    /// Returns why a group is closed, if it is.
    pub(super) fn of_group(&self, at: usize) -> Option<Corrupt> {
        locked(&self.0).groups.get(&at).copied()
    }

    /// Returns why the first closed group is closed, if there is one.
    pub(super) fn of_any_group(&self) -> Option<Corrupt> {
        locked(&self.0).groups.values().next().copied()
    }
}

impl Inner {
    /// Counts a block, and returns its number within the period if it is to be logged.
    fn count(&mut self, block: u64, now: Instant) -> Option<usize> {
        if self.period_end.is_none_or(|end| end <= now) {
            self.period_end = Some(now + PERIOD);
            self.logged.clear();
        }
        let is_new = self.logged.len() < LOGGED_MAX && self.logged.insert(block);
        is_new.then_some(self.logged.len())
    }
}
