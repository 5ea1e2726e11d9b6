//! Transfers file data between the device and memory, using the inode's extents. As in gfs2, a *stuffed* inode keeps
//! its data in its own block. To *queue* data is to put it into the write-behind queue. `under` is the glock (cluster
//! lock) that covers the data.

use std::io;
use std::ops::Range;

use dlm_locks::GlockName;
use fs_core::gfs2::disk::{Dinode, DinodeFlags};
use fs_core::gfs2::space::Space;
use fs_core::gfs2::{Blocks, Changes, Error, Transaction, file, inode};

use super::Volume;
use crate::store::{Direction, Part, RawBuf, Store, part_of};

/// A byte range of a file that is contiguous on the device, or is a hole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Segment {
    /// The range within the file.
    pub(crate) bytes: Range<u64>,
    /// The device offset of the first byte, or `None` for a hole.
    pub(crate) at: Option<u64>,
}

impl Volume {
    /// Calls [`segments`] outside a transaction.
    ///
    /// # Errors
    /// As [`file::extent`].
    pub(crate) fn segments(
        &self,
        inode: &Dinode,
        range: Range<u64>,
    ) -> Result<Vec<Segment>, Error> {
        segments_by(self, inode, range, |at, count| {
            self.extent(inode, at, count)
        })
    }

    /// Works like [`Self::segments`], but fails instead of reading the device.
    pub(crate) fn cached_segments(
        &self,
        inode: &Dinode,
        range: Range<u64>,
    ) -> Result<Vec<Segment>, Error> {
        segments_by(self, inode, range, |at, count| {
            self.cached_extent(inode, at, count)
        })
    }

    /// Reads consecutive segments of whole blocks into aligned memory.
    pub(crate) fn read_segments(&self, segments: &[Segment], to: &mut [u8]) -> io::Result<()> {
        self.alive()?;
        match segments {
            [Segment { at: Some(at), .. }] => self.store.read_exact(*at, to),
            _ => self
                .store
                .transfer_all(&parts_to_read(segments, to), Direction::Read),
        }
    }

    /// Queues the beginning of `data` for consecutive segments of whole blocks. The caller holds `under` in EX.
    pub(crate) fn queue_segments(
        &self,
        under: GlockName,
        segments: &[Segment],
        mut data: &[u8],
    ) -> io::Result<()> {
        let _inside = self.barriers.changes.enter();
        for segment in segments {
            let (part, rest) = data.split_at(length(segment) as usize);
            self.store.put(
                under,
                segment.at.expect("the caller has allocated the blocks"),
                part,
            )?;
            data = rest;
        }
        Ok(())
    }

    /// Reads whole blocks from byte `at` of the device into aligned memory.
    pub(crate) fn read_at(&self, at: u64, to: &mut [u8]) -> io::Result<()> {
        self.alive()?;
        self.store.read_exact(at, to)
    }

    /// Queues whole blocks for byte `at` of the device. The caller holds `under` in EX.
    pub(crate) fn queue_at(&self, under: GlockName, at: u64, data: &[u8]) -> io::Result<()> {
        let _inside = self.barriers.changes.enter();
        self.store.put(under, at, data)
    }

    /// Returns whether direct I/O can write the bytes `range` in place: their blocks are allocated and not journaled.
    ///
    /// # Errors
    /// As [`Self::segments`].
    pub(crate) fn is_writable_in_place(
        &self,
        inode: &Dinode,
        range: Range<u64>,
    ) -> Result<bool, Error> {
        if !is_plain(inode) || range.end > inode.size {
            return Ok(false);
        }
        let segments = self.segments(inode, range)?;
        Ok(segments.iter().all(|segment| segment.at.is_some()))
    }

    /// Reads an inode's bytes from `offset` into `bufs`, in order. Holes and bytes beyond the end of the file read as
    /// zeros. The count is short only if an address in `bufs` is not mapped, or the device fails partway.
    ///
    /// `zero` fills the buffers of a hole. Like a read, it must return EFAULT for an unmapped address.
    ///
    /// # Errors
    /// EFAULT if the first byte of `bufs` is not mapped, or the device's error.
    pub(crate) fn read_data(
        &self,
        inode: &Dinode,
        offset: u64,
        bufs: &[RawBuf],
        zero: fn(&[RawBuf]) -> io::Result<usize>,
    ) -> io::Result<usize> {
        self.alive()?;
        let wanted: usize = bufs.iter().map(|buf| buf.len).sum();
        let range = offset..offset + wanted as u64;
        let segments = self.segments(inode, range).map_err(io::Error::other)?;
        transfer(&segments, offset, bufs, |segment, bufs| match segment {
            Some(at) => self.store.read(at, bufs),
            None => zero(bufs),
        })
    }

    /// Writes `bufs` to an inode's bytes from `offset`. Their blocks should be allocated
    /// ([`Self::is_writable_in_place`]); bytes that fall in a hole are skipped.
    ///
    /// # Errors
    /// As [`Self::read_data`].
    pub(crate) fn write_data(
        &self,
        inode: &Dinode,
        offset: u64,
        bufs: &[RawBuf],
    ) -> io::Result<usize> {
        let wanted: usize = bufs.iter().map(|buf| buf.len).sum();
        let range = offset..offset + wanted as u64;
        let segments = self.segments(inode, range).map_err(io::Error::other)?;
        self.write_segments(&segments, offset, bufs)
    }

    /// Works like `write_data`, for a caller that already has the segments.
    ///
    /// # Errors
    /// As [`Self::read_data`].
    pub(crate) fn write_segments(
        &self,
        segments: &[Segment],
        offset: u64,
        bufs: &[RawBuf],
    ) -> io::Result<usize> {
        transfer(segments, offset, bufs, |segment, bufs| match segment {
            Some(at) => self.store.write(at, bufs),
            None => Ok(bufs.iter().map(|buf| buf.len).sum()),
        })
    }

