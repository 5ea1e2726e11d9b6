//! Grows a gfs2 volume: lays out new resource groups (regions with their own allocation bitmap) after its end.
//!
//! Their headers and bitmaps lie outside the volume, so the caller writes them directly. One transaction then adds
//! their entries to the index, and their blocks to the statfs counts. New groups are not aligned to RAID stripes.

use alloc::vec::Vec;

use super::groups::{GROUPS_MAX, entry};
use super::options::{FormatError, GROUP_MIB};
use super::section::Section;
use crate::gfs2::disk::{Geometry, IndexEntry};
use crate::gfs2::space::Index;
use crate::gfs2::{Block, Corrupt, Error, Transaction, file, inode};

/// The maximum number of groups that one transaction adds. Their entries take 96 KiB.
const STEP_GROUPS_MAX: usize = 1024;

/// The usual size of a resource group: the default of `mkfs.gfs2`.
const USUAL_MIB: u64 = 256;

/// New groups are larger than usual if there would be more than this many.
const USUAL_COUNT_MAX: u64 = 1 << 16;

/// The empty resource groups that one step adds to a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewGroups {
    geometry: Geometry,
    sections: Vec<Section>,
}

impl NewGroups {
    /// Plans the next step of growing a volume to `end` blocks. Returns `None` if less than 1 MiB is left.
    ///
    /// # Errors
    /// [`FormatError::Groups`].
    pub fn plan(index: &Index, geometry: Geometry, end: u64) -> Result<Option<Self>, FormatError> {
        let shift = 20 - geometry.block_shift();
        let mut next = index.end();
        let space = end.saturating_sub(next);
        let mib = (space >> shift) / USUAL_COUNT_MAX;
        let usual = mib.clamp(USUAL_MIB, (*GROUP_MIB.end()).into()) << shift;
        if index.groups().len() as u64 + space.div_ceil(usual) > GROUPS_MAX {
            return Err(FormatError::Groups);
        }
        let mut sections = Vec::new();
        while sections.len() < STEP_GROUPS_MAX && end.saturating_sub(next) >= 1 << shift {
            let length = usual.min(end - next) as u32;
            sections.push(Section::new(entry(geometry, next, length), length));
            next += u64::from(length);
        }
        let Some(last) = sections.last_mut() else {
            return Ok(None);
        };
        last.skip = 0;
        Ok(Some(Self { geometry, sections }))
    }

    /// Generates the headers and bitmaps, in ascending order. They must be durable before [`Self::add`] commits.
    pub fn blocks(&self) -> impl Iterator<Item = (u64, Block)> {
        self.sections.iter().flat_map(|section| {
            (0..section.entry.length).map(|nth| {
                let number = section.entry.address + u64::from(nth);
                (number, section.block(self.geometry, nth))
            })
        })
    }

    /// Returns the volume's index with these groups.
    #[must_use]
    pub fn after(&self, index: &Index) -> Index {
        let new = self.sections.iter().map(|section| section.entry);
        Index::new(index.groups().iter().copied().chain(new).collect())
    }

    /// Appends the groups to the file `rindex`, whose glock the caller holds. The transaction must use the index from
    /// [`Self::after`]. It needs free blocks only from the first new group, so that a full volume can grow.
    ///
    /// # Errors
    /// [`Error::Corrupt`], also if the file does not have exactly the groups before these; [`Error::Io`].
    pub fn add(&self, tx: &mut Transaction<'_>, rindex: u64) -> Result<(), Error> {
        let mut dinode = inode(tx, rindex)?;
        let before = tx.space.index.groups().len() - self.sections.len();
        if dinode.size != (before * IndexEntry::BYTES) as u64 {
            return Err(Corrupt::field(rindex, "di_size", dinode.size).into());
        }
        let mut bytes = alloc::vec![0; self.sections.len() * IndexEntry::BYTES];
        let places = bytes.chunks_exact_mut(IndexEntry::BYTES);
        for (section, place) in self.sections.iter().zip(places) {
            section.entry.encode(place);
            tx.changes.statfs.total += i64::from(section.entry.data_blocks);
            tx.changes.statfs.free += i64::from(section.entry.data_blocks);
        }
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let offset = dinode.size;
            rest = &rest[file::write(tx, &mut dinode, offset, rest)?..];
        }
        Ok(())
    }
}
