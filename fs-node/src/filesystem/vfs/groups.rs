//! Chooses the resource group for new blocks.
//!
//! Each node starts in its own part of the volume, so that nodes that write at the same time do not compete for a
//! group. A file's blocks still stay close together, because each file has a *goal*, a block near which it allocates.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use super::damage::Damage;
use crate::filesystem::locked;
use crate::filesystem::volume::Volume;

/// How long the node assumes, after a failed trylock, that another node still holds the group.
const REFUSAL_LASTS: Duration = Duration::from_secs(1);

/// The node's hints about the resource groups.
#[derive(Debug)]
pub(crate) struct Groups {
    /// The groups that were full at the last check. Other nodes may have freed blocks since.
    full: Mutex<BTreeSet<usize>>,
    /// When a trylock for each group last failed because another node held it.
    refused: Mutex<BTreeMap<usize, Instant>>,
    spares: Mutex<Spares>,
    /// The group at which this node starts its searches.
    home: usize,
    pub(super) damage: Damage,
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
        Self {
            full: Mutex::default(),
            refused: Mutex::default(),
            spares: Mutex::default(),
            home: groups * journal / journals.max(1),
            damage: Damage::default(),
        }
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

    /// Records whether a group is full, given its free block count.
    pub(super) fn note_free(&self, group: usize, free: u32) {
        match free {
            0 => self.full().insert(group),
            _ => self.full().remove(&group),
        };
    }

    fn full(&self) -> MutexGuard<'_, BTreeSet<usize>> {
        locked(&self.full)
    }

    /// Returns all groups, best first: the goal's, then the others starting at `home`. Groups that were full come last,
    /// in the same order.
    pub(super) fn order(&self, volume: &Volume, goal: u64) -> impl Iterator<Item = usize> + '_ {
        let index = volume.index();
        let (count, near) = (index.groups().len(), index.group_of(goal));
        let all = move || {
            let others = (0..count).map(move |nth| (self.home + nth) % count);
            near.into_iter()
                .chain(others.filter(move |&group| Some(group) != near))
        };
        let is_full = |group: &usize| self.full().contains(group);
        all()
            .filter(move |group| !is_full(group))
            .chain(all().filter(is_full))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_start_in_different_groups() {
        let homes: Vec<usize> = (0..4).map(|node| Groups::new(100, node, 4).home).collect();
        assert_eq!(homes, [0, 25, 50, 75]);
    }
}
