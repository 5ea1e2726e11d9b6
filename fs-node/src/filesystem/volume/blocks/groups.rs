//! Reads the header and bitmap of a gfs2 resource group in bulk, for two purposes: to check the group's consistency,
//! once for as long as its blocks stay cached, and to let the search for unlinked inodes skip a group that has none.

use fs_core::gfs2::disk::{BlockState, Group};
use fs_core::gfs2::space::Bitmap;
use fs_core::gfs2::{Blocks, Error};

use crate::filesystem::volume::{Buffer, Volume};

/// The maximum size of one read. It exceeds the bitmap of the largest group that `mkfs` makes.
const BYTES_MAX: usize = 2 << 20;

impl Volume {
    /// Returns false if the device shows no unlinked inode in the group with index `at`. Needs no glock and caches
    /// nothing, so it misses unlinks that are only in a journal.
    pub(crate) fn may_have_unlinked(&self, at: usize) -> bool {
        let (group, block_bytes) = (self.index().groups()[at], self.geometry().block_bytes());
        let read = |bytes: usize| {
            let mut buffer = Buffer::new(bytes);
            let offset = group.address * block_bytes as u64;
            let read = self.store.read_exact(offset, &mut buffer[..bytes]);
            read.ok().map(|()| buffer)
        };
        // `dinodes` counts an unlinked inode until it is freed, and most groups of a large volume have only data.
        let header =
            read(block_bytes).map(|block| Group::decode(&block[..block_bytes], group.address));
        if matches!(header, Some(Ok(Group { dinodes: 0, .. }))) {
            return false;
        }
        let bytes = group.length as usize * block_bytes;
        let Some(blocks) = (bytes <= BYTES_MAX).then(|| read(bytes)).flatten() else {
            return true;
        };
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
