//! Maps a gfs2 inode's data blocks to addresses on the volume, and finds data and holes for `SEEK_DATA` and
//! `SEEK_HOLE`. An inode has a tree of block pointers, unless it is *stuffed*: then its data is in its own block.

use alloc::vec::Vec;
use core::ops::Range;

use super::blocks_of;
use super::tree::Node;
use crate::gfs2::disk::Dinode;
use crate::gfs2::{Blocks, Corrupt, Error, Flaw};

/// A range of an inode's data blocks that is contiguous on the volume, or a hole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The blocks' indices in the file, counted from 0.
    pub blocks: Range<u64>,
    /// The first block's address on the volume, or `None` for a hole.
    pub address: Option<u64>,
}

impl Extent {
    /// Returns the length in blocks.
    #[must_use]
    pub const fn length(&self) -> u64 {
        self.blocks.end - self.blocks.start
    }

    /// Appends `next` if it starts where this extent ends, both in the file and on the volume. Adjacent holes merge
    /// too. Returns whether it did.
    pub(super) fn join(&mut self, next: &Self) -> bool {
        let follows = match (self.address, next.address) {
            (Some(address), Some(next)) => address.checked_add(self.length()) == Some(next),
            (None, None) => true,
            _ => false,
        };
        let joins = follows && self.blocks.end == next.blocks.start;
        if joins {
            self.blocks.end = next.blocks.end;
        }
        joins
    }
}

/// Returns an extent of at most `count` blocks that starts at data block `at`. It looks only at one block of pointers,
/// so the data or the hole may continue past the result. Blocks beyond the tree's reach are a hole.
///
/// # Errors
/// [`Error::Corrupt`], [`Error::Io`].
///
/// # Panics
/// If `count` is 0 or the inode is stuffed.
pub fn extent(blocks: &dyn Blocks, inode: &Dinode, at: u64, count: u64) -> Result<Extent, Error> {
    assert!(
        count > 0 && !inode.is_stuffed(),
        "the count is 0, or the inode is stuffed"
    );
    extents(blocks, inode, at..at.saturating_add(count)).piece()
}

/// Iterates over the extents and holes in a range of data blocks, in order and without gaps. Each is as long as the
/// range allows. A stuffed inode has none. The iteration ends after an error.
///
/// The iterator keeps at most one block per level of the tree in memory.
#[must_use]
pub fn extents<'a>(blocks: &'a dyn Blocks, inode: &'a Dinode, within: Range<u64>) -> Extents<'a> {
    let rest = match inode.is_stuffed() {
        true => within.end..within.end,
        false => within,
    };
    Extents {
        blocks,
        inode,
        rest,
        path: Vec::new(),
        last: None,
        read: 0,
        highest: inode.inum.address,
    }
}

/// See [`extents`].
pub struct Extents<'a> {
    blocks: &'a dyn Blocks,
    inode: &'a Dinode,
    /// The data blocks that are not mapped yet.
    rest: Range<u64>,
    /// The blocks of pointers that led to the last position, from the dinode down.
    path: Vec<Node>,
    /// The last extent found. It is held back because the next piece may extend it.
    last: Option<Extent>,
    /// The number of blocks of pointers read so far, and the highest of their addresses. Together they detect loops.
    read: u64,
    highest: u64,
}

