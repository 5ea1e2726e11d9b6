//! Which resource group new blocks come from.
//!
//! Every node begins in a part of the volume of its own, so that nodes that write at the same time do not want the same
//! group; a file's blocks stay near each other all the same, since each has a goal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use super::damage::Damage;
use crate::filesystem::locked;
use crate::filesystem::volume::Volume;

/// How long the node assumes that a group is still another node's.
const REFUSAL_LASTS: Duration = Duration::from_secs(1);

/// What the node remembers of the groups.
#[derive(Debug)]
pub(crate) struct Groups {
    /// The groups that were full when they were last looked at. Others may have changed that.
    full: Mutex<BTreeSet<usize>>,
    /// When other nodes last had these groups.
    refused: Mutex<BTreeMap<usize, Instant>>,
    spares: Mutex<Spares>,
    /// Where this node begins.
    home: usize,
    pub(super) damage: Damage,
}

/// Free blocks that are set aside for a series of new inodes.
#[derive(Debug, Default)]
pub(super) struct Spares {
    pub(super) blocks: BTreeSet<u64>,
    pub(super) made: u32,
    /// Whether an inode was made since the node last looked.
    pub(super) goes_on: bool,
}

impl Groups {
    /// Those of a volume with so many, for the node with journal `journal` of `journals`.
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

    /// A group has so many free blocks now.
    pub(super) fn seen(&self, group: usize, free: u32) {
        match free {
            0 => self.full().insert(group),
            _ => self.full().remove(&group),
        };
    }

    fn full(&self) -> MutexGuard<'_, BTreeSet<usize>> {
        locked(&self.full)
    }

    /// All groups, the best ones first: the goal's, then from this node's home on; and last, in the same order, those
    /// that were full.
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
    fn nodes_begin_apart() {
        let homes: Vec<usize> = (0..4).map(|node| Groups::new(100, node, 4).home).collect();
        assert_eq!(homes, [0, 25, 50, 75]);
    }
}
