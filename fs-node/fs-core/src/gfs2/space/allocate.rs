//! Allocates blocks on a gfs2 volume. The volume is divided into resource groups, each with a bitmap and a cluster
//! lock. A transaction allocates only from the groups that are *held*, which means that its caller has their locks.

use core::ops::Range;

use crate::gfs2::disk::{BlockState, Group, GroupFlags};
use crate::gfs2::{Blocks, Corrupt, Error, Need, Transaction};

use super::Space;

/// A newly allocated inode's block and generation. The generation is also gfs2's `no_formal_ino`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewDinode {
    pub address: u64,
    pub generation: u64,
}

impl Transaction<'_> {
    /// Allocates 1 to `count` consecutive blocks, near `goal` if possible.
    ///
    /// # Errors
    /// [`Need::Space`] if no held group has a free block; [`Error::Corrupt`].
    ///
    /// # Panics
    /// If `count` is 0.
    pub fn allocate(&mut self, goal: u64, count: u32) -> Result<Range<u64>, Error> {
        assert!(count > 0, "an allocation of 0 blocks");
        let (range, _) = self.allocate_as(goal, count, BlockState::Used)?;
        Ok(range)
    }

    /// Allocates a block for an inode. Fails like [`Self::allocate`].
    pub(crate) fn allocate_dinode(&mut self, goal: u64) -> Result<NewDinode, Error> {
        let goal = self.inode_goal.take().unwrap_or(goal);
        let (range, generation) = self.allocate_as(goal, 1, BlockState::Dinode)?;
        self.new_inodes.insert(range.start);
        Ok(NewDinode {
            address: range.start,
            generation,
        })
    }

    fn allocate_as(
        &mut self,
        goal: u64,
        count: u32,
        state: BlockState,
    ) -> Result<(Range<u64>, u64), Error> {
        let Space { index, held, .. } = self.space;
        let near = index.group_of(goal).filter(|group| held.contains(group));
        let others = held.iter().copied().filter(|&group| Some(group) != near);
        for group in near.into_iter().chain(others) {
            if let Some(found) = self.allocate_in_group(group, goal, count, state)? {
                return Ok(found);
            }
        }
        Err(Error::Needs(Need::Space { blocks: 1 }))
    }

    fn allocate_in_group(
        &mut self,
        at: usize,
        goal: u64,
        count: u32,
        state: BlockState,
    ) -> Result<Option<(Range<u64>, u64)>, Error> {
        let group = self.space.index.groups()[at];
        let mut header = self.group(at)?;
        let usable = match self.keeps_reserve {
            true => self.space.index.unreserved(at, header.free),
            false => header.free,
        };
        if usable == 0 || header.flags.contains(GroupFlags::NO_ALLOCATION) {
            return Ok(None);
        }
        let Some(run) = self.find_run(at, goal, count.min(usable))? else {
            // The free count includes blocks that cannot be reused until their free is committed.
            return Ok(None);
        };
        let blocks = run.end - run.start;
        let start = group.data_start + u64::from(run.start);
        let range = start..start + u64::from(blocks);
        self.change_state(range.clone(), BlockState::Free, state)?;
        let Some(free) = header.free.checked_sub(blocks) else {
            return Err(Corrupt::field(group.address, "rg_free", header.free.into()).into());
        };
        header.free = free;
        self.changes.statfs.free -= i64::from(blocks);
        let mut generation = 0;
        if state == BlockState::Dinode {
            header.dinodes = header.dinodes.saturating_add(1);
            let skipped = self.skipped_generations.into();
            // Skip 0, which means no generation.
            generation = header.generation.wrapping_add(skipped).max(1);
            header.generation = generation.wrapping_add(1);
            self.changes.statfs.dinodes += 1;
        }
        self.put_group(at, &header)?;
        Ok(Some((range, generation)))
    }

    /// Reads a group's header.
    pub(super) fn group(&self, at: usize) -> Result<Group, Error> {
        let address = self.space.index.groups()[at].address;
        let block = self.read(address, self.space.index.glock(at))?;
        Ok(Group::decode(&block, address)?)
    }

    /// Writes a group's header back.
    pub(super) fn put_group(&mut self, at: usize, header: &Group) -> Result<(), Error> {
        let address = self.space.index.groups()[at].address;
        header.encode(self.edit(address, self.space.index.glock(at))?);
        Ok(())
    }
}
