//! Finds the data ranges of a gfs2 file and computes its checksums, for the JSON output of `fs-node inspect tree`.

use std::cell::RefCell;

use fs_core::gfs2::disk::Dinode;
use fs_core::gfs2::file::{self, Extent, Extents};
use fs_core::gfs2::{Blocks, Error};
use glock_core::GlockName;
use ring::digest::{Context, SHA256};
use serde::ser::SerializeSeq;
use serde::{Serialize, Serializer};

use crate::inspect::text::hex;

/// The maximum size of a file that gets one checksum for its whole content. A larger file, which may be mostly holes,
/// gets a checksum for each data range.
pub(super) const WHOLE_BYTES_MAX: u64 = 100 << 20;

static ZEROS: [u8; 1 << 16] = [0; 1 << 16];

/// Returns the SHA-256 digest in hexadecimal.
pub(super) fn sha256(bytes: &[u8]) -> String {
    hex(ring::digest::digest(&SHA256, bytes).as_ref())
}

/// Computes the checksum of a file's whole content, with holes as zeros.
pub(super) fn of_file(blocks: &dyn Blocks, inode: &Dinode) -> Result<String, Error> {
    let mut sum = Context::new(&SHA256);
    if inode.is_stuffed() {
        sum.update(&file::read_all(
            blocks,
            inode,
            blocks.geometry().stuffed_bytes(),
        )?);
    } else {
        for extent in extents(blocks, inode) {
            let extent = extent?;
            match extent.address {
                Some(_) => add(&mut sum, blocks, inode, &extent)?,
                None => {
                    let (start, end) = bytes(blocks, inode, &extent);
                    let mut left = end - start;
                    while left > 0 {
                        let part = left.min(ZEROS.len() as u64);
                        sum.update(&ZEROS[..part as usize]);
                        left -= part;
                    }
                }
            }
        }
    }
    Ok(hex(sum.finish().as_ref()))
}

fn extents<'a>(blocks: &'a dyn Blocks, inode: &'a Dinode) -> Extents<'a> {
    let end = inode.size.div_ceil(blocks.geometry().block_bytes() as u64);
    file::extents(blocks, inode, 0..end)
}

/// Returns an extent's start and end in bytes. The end is limited to the file's size.
fn bytes(blocks: &dyn Blocks, inode: &Dinode, extent: &Extent) -> (u64, u64) {
    let bytes = blocks.geometry().block_bytes() as u64;
    let end = extent.blocks.end.saturating_mul(bytes).min(inode.size);
    (extent.blocks.start.saturating_mul(bytes), end)
}

/// Adds an extent's data to a checksum.
fn add(
    sum: &mut Context,
    blocks: &dyn Blocks,
    inode: &Dinode,
    extent: &Extent,
) -> Result<(), Error> {
    let glock = GlockName::inode(inode.inum.address);
    let (start, end) = bytes(blocks, inode, extent);
    let mut left = end - start;
    for number in extent.address.into_iter().flat_map(|first| first..) {
        if left == 0 {
            break;
        }
        let block = blocks.read(number, glock)?;
        let part = left.min(block.len() as u64);
        sum.update(&block[..part as usize]);
        left -= part;
    }
    Ok(())
}

/// Serializes a file's data ranges, as `SEEK_DATA` and `SEEK_HOLE` would find them. Each has its start, its length and,
/// if `with_sums` is set, its checksum. The ranges are streamed. A read error ends the list, and is stored in `error`
/// for the caller.
pub(super) struct Ranges<'a> {
    pub(super) blocks: &'a dyn Blocks,
    pub(super) inode: &'a Dinode,
    pub(super) with_sums: bool,
    pub(super) error: &'a RefCell<Option<Error>>,
}

/// A data range that the next extent may extend.
struct Range {
    start: u64,
    end: u64,
    sum: Context,
}

impl Ranges<'_> {
    fn serialize_range<S: SerializeSeq>(&self, range: Range, to: &mut S) -> Result<(), S::Error> {
        let length = range.end - range.start;
        match self.with_sums {
            false => to.serialize_element(&(range.start, length)),
            true => {
                let sum = hex(range.sum.finish().as_ref());
                to.serialize_element(&(range.start, length, sum))
            }
        }
    }

    /// Adds an extent to `range`, or starts a range with it. Returns false if the extent is a hole.
    fn extend(&self, range: &mut Option<Range>, extent: &Extent) -> Result<bool, Error> {
        if extent.address.is_none() {
            return Ok(false);
        }
        let (start, end) = bytes(self.blocks, self.inode, extent);
        let range = range.get_or_insert_with(|| Range {
            start,
            end,
            sum: Context::new(&SHA256),
        });
        range.end = end;
        if self.with_sums {
            add(&mut range.sum, self.blocks, self.inode, extent)?;
        }
        Ok(true)
    }
}

impl Serialize for Ranges<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut to = serializer.serialize_seq(None)?;
        let size = self.inode.size;
        if self.inode.is_stuffed() {
            if size > 0 {
                to.serialize_element(&(0, size))?;
            }
            return to.end();
        }
        let mut range = None;
        for extent in extents(self.blocks, self.inode) {
            match extent.and_then(|extent| self.extend(&mut range, &extent)) {
                Ok(true) => {}
                Ok(false) => {
                    if let Some(range) = range.take() {
                        self.serialize_range(range, &mut to)?;
                    }
                }
                Err(error) => {
                    self.error.borrow_mut().get_or_insert(error);
                    return to.end();
                }
            }
        }
        if let Some(range) = range {
            self.serialize_range(range, &mut to)?;
        }
        to.end()
    }
}
