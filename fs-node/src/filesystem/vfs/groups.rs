//! Which resource group new blocks come from.
//!
//! Every node begins in a part of the volume of its own, so that nodes that write at the same time do not want the same
//! group; a file's blocks stay near each other all the same, since each has a goal.

use std::sync::atomic::{AtomicU32, Ordering};

use super::damage::Damage;
use crate::filesystem::volume::Volume;

/// What the node remembers of the groups.
#[derive(Debug)]
pub(crate) struct Groups {
    /// Free blocks when they were last looked at. Others may have changed that.
    free: Vec<AtomicU32>,
    /// Where this node begins.
    home: usize,
    pub(super) damage: Damage,
}

impl Groups {
    /// Those of a volume with so many, for the node with journal `journal` of `journals`.
    pub(crate) fn new(groups: usize, journal: usize, journals: usize) -> Self {
        Self {
            free: (0..groups).map(|_| AtomicU32::new(u32::MAX)).collect(),
            home: groups * journal / journals.max(1),
            damage: Damage::default(),
        }
    }

    /// A group has so many free blocks now.
    pub(super) fn seen(&self, group: usize, free: u32) {
        self.free[group].store(free, Ordering::Relaxed);
    }

    /// All groups, the best ones first: the goal's, then from this node's home on; and last, in the same order, those
    /// that were full.
    pub(super) fn order(&self, volume: &Volume, goal: u64) -> impl Iterator<Item = usize> + '_ {
        let count = self.free.len();
        let near = volume.index().group_of(goal);
        let all = move || {
            let others = (0..count).map(move |nth| (self.home + nth) % count);
            near.into_iter()
                .chain(others.filter(move |&group| Some(group) != near))
        };
        let is_full = |group: &usize| self.free[*group].load(Ordering::Relaxed) == 0;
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
