//! Chooses the resource group for new blocks.
//!
//! Each node starts in its own part of the volume, so that nodes that write at the same time do not compete for a
//! group. A file's blocks still stay close together, because each file has a *goal*, a block near which it allocates.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use fs_core::gfs2::placement::{Remap, Windows};

use super::damage::Damage;
use super::reserve::Reserve;
use crate::locked;
use crate::volume::Volume;

/// How long the node assumes, after a failed trylock, that another node still holds the group.
const REFUSAL_LASTS: Duration = Duration::from_secs(1);

/// How long a hole punch waits for a group. The kernel blocks all writes to the file meanwhile.
const PUNCH_WAIT_MAX: Duration = Duration::from_millis(800);
/// A dead node may hold many groups, and a guest's trim consists of many hole punches. So for `TIMEOUT_LASTS` after a
/// timeout, a hole punch waits only this long for other groups, and not at all for the same group.
const PUNCH_WAIT_SHORT: Duration = Duration::from_millis(100);
const TIMEOUT_LASTS: Duration = Duration::from_secs(2);

/// How many neighbouring groups a search visits in order, before it spreads over the volume.
pub(super) const NEIGHBOURS: usize = 8;

/// The node's hints about the resource groups.
#[derive(Debug)]
pub(crate) struct Groups {
    /// The groups that were full at the last check. Other nodes may have freed blocks since.
    full: Mutex<BTreeSet<usize>>,
    /// When a trylock for each group last failed because another node held it.
    refused: Mutex<BTreeMap<usize, Instant>>,
    /// When a hole punch last gave up waiting for each group.
    timed_out: Mutex<BTreeMap<usize, Instant>>,
    spares: Mutex<Spares>,
    /// The number of this node's journal.
    journal: usize,
    /// The group at which this node starts its searches.
    home: usize,
    /// The group at which the last search ended, among the searches that could use neither their goal nor `home`.
    current: AtomicUsize,
    windows: Mutex<Arc<Windows>>,
    pub(super) damage: Damage,
    pub(super) reserve: Reserve,
}

/// Free blocks that are set aside while a program creates many inodes, so that their locks can be prefetched.
#[derive(Debug, Default)]
pub(super) struct Spares {
    pub(super) blocks: BTreeSet<u64>,
    /// How many inodes were created in the current series.
    pub(super) made: u32,
    /// Whether an inode was created since the last `age_spares`.
    pub(super) goes_on: bool,
}

impl Groups {
    /// Creates the hints for a volume with `groups` groups, for the node that owns journal `journal` of `journals`.
    pub(crate) fn new(groups: usize, journal: usize, journals: usize) -> Self {
        let home = groups * journal / journals.max(1);
        Self {
            full: Mutex::default(),
            refused: Mutex::default(),
            timed_out: Mutex::default(),
            spares: Mutex::default(),
            journal,
            home,
            current: home.into(),
            windows: Mutex::default(),
            damage: Damage::default(),
            reserve: Reserve::default(),
        }
    }

    pub(super) const fn journal(&self) -> usize {
        self.journal
    }

    pub(super) fn spares(&self) -> MutexGuard<'_, Spares> {
        locked(&self.spares)
    }

    pub(super) const fn is_home(&self, group: usize) -> bool {
        group == self.home
    }

    pub(super) fn note_refusal(&self, group: usize) {
        locked(&self.refused).insert(group, Instant::now());
    }

    pub(super) fn was_refused(&self, group: usize) -> bool {
        let at = locked(&self.refused).get(&group).copied();
        at.is_some_and(|at| at.elapsed() < REFUSAL_LASTS)
    }

    /// Returns how long a hole punch may wait for a group.
    pub(super) fn punch_wait_max(&self, group: usize) -> Duration {
        let timed_out = self.recent_timeouts();
        if timed_out.contains_key(&group) {
            Duration::ZERO
        } else if timed_out.is_empty() {
            PUNCH_WAIT_MAX
        } else {
            PUNCH_WAIT_SHORT
        }
    }

    /// Records that a hole punch has given up on a group. Returns whether that is the first timeout in a while.
    pub(super) fn note_timeout(&self, group: usize) -> bool {
        let mut timed_out = self.recent_timeouts();
        let is_first = timed_out.is_empty();
        timed_out.entry(group).or_insert_with(Instant::now);
        is_first
    }

    fn recent_timeouts(&self) -> MutexGuard<'_, BTreeMap<usize, Instant>> {
        let mut timed_out = locked(&self.timed_out);
        timed_out.retain(|_, at| at.elapsed() < TIMEOUT_LASTS);
        timed_out
    }

    /// Records whether a group is full, given the count of its free blocks outside the reserve.
    pub(super) fn note_free(&self, group: usize, free: u32) {
        match free {
            0 => self.full().insert(group),
            _ => self.full().remove(&group),
        };
    }

    fn full(&self) -> MutexGuard<'_, BTreeSet<usize>> {
        locked(&self.full)
    }

    pub(super) fn was_full(&self, group: usize) -> bool {
        self.full().contains(&group)
    }

    pub(super) fn go_on_at(&self, group: usize) {
        self.current.store(group, Ordering::Relaxed);
    }

    pub(super) fn windows(&self) -> Arc<Windows> {
        Arc::clone(&locked(&self.windows))
    }

    pub(super) fn move_windows(&self, remap: &Remap) {
        let mut windows = locked(&self.windows);
        if let Some(new) = windows.after(remap) {
            *windows = new.into();
        }
    }

    /// Returns all groups, best first: the goal's, `home`, and the others from `current` on.
    pub(super) fn order(
        &self,
        volume: &Volume,
        goal: u64,
    ) -> impl Iterator<Item = usize> + Send + use<> {
        let (index, current) = (volume.index(), self.current.load(Ordering::Relaxed));
        let (count, near, home) = (index.groups().len(), index.group_of(goal), self.home);
        let others = spread(count)
            .map(move |nth| (current + nth) % count)
            .filter(move |&group| group != home);
        near.into_iter().chain(
            [home]
                .into_iter()
                .chain(others)
                .filter(move |&group| Some(group) != near && group < count),
        )
    }
}

/// Returns the numbers below `count`: first the neighbours, and then the rest with ever smaller strides. Free and
/// unlocked groups occur in contiguous runs. With this order, the length of a search therefore depends on the share of
/// such groups in the volume, and not on the volume's size.
fn spread(count: usize) -> impl Iterator<Item = usize> {
    let span = count.saturating_sub(NEIGHBOURS).next_power_of_two().max(2);
    let far =
        (0..span).map(move |nth| NEIGHBOURS + (nth.reverse_bits() >> (usize::BITS - span.ilog2())));
    (0..NEIGHBOURS).chain(far).filter(move |&nth| nth < count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_has_each_group_once_and_soon_meets_any_tenth_of_the_volume() {
        for count in (0..40).chain([1000, 65_536]) {
            let mut all = Vec::from_iter(spread(count));
            let tenths = BTreeSet::from_iter(all.iter().take(40).map(|nth| nth * 10 / count));
            assert_eq!(tenths.len(), count.min(10));
            all.sort_unstable();
            assert!(all.into_iter().eq(0..count));
        }
    }

    #[test]
    fn nodes_start_in_different_groups() {
        let homes: Vec<usize> = (0..4).map(|node| Groups::new(100, node, 4).home).collect();
        assert_eq!(homes, [0, 25, 50, 75]);
    }
}