impl Extents<'_> {
    /// Maps the start of `rest`, as far as one block of pointers describes it. `rest` must not be empty.
    fn piece(&mut self) -> Result<Extent, Error> {
        let Range { start: at, end } = self.rest;
        let geometry = self.blocks.geometry();
        let height = u32::from(self.inode.height);
        let hole = |length: u64| Extent {
            blocks: at..at.saturating_add(length).min(end),
            address: None,
        };
        if at >= geometry.reach(height) {
            return Ok(hole(u64::MAX));
        }
        // The position only moves forward, so a block that does not cover it will not be needed again.
        while self
            .path
            .last()
            .is_some_and(|step| step.within(&self.rest).is_empty())
        {
            self.path.pop();
        }
        if self.path.is_empty() {
            self.descend(Node::root(self.blocks, self.inode)?)?;
        }
        loop {
            let step = self.path.last_mut().expect("the path starts at the dinode");
            let index = ((at - step.first) / step.span) as usize;
            let pointer = step.pointer(index).ok_or_else(|| {
                Corrupt::field(self.inode.inum.address, "di_height", height.into())
            })?;
            let first = step.first + index as u64 * step.span;
            if pointer == 0 {
                let wanted = (end - first).div_ceil(step.span);
                let zeros = (index..).take_while(|&index| step.pointer(index) == Some(0));
                let zeros = zeros.take(wanted as usize).count() as u64;
                return Ok(hole(zeros.saturating_mul(step.span) - (at - first)));
            }
            if step.level == 0 {
                return run(self.blocks, step, index, &self.rest);
            }
            let child = step.child(self.blocks, index, end)?;
            self.descend(child)?;
        }
    }

    fn descend(&mut self, node: Node) -> Result<(), Error> {
        // A valid tree contains no block twice. So if there were more reads than the highest address read, some block
        // was read again.
        self.read += 1;
        self.highest = self.highest.max(node.number);
        if self.read > self.highest {
            return Err(Corrupt::new(node.number, Flaw::Loop).into());
        }
        self.path.push(node);
        Ok(())
    }
}

/// Returns the extent at the start of `rest`, whose first pointer has this index in `node`. An invalid pointer ends the
/// extent, and is reported when the next piece starts with it.
fn run(blocks: &dyn Blocks, node: &Node, index: usize, rest: &Range<u64>) -> Result<Extent, Error> {
    let first = node.checked(blocks, node.pointer(index).unwrap_or(0))?;
    let follows = |&nth: &u64| node.pointer(index + nth as usize) == Some(first + nth);
    let length = (0..rest.end - rest.start).take_while(follows).count() as u64;
    let length = 1 + blocks.count_contained(first + 1..first + length);
    Ok(Extent {
        blocks: rest.start..rest.start + length,
        address: Some(first),
    })
}

impl Iterator for Extents<'_> {
    type Item = Result<Extent, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.rest.is_empty() {
            let piece = match self.piece() {
                Ok(piece) => piece,
                Err(error) => {
                    self.rest = self.rest.end..self.rest.end;
                    self.last = None;
                    return Some(Err(error));
                }
            };
            self.rest.start = piece.blocks.end;
            let Some(last) = &mut self.last else {
                self.last = Some(piece);
                continue;
            };
            if !last.join(&piece) {
                return self.last.replace(piece).map(Ok);
            }
        }
        self.last.take().map(Ok)
    }
}

/// Returns the first data byte at or after `offset`, or `None` if there is none before the end of the file.
pub fn seek_data(blocks: &dyn Blocks, inode: &Dinode, offset: u64) -> Result<Option<u64>, Error> {
    seek(blocks, inode, offset, true)
}

/// Returns the first byte in a hole at or after `offset`. The end of the file counts as a hole. Returns `None` if
/// `offset` is at or past the end.
pub fn seek_hole(blocks: &dyn Blocks, inode: &Dinode, offset: u64) -> Result<Option<u64>, Error> {
    let found = seek(blocks, inode, offset, false)?;
    Ok(found.or_else(|| (offset < inode.size).then_some(inode.size)))
}

fn seek(
    blocks: &dyn Blocks,
    inode: &Dinode,
    offset: u64,
    data: bool,
) -> Result<Option<u64>, Error> {
    if offset >= inode.size {
        return Ok(None);
    }
    if inode.is_stuffed() {
        return Ok(data.then_some(offset));
    }
    let geometry = blocks.geometry();
    let per_block = geometry.block_bytes() as u64;
    let within = offset / per_block..blocks_of(geometry, inode.size);
    for extent in extents(blocks, inode, within) {
        let extent = extent?;
        if extent.address.is_some() == data {
            return Ok(Some(offset.max(extent.blocks.start * per_block)));
        }
    }
    Ok(None)
}
