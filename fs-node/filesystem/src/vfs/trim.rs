//! Tells the device which blocks are free: `FITRIM`.

use std::ops::Range;

use dlm_locks::Owner;
use fs_core::gfs2::disk::BlockState::Free;
use fs_core::gfs2::space::Bitmap;
use fs_core::gfs2::{Blocks, Error};

use super::Filesystem;
use crate::error::IoError;

impl Filesystem {
    /// Discards the free runs of at least `length_min` bytes within `bytes` of the device. Returns their total length.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the range has no block of the volume, or if no resource group is `length_min` bytes long.
    pub fn trim(
        &self,
        owner: Owner,
        bytes: Range<u64>,
        length_min: u64,
        is_killed: impl Fn() -> bool,
    ) -> Result<u64, IoError> {
        self.volume.writable()?;
        self.catch_up(owner)?;
        let index = self.volume.index();
        let (shift, groups) = (self.block_shift(), index.groups());
        let blocks = bytes.start.div_ceil(1 << shift)..self.volume.length().min(bytes.end >> shift);
        let blocks_min = length_min.div_ceil(1 << shift).max(1);
        if blocks.is_empty()
            || groups
                .iter()
                .all(|group| u64::from(group.data_blocks) < blocks_min)
        {
            return Err(Error::Invalid.into());
        }
        let clip = |run: Range<u64>| run.start.max(blocks.start)..run.end.min(blocks.end);
        let mut discarded = 0;
        for (at, group) in groups.iter().enumerate() {
            if clip(group.data_start..group.data_start + u64::from(group.data_blocks)).is_empty() {
                continue;
            }
            if is_killed() {
                return Err(IoError::Interrupted);
            }
            let _group = self.visit_group(owner, at)?;
            // Commit the frees first. Otherwise a crash would give discarded blocks back to their files.
            self.commit()?;
            let runs = self.free_runs(at).map_err(|error| self.log_damage(error))?;
            for run in runs
                .into_iter()
                .map(clip)
                .filter(|run| run.start + blocks_min <= run.end)
            {
                let len = (run.end - run.start) << shift;
                self.volume.discard(run.start << shift, len)?;
                discarded += len;
            }
        }
        Ok(discarded)
    }

    fn free_runs(&self, at: usize) -> Result<Vec<Range<u64>>, Error> {
        let index = self.volume.index();
        let group = index.groups()[at];
        let bitmap = Bitmap::new(group, self.volume.geometry());
        let mut runs: Vec<Range<u64>> = Vec::new();
        for part in (0..bitmap.parts()).map(|nth| bitmap.part(nth)) {
            let bits =
                self.volume
                    .read_kind(part.block, index.glock(at), group.kind_of(part.block))?;
            let mut rest = part.blocks.clone();
            while let Some(first) = part.find(&bits, rest.clone(), Free) {
                rest.start = part
                    .find_other(&bits, first..rest.end, Free)
                    .unwrap_or(rest.end);
                let [start, end] =
                    [first, rest.start].map(|offset| group.data_start + u64::from(offset));
                match runs.last_mut() {
                    Some(last) if last.end == start => last.end = end,
                    _ => runs.push(start..end),
                }
            }
        }
        Ok(runs)
    }
}