    /// Writes back pages of a file with journaled data: only bytes that have blocks, up to the end of the file. The
    /// caller holds no glock, and another operation may be about to change the inode. Each piece is written entirely
    /// before or after that operation, to the blocks that the file has at that moment.
    pub(crate) fn write_back_journaled(
        &self,
        number: u64,
        offset: u64,
        data: &[u8],
    ) -> io::Result<()> {
        let end = offset + data.len() as u64;
        let mut at = offset;
        while at < end {
            let mut next = None;
            self.log().add_following(self, || {
                let (changes, after) = self.journaled_piece(number, offset, at, data)?;
                next = after;
                Ok(changes)
            })?;
            at = next.unwrap_or(end);
        }
        Ok(())
    }

    /// Builds one transaction that writes the first allocated piece at or after `at`. Also returns the piece's end, or
    /// `None` if there is no such piece. `data` starts at the file's byte `offset`.
    fn journaled_piece(
        &self,
        number: u64,
        offset: u64,
        at: u64,
        data: &[u8],
    ) -> Result<(Changes, Option<u64>), Error> {
        let mut dinode = inode(self, number)?;
        let end = dinode.size.min(offset + data.len() as u64);
        // A file that was truncated far enough to be stuffed has no pages to write.
        let segments = match at < end && !dinode.is_stuffed() {
            true => self.segments(&dinode, at..end)?,
            false => Vec::new(),
        };
        let Some(placed) = segments.into_iter().find(|segment| segment.at.is_some()) else {
            return Ok((Changes::default(), None));
        };
        let index = self.index();
        let space = Space::new(&index, &[]);
        let mut transaction = Transaction::new(self, space, super::now());
        let (from, to) = (placed.bytes.start, placed.bytes.end);
        let part = &data[(from - offset) as usize..(to - offset) as usize];
        let written = file::write(&mut transaction, &mut dinode, from, part)?;
        Ok((transaction.finish(), Some(from + written as u64)))
    }
}

/// Maps the bytes `range` of an inode to segments. A stuffed inode has no data blocks, so it is one hole.
pub(crate) fn segments(
    blocks: &dyn Blocks,
    inode: &Dinode,
    range: Range<u64>,
) -> Result<Vec<Segment>, Error> {
    segments_by(blocks, inode, range, |at, count| {
        file::extent(blocks, inode, at, count)
    })
}

fn segments_by(
    blocks: &dyn Blocks,
    inode: &Dinode,
    range: Range<u64>,
    extent: impl Fn(u64, u64) -> Result<file::Extent, Error>,
) -> Result<Vec<Segment>, Error> {
    if inode.is_stuffed() {
        return Ok(vec![Segment {
            bytes: range,
            at: None,
        }]);
    }
    let shift = blocks.geometry().block_shift();
    let mut segments: Vec<Segment> = Vec::new();
    let mut at = range.start;
    while at < range.end {
        let block = at >> shift;
        let last = (range.end - 1) >> shift;
        let extent = extent(block, last - block + 1)?;
        let end = range.end.min(extent.blocks.end.min(last + 1) << shift);
        let skip = at - (block << shift);
        let place = extent.address.map(|address| (address << shift) + skip);
        match segments.last_mut() {
            Some(before) if before.at.map(|at| at + length(before)) == place => {
                before.bytes.end = end;
            }
            _ => segments.push(Segment {
                bytes: at..end,
                at: place,
            }),
        }
        at = end;
    }
    Ok(segments)
}

/// Returns whether an inode's data is neither stuffed nor journaled.
pub(crate) const fn is_plain(inode: &Dinode) -> bool {
    !inode.is_stuffed() && !inode.flags.contains(DinodeFlags::JDATA)
}

/// Pairs consecutive segments with their parts of the memory at `addr`, and leaves the holes out.
pub(super) fn parts(segments: &[Segment], addr: usize) -> Vec<Part> {
    let part = |segment: &Segment| {
        let addr = addr + (segment.bytes.start - segments[0].bytes.start) as usize;
        Some((
            segment.at?,
            RawBuf {
                addr,
                len: length(segment) as usize,
            },
        ))
    };
    segments.iter().filter_map(part).collect()
}

/// Works like [`parts`], and zeroes the memory of the holes.
pub(super) fn parts_to_read(segments: &[Segment], to: &mut [u8]) -> Vec<Part> {
    let mut rest = &mut *to;
    for segment in segments {
        let (part, after) = rest.split_at_mut(length(segment) as usize);
        if segment.at.is_none() {
            part.fill(0);
        }
        rest = after;
    }
    parts(segments, to.as_mut_ptr() as usize)
}

const fn length(segment: &Segment) -> u64 {
    segment.bytes.end - segment.bytes.start
}

/// Calls `once` with each segment's part of `bufs`. Stops after the first incomplete transfer.
fn transfer(
    segments: &[Segment],
    offset: u64,
    bufs: &[RawBuf],
    once: impl Fn(Option<u64>, &[RawBuf]) -> io::Result<usize>,
) -> io::Result<usize> {
    let mut done = 0;
    for segment in segments {
        let from = (segment.bytes.start - offset) as usize;
        let part = part_of(bufs, from..from + length(segment) as usize);
        match once(segment.at, &part) {
            Ok(bytes) => {
                done += bytes;
                if bytes < length(segment) as usize {
                    break;
                }
            }
            Err(error) if done == 0 => return Err(error),
            Err(_) => break,
        }
    }
    Ok(done)
}
