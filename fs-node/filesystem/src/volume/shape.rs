//! Tracks the volume's *shape* as this node knows it: its size, resource groups and journals. Another node can increase
//! all three while the volume is mounted, but they never shrink.
//!
//! A node that adds resource groups holds the glock of `rindex`, the index of groups, in EX. So a node knows all groups
//! as long as it has that glock cached. For example:
//!
//! 1. Node A grows the volume, so node B has to release the glock of `rindex`.
//! 2. B is now *in doubt*. It accepts pointers to any block of the device beyond its last known group, so it can read
//!    files without waiting for the glock.
//! 3. Before B needs the group of such a block, it takes the glock and *catches up*: it reads the index again.
//!
//! The list of journals is read without a glock, because a replay cannot wait for a glock.
//! [`fs_core::gfs2::journal::add`] keeps the journals readable at all times.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use fs_core::gfs2::disk::IndexEntry;
use fs_core::gfs2::space::{Index, IndexError};
use fs_core::gfs2::{Blocks, Error, System, inode};

use super::{Uncached, Volume};
use crate::store::{Store, VolumeError};

impl Volume {
    /// Asks the device for its present size in blocks.
    pub(crate) fn length(&self) -> u64 {
        let length = self.store.size() >> self.geometry().block_shift();
        self.shape.length.fetch_max(length, Ordering::Relaxed);
        length
    }

    /// Returns whether the device has block `number`.
    pub(super) fn reaches(&self, number: u64) -> bool {
        number < self.shape.length.load(Ordering::Relaxed) || number < self.length()
    }

    /// Returns whether block `number` is in a resource group, or may be in one that this node does not know yet.
    pub(super) fn may_contain(&self, number: u64) -> bool {
        let known = self.shape.known();
        known.index.group_of(number).is_some()
            || !known.is_whole && number >= known.index.end() && self.reaches(number)
    }

    /// Returns the resource groups that this node knows. A group keeps its position in all later results.
    pub(crate) fn index(&self) -> Arc<Index> {
        Arc::clone(&self.shape.known().index)
    }

    /// Returns the locations of the system files, with the journals that this node knows.
    pub(crate) fn system(&self) -> Arc<System> {
        let system = self.shape.known().system.clone();
        system.expect("the mount has found the system files")
    }

    /// Returns whether the volume may have resource groups that this node does not know.
    pub(crate) fn is_in_doubt(&self) -> bool {
        !self.shape.known().is_whole
    }

    /// Accepts pointers beyond the last group until the next [`Self::set_index`].
    pub(crate) fn doubt(&self) {
        self.shape.change().is_whole = false;
    }

    /// Sets the list of all groups. The caller holds the glock of `rindex`, or has exclusive use of the volume.
    pub(crate) fn set_index(&self, index: Arc<Index>) {
        let mut known = self.shape.change();
        (known.index, known.is_whole) = (index, true);
    }

    /// Reads the index of resource groups.
    pub(crate) fn read_index(&self, blocks: &dyn Blocks) -> Result<Arc<Index>, VolumeError> {
        let bytes = System::group_index(blocks, &self.superblock)?;
        let index = Index::decode(&bytes, self.geometry(), self.length())?;
        Ok(Arc::new(index))
    }

    /// Reads the index without its glock, so that a replay can check pointers. The node stays in doubt.
    pub(crate) fn read_index_unlocked(&self) -> Result<(), VolumeError> {
        let index = self.read_index(&Uncached::new(self))?;
        self.shape.change().index = index;
        Ok(())
    }

    /// Reads the groups and journals that other nodes have added. The caller holds the glock of `rindex`.
    pub(crate) fn catch_up(&self) -> Result<(), VolumeError> {
        let (system, known) = (self.find_system()?, self.index());
        let bytes = (known.groups().len() * IndexEntry::BYTES) as u64;
        if inode(self, system.group_index)?.size == bytes {
            self.set_index(known);
            return Ok(());
        }
        // This also reads the master directory, whose glock the caller does not hold. That is safe for the following
        // reason. This node knows the groups that it has added itself, so any new groups come from another node, and
        // that node has written its changes in place.
        let index = self.read_index(&Uncached::new(self))?;
        if !index.groups().starts_with(known.groups()) {
            return Err(IndexError::Entry(known.groups().len()).into());
        }
        self.set_index(index);
        Ok(())
    }

    /// Locates the system files, with all journals that a node can have by now. Needs no glock.
    pub(crate) fn find_system(&self) -> Result<Arc<System>, Error> {
        let find = || System::find(&Uncached::new(self), &self.superblock);
        let mut last = find();
        // A node that adds a journal frees the directories that this node may be reading.
        let found = loop {
            let found = find();
            if found == last {
                break Arc::new(found?);
            }
            last = found;
        };
        let mut known = self.shape.change();
        let system = known.system.get_or_insert_with(|| Arc::clone(&found));
        if system.journals.len() < found.journals.len() {
            *system = found;
        }
        Ok(Arc::clone(system))
    }

    /// Sets placeholders for system files that cannot be found, so that a rescue can still read the users' files.
    pub(crate) fn do_without_system(&self) {
        self.shape.change().system = Some(Arc::new(System {
            journal_index: 0,
            per_node: 0,
            inum: 0,
            statfs: 0,
            group_index: 0,
            quota: 0,
            journals: Vec::new(),
        }));
    }
}
