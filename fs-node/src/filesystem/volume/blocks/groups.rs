//! Checks each resource group once for as long as its blocks stay in the cache.

use fs_core::gfs2::{Blocks, Error};

use crate::filesystem::volume::{Buffer, Volume};

impl Volume {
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

    /// Caches a group's header and bitmap with one read. If that fails, reading them one by one reports the block.
    fn read_group(&self, at: usize) {
        /// More than the bitmap of the largest group that `mkfs` makes.
        const BYTES_MAX: usize = 2 << 20;
        let (group, glock) = (self.index().groups()[at], self.index().glock(at));
        let block_bytes = self.geometry().block_bytes();
        let bytes = (group.length as usize * block_bytes).min(BYTES_MAX);
        // Ask the journal before the read, because it forgets a block once that is in place.
        let is_journaled = |number| self.log.get().and_then(|log| log.latest(number)).is_some();
        let missing: Vec<bool> = (group.address..)
            .take(bytes / block_bytes)
            .map(|number| self.blocks.get(glock, number).is_none() && !is_journaled(number))
            .collect();
        let buffer = &mut Buffer::at_least(bytes)[..bytes];
        let offset = group.address * block_bytes as u64;
        if missing.contains(&true) && self.store.read_exact(offset, buffer).is_ok() {
            let blocks = (group.address..).zip(buffer.chunks_exact(block_bytes));
            for ((number, block), _) in blocks.zip(missing).filter(|&(_, is_missing)| is_missing) {
                self.blocks.put(glock, number, block.into());
            }
        }
    }
}
