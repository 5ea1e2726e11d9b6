//! Reads the headers and bitmaps of gfs2 resource groups in bulk, because reading them block by block would be slow.
//!
//! The reads serve two purposes. A group's consistency is checked once, and the check stays valid while the group's
//! blocks are cached. And the searches for free space and for unlinked inodes can skip the groups that contain none.

use std::ops::Range;

use fs_core::gfs2::disk::{BlockState, Group, GroupFlags};
use fs_core::gfs2::space::Bitmap;
use fs_core::gfs2::{Block, Blocks, Error};

use crate::volume::{Buffer, Volume};

/// The maximum size of one read. It exceeds the bitmap of the largest group that `mkfs` makes.
const BYTES_MAX: usize = 2 << 20;

/// How many groups a search looks at with one wait for the device.
pub(crate) const GROUPS_AT_ONCE: usize = 64;

impl Volume {
    /// Counts the usable free blocks of the groups with these indices, or gives `None` if a header cannot be read. Unless
    /// the caller `holds` a group's glock, the count lacks the changes that another node has not written in place.
    pub(crate) fn free_blocks(&self, groups: &[usize], holds: &[bool]) -> Vec<Option<u32>> {
        let index = self.index();
        let count = |block: &[u8], number| {
            let header = Group::decode(block, number).ok()?;
            Some(if header.flags.contains(GroupFlags::NO_ALLOCATION) {
                0
            } else {
                header.free
            })
        };
        let glocks = Vec::from_iter(groups.iter().map(|&at| index.glock(at)));
        let mut counts =
            Vec::from_iter(
                glocks
                    .iter()
                    .map(|&glock| match self.in_memory(glock, glock.number) {
                        Some(block) => count(&block, glock.number),
                        None => self.blocks.lock().free.get(&glock).copied(),
                    }),
            );
        let missing = Vec::from_iter((0..groups.len()).filter(|&nth| counts[nth].is_none()));
        let read = self.read_headers(missing.iter().map(|&nth| groups[nth]));
        for (nth, block) in missing.into_iter().zip(read) {
            counts[nth] = block.and_then(|block| count(&block, glocks[nth].number));
            if let Some(free) = counts[nth].filter(|_| holds[nth]) {
                self.blocks.lock().free.insert(glocks[nth], free);
            }
        }
        counts
    }

    fn read_headers(&self, groups: impl Iterator<Item = usize>) -> Vec<Option<Block>> {
        let index = self.index();
        let numbers = Vec::from_iter(groups.map(|at| index.groups()[at].address));
        match self.read_scattered(&numbers) {
            Ok(blocks) => blocks.into_iter().map(Some).collect(),
            // One bad sector must not hide the other groups.
            Err(_) => numbers
                .iter()
                .map(|&number| self.read_scattered(&[number]).ok()?.pop())
                .collect(),
        }
    }

    /// Leaves out the groups in which the device shows no unlinked inode. Needs no glock and caches nothing, so it misses
    /// unlinks that are only in a journal.
    pub(crate) fn may_have_unlinked(&self, groups: Range<usize>) -> Vec<usize> {
        let headers = groups.clone().zip(self.read_headers(groups));
        // `dinodes` counts an unlinked inode until it is freed, and most groups of a large volume have only data.
        let with_inodes = headers.filter(|(at, block)| {
            let header = block
                .as_ref()
                .map(|it| Group::decode(it, self.index().groups()[*at].address));
            !matches!(header, Some(Ok(Group { dinodes: 0, .. })))
        });
        with_inodes
            .map(|(at, _)| at)
            .filter(|&at| self.may_show_unlinked(at))
            .collect()
    }

    fn may_show_unlinked(&self, at: usize) -> bool {
        let (group, block_bytes) = (self.index().groups()[at], self.geometry().block_bytes());
        let bytes = group.length as usize * block_bytes;
        let mut blocks = Buffer::new(bytes.min(BYTES_MAX));
        if bytes > BYTES_MAX
            || self
                .store
                .read_exact(group.address * block_bytes as u64, &mut blocks)
                .is_err()
        {
            return true;
        }
        let bitmap = Bitmap::new(group, self.geometry());
        let mut parts = (0..bitmap.parts()).zip(blocks.chunks_exact(block_bytes));
        parts.any(|(index, bits)| {
            let part = bitmap.part(index);
            let found = part.find(bits, part.blocks.clone(), BlockState::Unlinked);
            found.is_some()
        })
    }

    /// Checks the group with index `at`, whose glock the caller holds.
    ///
    /// # Errors
    /// As [`fs_core::gfs2::space::Index::check_group`].
    pub(crate) fn check_group(&self, at: usize) -> Result<(), Error> {
        let glock = self.index().glock(at);
        if !self.blocks.lock().checked.contains(&glock) {
            self.read_group(at);
            self.index().check_group(self, at)?;
            self.blocks.lock().checked.insert(glock);
        }
        Ok(())
    }

    /// Caches a group's header and bitmap with one read. If that fails, reading them one by one reports the bad block.
    fn read_group(&self, at: usize) {
        let (group, glock) = (self.index().groups()[at], self.index().glock(at));
        let block_bytes = self.geometry().block_bytes();
        let bytes = (group.length as usize * block_bytes).min(BYTES_MAX);
        // Ask the journal before the read, because the journal forgets a block once the block is written in place.
        let is_journaled = |number| self.log.get().and_then(|log| log.latest(number)).is_some();
        let missing: Vec<bool> = (group.address..)
            .take(bytes / block_bytes)
            .map(|number| self.blocks.get(glock, number).is_none() && !is_journaled(number))
            .collect();
        let buffer = &mut Buffer::new(bytes)[..bytes];
        let offset = group.address * block_bytes as u64;
        if missing.contains(&true) && self.store.read_exact(offset, buffer).is_ok() {
            let blocks = (group.address..).zip(buffer.chunks_exact(block_bytes));
            for ((number, block), _) in blocks.zip(missing).filter(|&(_, is_missing)| is_missing) {
                self.blocks.put(glock, number, block.into());
            }
        }
    }
}
