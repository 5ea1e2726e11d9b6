//! Looks names up in a gfs2 directory. Its entries are in the block of its dinode (on-disk inode), or in leaf blocks
//! that a hash table points to.

use alloc::vec::Vec;

use glock_core::GlockName;

use super::records::{Record, records};
use super::table::{index_of, leaf_at};
use crate::gfs2::disk::fields::{u16_at, u32_at};
use crate::gfs2::disk::{BlockKind, Dinode, DinodeFlags, Entry, FileType, Inum, Leaf, name_hash};
use crate::gfs2::{Block, Blocks, Corrupt, Error, Flaw};

/// The inode that a directory entry refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found {
    pub inum: Inum,
    /// The inode's type according to the entry.
    pub kind: FileType,
}

impl Found {
    /// Checks that this entry refers to `inode`. `directory` is the address of the entry's directory. The caller holds
    /// the glocks (cluster locks) of both inodes.
    ///
    /// # Errors
    /// The inode has no links, or the entry has another number or type.
    pub fn check(&self, directory: u64, inode: &Dinode) -> Result<(), Corrupt> {
        let number = self.inum.address;
        if inode.inum != self.inum || inode.mode >> 12 != self.kind as u32 || number == directory {
            return Err(Corrupt::pointer(directory, number));
        }
        match inode.links {
            0 => Err(Corrupt::field(number, "di_nlink", 0)),
            _ => Ok(()),
        }
    }
}

/// A block that holds entries: the directory's dinode or a leaf.
#[derive(Clone)]
pub(super) struct EntryBlock {
    pub(super) number: u64,
    pub(super) block: Block,
    /// The byte offset of its first entry.
    pub(super) start: usize,
}

impl EntryBlock {
    /// Returns the block's records, and checks their count against the dinode or the leaf's header. In a leaf, also
    /// checks that the first entry's hash has the same leading bits as `hash`, by which the caller found the leaf.
    pub(super) fn records(&self, hash: u32) -> Result<Vec<Record>, Corrupt> {
        let all = records(&self.block, self.number, self.start..self.block.len())?;
        let used = &all[usize::from(all[0].is_free())..];
        let bad = |name, value: u32| Err(Corrupt::field(self.number, name, value.into()));
        if self.start == Dinode::BYTES {
            let (links, entries) = (u32_at(&self.block, 52), u32_at(&self.block, 148));
            // A removed directory keeps `.` and `..`, but does not count them.
            if entries as usize != used.len() && links != 0 {
                return bad("di_entries", entries);
            }
            return Ok(all);
        }
        let (depth, entries) = (u16_at(&self.block, 24), u16_at(&self.block, 26));
        if usize::from(entries) != used.len() {
            return bad("lf_entries", entries.into());
        }
        match used.first().map(|record| record.entry.hash) {
            Some(first) if (first ^ hash).leading_zeros() < depth.into() => bad("de_hash", first),
            _ => Ok(all),
        }
    }
}

/// Reads a leaf of `directory`.
pub(super) fn read_leaf(
    blocks: &dyn Blocks,
    directory: &Dinode,
    number: u64,
) -> Result<(Leaf, Block), Error> {
    let own = directory.inum.address;
    let block = blocks.read(number, GlockName::inode(own))?;
    let leaf = Leaf::decode(&block, number)?;
    // Old kernels leave this field 0.
    if leaf.directory != own && leaf.directory != 0 {
        return Err(Corrupt::field(number, "lf_inode", leaf.directory).into());
    }
    Ok((leaf, block))
}

/// Looks for `name` in `directory`.
///
/// # Errors
/// [`Error::NotDirectory`], [`Error::Corrupt`], [`Error::Io`].
pub fn look_up(
    blocks: &dyn Blocks,
    directory: &Dinode,
    name: &[u8],
) -> Result<Option<Found>, Error> {
    let Some((page, all, place)) = find(blocks, directory, name)? else {
        return Ok(None);
    };
    Ok(Some(entry_target(&all[place].entry, page.number)?))
}

/// Finds the entry `name`. Returns its block, all records of that block, and the entry's index among them.
pub(super) fn find(
    blocks: &dyn Blocks,
    directory: &Dinode,
    name: &[u8],
) -> Result<Option<(EntryBlock, Vec<Record>, usize)>, Error> {
    let hash = name_hash(name);
    let mut found = None;
    each_block(blocks, directory, hash, |page| {
        let all = page.records(hash)?;
        let place = all.iter().position(|record| {
            !record.is_free() && record.entry.hash == hash && record.name(&page.block) == name
        });
        found = place.map(|place| (page.clone(), all, place));
        Ok(found.is_none())
    })?;
    Ok(found)
}

/// Calls `visit` for each block that can hold a name with this hash, until it returns false. That is either the
/// dinode's block or a chain of leaves.
pub(super) fn each_block(
    blocks: &dyn Blocks,
    directory: &Dinode,
    hash: u32,
    mut visit: impl FnMut(&EntryBlock) -> Result<bool, Error>,
) -> Result<(), Error> {
    if !directory.is_directory() {
        return Err(Error::NotDirectory);
    }
    let own = directory.inum.address;
    let glock = GlockName::inode(own);
    if !directory.flags.contains(DinodeFlags::EXHASH) {
        let page = EntryBlock {
            number: own,
            block: blocks.read_kind(own, glock, BlockKind::Dinode)?,
            start: Dinode::BYTES,
        };
        return visit(&page).map(drop);
    }
    let mut next = leaf_at(blocks, directory, index_of(directory, hash))?;
    let mut from = own;
    // Detect a cyclic chain with Brent's algorithm: remember the leaf at steps 1, 2, 4 and so on. The traversal reaches
    // the remembered leaf again once that leaf is inside the cycle and the interval is at least as long as the cycle.
    let mut remembered = 0;
    for step in 1u64.. {
        if next == remembered {
            break;
        }
        if step.is_power_of_two() {
            remembered = next;
        }
        if !blocks.contains(next) {
            return Err(Corrupt::pointer(from, next).into());
        }
        let (leaf, block) = read_leaf(blocks, directory, next)?;
        let page = EntryBlock {
            number: next,
            block,
            start: Leaf::BYTES,
        };
        if !visit(&page)? || leaf.next == 0 {
            return Ok(());
        }
        (from, next) = (next, leaf.next);
    }
    Err(Corrupt::new(from, Flaw::Loop).into())
}

pub(super) fn entry_target(entry: &Entry, number: u64) -> Result<Found, Corrupt> {
    let kind = entry.file_type();
    Ok(Found {
        inum: entry.inum,
        kind: kind.ok_or_else(|| Corrupt::field(number, "de_type", entry.kind.into()))?,
    })
}
