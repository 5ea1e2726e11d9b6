//! Records the file locks that programs believe they hold: granted, and not yet released. If the node's session ends,
//! the cluster drops those locks. So the mount may rejoin (`rejoin.rs`) only after the programs have released them all.

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;

use fs_core::ranges::Ranges;

use super::owners::OwnerId;
use crate::filesystem::advisory::LockKind;

/// The ranges that one owner has locked in one file. `by` is the file handle and the pid of the owner's last lock.
#[derive(Default)]
struct Belief {
    ranges: Ranges,
    by: (u64, u32),
}

#[derive(Default)]
pub(in crate::filesystem::mount) struct Believed {
    beliefs: BTreeMap<(u64, OwnerId), Belief>,
    /// The inodes that had a lock when the session ended (`lose`), or got one later. `None` while the session lives.
    lost: Option<HashSet<u64>>,
}

impl Believed {
    pub(super) fn grant(&mut self, key: (u64, OwnerId), range: Range<u64>, by: (u64, u32)) {
        let belief = self.beliefs.entry(key).or_default();
        belief.ranges.set(range, Some(LockKind::Shared));
        belief.by = by;
        if let Some(lost) = &mut self.lost {
            lost.insert(key.0);
        }
    }

    pub(super) fn unlock(&mut self, key: (u64, OwnerId), range: Range<u64>) {
        if let Some(belief) = self.beliefs.get_mut(&key) {
            belief.ranges.set(range, None);
            if belief.ranges.is_empty() {
                self.beliefs.remove(&key);
            }
        }
    }

    /// Ends the locks that were taken through this handle.
    pub(super) fn release(&mut self, inode: u64, handle: u64) {
        let of_file = (inode, OwnerId::Fcntl(0))..=(inode, OwnerId::Flock(u64::MAX));
        let of_file = self.beliefs.range(of_file);
        let ended = of_file.filter(|(_, belief)| belief.by.0 == handle);
        for key in Vec::from_iter(ended.map(|(&key, _)| key)) {
            self.beliefs.remove(&key);
        }
    }

    pub(super) fn lose(&mut self) {
        let files = self.beliefs.keys().map(|&(inode, _)| inode);
        self.lost.get_or_insert_default().extend(files);
    }

    /// Returns the inode and the pid of any one lock that is not released yet.
    pub(in crate::filesystem::mount) fn any(&self) -> Option<(u64, u32)> {
        let (&(inode, _), belief) = self.beliefs.first_key_value()?;
        Some((inode, belief.by.1))
    }

    pub(in crate::filesystem::mount) fn had_lock(&self, inode: u64) -> bool {
        self.lost.as_ref().is_some_and(|lost| lost.contains(&inode))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_lock_counts_until_all_its_bytes_are_given_up() {
        let mut believed = Believed::default();
        let (ranges, whole) = ((7, OwnerId::Fcntl(1)), (8, OwnerId::Flock(64)));
        believed.grant((6, OwnerId::Fcntl(1)), 0..1, (16, 100));
        believed.unlock((6, OwnerId::Fcntl(1)), 0..1);
        believed.grant(ranges, 0..10, (32, 100));
        believed.grant(whole, 0..10, (64, 200));
        believed.lose();
        believed.unlock(ranges, 0..9);
        believed.release(7, 64);
        assert_eq!(believed.any(), Some((7, 100)));
        believed.unlock(ranges, 9..10);
        assert_eq!(believed.any(), Some((8, 200)));
        believed.release(8, 64);
        assert_eq!(believed.any(), None);
        let lost = [6, 7, 8].map(|inode| believed.had_lock(inode));
        assert_eq!(lost, [false, true, true]);
    }
}
