//! The index of a gfs2 volume's resource groups: regions, each with an allocation bitmap and a glock (cluster lock).

use alloc::vec::Vec;
use core::fmt;

use glock_core::{GlockName, GlockType};

use crate::gfs2::disk::{BlockHeader, Geometry, Group, IndexEntry};

/// All resource groups of a volume, sorted by address. The entries are consistent and do not overlap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Index {
    groups: Vec<IndexEntry>,
}

/// Why an index is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IndexError {
    /// The file is empty, or its length is not a multiple of the entry size.
    Length(u64),
    /// This entry, counted from 0, is inconsistent or overlaps another.
    Entry(usize),
    /// This entry's group extends past the end of the volume.
    Cut {
        /// The volume's size.
        blocks: u64,
        /// Which entry, counted from 0.
        entry: usize,
    },
}

impl fmt::Display for IndexError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Length(bytes) => write!(
                f,
                "the index of resource groups has {bytes} bytes, which is not a whole number of entries; unmount the volume everywhere and run fsck.gfs2"
            ),
            Self::Entry(at) => write!(
                f,
                "entry {at} of the index of resource groups is invalid; unmount the volume everywhere and run fsck.gfs2"
            ),
            Self::Cut { blocks, entry } => write!(
                f,
                "the device has {blocks} blocks and is smaller than the filesystem: entry {entry} of the index of \
                 resource groups extends past its end; restore the device's size"
            ),
        }
    }
}

impl core::error::Error for IndexError {}

/// The reserve is this many blocks, but between these fractions of the volume.
const RESERVE_BLOCKS: u64 = 1 << 19;
const RESERVE_DIVISORS: (u64, u64) = (32, 1024);

impl Index {
    /// Returns how many of `blocks` data blocks belong to the reserve, which is spread evenly over all groups.
    #[must_use]
    pub fn reserve_in(&self, blocks: u64) -> u64 {
        blocks / (self.end() / RESERVE_BLOCKS).clamp(RESERVE_DIVISORS.0, RESERVE_DIVISORS.1)
    }

    /// Returns how many of the `free` blocks of the group with index `at` lie outside its reserve.
    #[must_use]
    pub fn unreserved(&self, at: usize, free: u32) -> u32 {
        free.saturating_sub(self.reserve_in(self.groups[at].data_blocks.into()) as u32)
    }

    /// Decodes and validates the system file `rindex` of a volume with `blocks` blocks.
    pub fn decode(bytes: &[u8], geometry: Geometry, blocks: u64) -> Result<Self, IndexError> {
        if bytes.is_empty() || !bytes.len().is_multiple_of(IndexEntry::BYTES) {
            return Err(IndexError::Length(bytes.len() as u64));
        }
        let entries = bytes
            .chunks_exact(IndexEntry::BYTES)
            .map(IndexEntry::decode);
        let mut groups: Vec<IndexEntry> = Vec::with_capacity(bytes.len() / IndexEntry::BYTES);
        for (at, entry) in entries.enumerate() {
            if !is_possible(&entry, geometry) {
                return Err(IndexError::Entry(at));
            }
            if entry.data_start + u64::from(entry.data_blocks) > blocks {
                return Err(IndexError::Cut { blocks, entry: at });
            }
            groups.push(entry);
        }
        // Growing a volume appends the new groups to the file, whatever their addresses.
        groups.sort_unstable();
        let end = |group: &IndexEntry| group.data_start + u64::from(group.data_blocks);
        match groups
            .windows(2)
            .position(|pair| end(&pair[0]) > pair[1].address)
        {
            Some(at) => Err(IndexError::Entry(at + 1)),
            None => Ok(Self { groups }),
        }
    }

    /// Creates an index of newly laid out groups, which must be sorted by address.
    #[must_use]
    pub const fn new(groups: Vec<IndexEntry>) -> Self {
        Self { groups }
    }

    /// Returns the groups, sorted by address.
    #[must_use]
    pub fn groups(&self) -> &[IndexEntry] {
        &self.groups
    }

    /// Returns the block after the last group, or 0 if there is none.
    #[must_use]
    pub fn end(&self) -> u64 {
        let last = self.groups.last();
        last.map_or(0, |last| last.data_start + u64::from(last.data_blocks))
    }

    /// Returns the index of the group whose bitmap covers block `number`.
    #[must_use]
    pub fn group_of(&self, number: u64) -> Option<usize> {
        let at = self
            .groups
            .partition_point(|group| group.data_start <= number)
            .checked_sub(1)?;
        let group = &self.groups[at];
        (number - group.data_start < u64::from(group.data_blocks)).then_some(at)
    }

    /// Returns the first data block of a group chosen by `seed`, as a goal that spreads allocations over the volume.
    #[must_use]
    pub fn spread(&self, seed: u32) -> u64 {
        let group = (seed as usize).checked_rem(self.groups.len());
        group.map_or(0, |group| self.groups[group].data_start)
    }

    /// Returns the glock of the group with index `at`.
    #[must_use]
    pub fn glock(&self, at: usize) -> GlockName {
        GlockName {
            kind: GlockType::Rgrp,
            number: self.groups[at].address,
        }
    }
}

/// Checks that an entry's fields are consistent.
fn is_possible(entry: &IndexEntry, geometry: Geometry) -> bool {
    let head = geometry.block_bytes() - Group::BYTES;
    let rest = geometry.block_bytes() - BlockHeader::BYTES;
    let room = head as u64 + u64::from(entry.length.saturating_sub(1)) * rest as u64;
    let bitmap = u64::from(entry.bitmap_bytes);
    let end = entry.data_start.checked_add(entry.data_blocks.into());
    entry.length > 0
        && entry.address > 0
        && entry.address.checked_add(entry.length.into()) == Some(entry.data_start)
        && end.is_some()
        && bitmap <= room
        && u64::from(entry.data_blocks) <= bitmap * 4
}

/// The resource groups that a transaction may allocate from.
#[derive(Clone, Copy)]
pub struct Space<'a> {
    /// The volume's resource groups.
    pub index: &'a Index,
    /// The indexes of the groups held in EX. Allocation tries the goal's group first, then the others in order.
    pub held: &'a [usize],
    /// Whether a free block must not be allocated yet, for example because the transaction that freed it is not
    /// durable.
    pub is_pending: &'a dyn Fn(u64) -> bool,
}

impl<'a> Space<'a> {
    /// Allows every free block of the `held` groups.
    #[must_use]
    pub fn new(index: &'a Index, held: &'a [usize]) -> Self {
        Self {
            index,
            held,
            is_pending: &|_| false,
        }
    }
}
