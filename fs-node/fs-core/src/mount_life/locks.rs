//! Records the file locks that programs believe they hold: granted, and not yet released. If the node's session ends,
//! the cluster drops those locks. So the mount may rejoin only after the programs have released them all.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;

use crate::ranges::{LockKind, Ranges};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LockOwner {
    /// The kernel's lock owner. FUSE does not tell whether that is a process or, for an OFD lock, an open file.
    Fcntl(u64),
    /// The handle of an open file.
    Flock(u64),
}

/// The handle through which an owner took its last lock, and the process that took the lock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Taker {
    pub handle: u64,
    pub process: u32,
}

/// The ranges that one owner has locked in one file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Belief {
    ranges: Ranges,
    taker: Taker,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Believed {
    beliefs: BTreeMap<(u64, LockOwner), Belief>,
    /// The inodes that had a lock when the session ended (`lose`), or were locked later. `None` while the session is
    /// alive.
    lost: Option<BTreeSet<u64>>,
}

impl Believed {
    pub(super) fn grant(&mut self, key: (u64, LockOwner), range: Range<u64>, taker: Taker) {
        let belief = self.beliefs.entry(key).or_default();
        belief.ranges.set(range, Some(LockKind::Shared));
        belief.taker = taker;
        if let Some(lost) = &mut self.lost {
            lost.insert(key.0);
        }
    }

    pub(super) fn unlock(&mut self, key: (u64, LockOwner), range: Range<u64>) {
        if let Some(belief) = self.beliefs.get_mut(&key) {
            belief.ranges.set(range, None);
            if belief.ranges.is_empty() {
                self.beliefs.remove(&key);
            }
        }
    }

    /// Removes the locks that were taken through this handle.
    pub(super) fn release(&mut self, inode: u64, handle: u64) {
        let of_file = (inode, LockOwner::Fcntl(0))..=(inode, LockOwner::Flock(u64::MAX));
        let of_file = self.beliefs.range(of_file);
        let ended = of_file.filter(|(_, belief)| belief.taker.handle == handle);
        for key in Vec::from_iter(ended.map(|(&key, _)| key)) {
            self.beliefs.remove(&key);
        }
    }

    pub(super) fn lose(&mut self) {
        let files = self.beliefs.keys().map(|&(inode, _)| inode);
        self.lost.get_or_insert_default().extend(files);
    }

    /// Returns the inode and the `Taker` of an arbitrary lock that has not been released yet.
    pub(super) fn any(&self) -> Option<(u64, Taker)> {
        let (&(inode, _), belief) = self.beliefs.first_key_value()?;
        Some((inode, belief.taker))
    }

    pub(super) fn had_lock(&self, inode: u64) -> bool {
        self.lost.as_ref().is_some_and(|lost| lost.contains(&inode))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_lock_counts_until_all_its_bytes_are_given_up() {
        let taker = |handle| Taker { handle, process: 1 };
        let mut believed = Believed::default();
        let (ranges, whole) = ((7, LockOwner::Fcntl(1)), (8, LockOwner::Flock(64)));
        believed.grant((6, LockOwner::Fcntl(1)), 0..1, taker(16));
        believed.unlock((6, LockOwner::Fcntl(1)), 0..1);
        believed.grant(ranges, 0..10, taker(32));
        believed.grant(whole, 0..10, taker(64));
        believed.lose();
        believed.unlock(ranges, 0..9);
        believed.release(7, 64);
        assert_eq!(believed.any(), Some((7, taker(32))));
        believed.unlock(ranges, 9..10);
        assert_eq!(believed.any(), Some((8, taker(64))));
        believed.release(8, 64);
        assert_eq!(believed.any(), None);
        let lost = [6, 7, 8].map(|inode| believed.had_lock(inode));
        assert_eq!(lost, [false, true, true]);
    }
}
