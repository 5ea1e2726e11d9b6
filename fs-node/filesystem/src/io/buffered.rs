//! Buffered I/O: through the page cache, with the file's glock in SH to read and in EX to write.
//!
//! User memory is touched with no lock held, before the glock is taken or after it is released, so that
//! the buffer may lie in any mapping, even a mapping of the same file. A *piece* is a part of the buffer that lies in
//! one kind of memory.
//!
//! The data moves in *chunks* of up to [`CHUNK_BYTES`], however many pieces a chunk has. A write copies a whole chunk
//! into a bounce buffer, and then takes the file's glock once. A read does the reverse.

use dlm_locks::State;
use fs_core::direct_io::{Access, Direction};
use fs_core::gfs2::Error;
use fs_core::gfs2::disk::Dinode;
use fs_core::limits::PAGE_BYTES;

use super::bounce::{Bounce, CHUNK_BYTES};
use super::pieces::{self, Piece};
use super::{IoContext, IoError, Outcome, UserBuf};
use crate::cache::{CACHED_BYTES_MAX, CachedInode, by_page};
use crate::vfs::WritePosition;

pub(crate) fn buffered_read(
    task: &IoContext<'_>,
    number: u64,
    offset: u64,
    bufs: &[UserBuf],
) -> Result<Outcome, IoError> {
    let inode = task.filesystem.open_inode(number)?;
    let dinode = read_dinode(task, number)?;
    let there = usize::try_from(dinode.size.saturating_sub(offset)).unwrap_or(usize::MAX);
    let total = bytes(bufs).min(there);
    let pieces = pieces::cut(&task.filesystem.cache, bufs, total);
    let bytes = move_pieces(task, Direction::Read, &inode, offset as usize, &pieces)?;
    task.filesystem.cache.reclaim(number);
    task.filesystem.accessed(task.owner, &dinode);
    Ok(Outcome {
        bytes,
        ..Outcome::default()
    })
}

/// Writes at `offset`, or appends if that is `None`.
pub(crate) fn buffered_write(
    task: &IoContext<'_>,
    number: u64,
    offset: Option<u64>,
    bufs: &[UserBuf],
) -> Result<Outcome, IoError> {
    let inode = task.filesystem.open_inode(number)?;
    let pieces = pieces::cut(&task.filesystem.cache, bufs, bytes(bufs));
    let bytes = match offset {
        Some(offset) => {
            let offset = usize::try_from(offset);
            let offset = offset.map_err(|_| IoError::Filesystem(Error::TooLarge))?;
            move_pieces(task, Direction::Write, &inode, offset, &pieces)?
        }
        None => append(task, &inode, &pieces)?,
    };
    task.filesystem.cache.reclaim(number);
    Ok(Outcome {
        bytes,
        ..Outcome::default()
    })
}

/// Returns the total length of `bufs`.
pub(super) fn bytes(bufs: &[UserBuf]) -> usize {
    bufs.iter()
        .fold(0, |sum: usize, buf| sum.saturating_add(buf.len))
}

/// Reads the file's inode under SH.
fn read_dinode(task: &IoContext<'_>, number: u64) -> Result<Dinode, IoError> {
    let _holder = task.filesystem.hold(task.owner, number, State::Sh)?;
    task.filesystem.regular(number)
}

/// Appends `pieces`. Each part of up to [`CHUNK_BYTES`] is atomic with respect to other appends.
fn append(task: &IoContext<'_>, inode: &CachedInode, pieces: &[Piece]) -> Result<usize, IoError> {
    let write = |chunk: &[Piece], bounce: &Bounce| {
        write_chunk(task, inode, WritePosition::End, chunk, bounce)
    };
    for_each_chunk(pieces, Access::Read, write)
}

/// Transfers each piece at file offset `offset + piece.at`, and returns the position reached in the I/O. Fails with
/// EFAULT only if no byte was transferred.
pub(super) fn move_pieces(
    task: &IoContext<'_>,
    direction: Direction,
    inode: &CachedInode,
    offset: usize,
    pieces: &[Piece],
) -> Result<usize, IoError> {
    for_each_chunk(pieces, direction.access(), |chunk, bounce| {
        let place = offset + chunk[0].at;
        match direction {
            Direction::Read => read_chunk(task, inode, place, chunk, bounce),
            Direction::Write => {
                write_chunk(task, inode, WritePosition::At(place as u64), chunk, bounce)
            }
        }
    })
}

/// Calls `transfer` with the pieces of each chunk, until it returns a short count or fails. Returns the position
/// reached in the I/O, and fails only if no byte was transferred.
fn for_each_chunk(
    pieces: &[Piece],
    access: Access,
    transfer: impl Fn(&[Piece], &Bounce) -> Result<usize, IoError>,
) -> Result<usize, IoError> {
    let Some(first) = pieces.first() else {
        return Ok(0);
    };
    let end = pieces::allowed(pieces, access);
    if end == first.at {
        return Err(IoError::Fault);
    }
    let bounce = Bounce::chunk()?;
    let mut done = first.at;
    while done < end {
        let chunk_end = end.min(done + CHUNK_BYTES);
        match transfer(&pieces::within(pieces, done..chunk_end), &bounce) {
            Ok(bytes) => done += bytes,
            Err(error) if done == first.at => return Err(error),
            Err(_) => break,
        }
        if done < chunk_end {
            break;
        }
    }
    Ok(done)
}

/// Reads one chunk from `offset`. Returns 0 at EOF, which a concurrent truncation can have moved.
fn read_chunk(
    task: &IoContext<'_>,
    inode: &CachedInode,
    offset: usize,
    chunk: &[Piece],
    bounce: &Bounce,
) -> Result<usize, IoError> {
    let wanted = chunk.iter().map(|piece| piece.len).sum();
    let read = from_cache(task, inode, offset, bounce, wanted)?;
    if read == 0 {
        return Ok(0);
    }
    let filled = pieces::within(chunk, chunk[0].at..chunk[0].at + read);
    match bounce.copy_out(task, &filled)? {
        0 => Err(IoError::Fault),
        copied => Ok(copied),
    }
}

/// Writes one chunk, or the part of it before the first unavailable page.
fn write_chunk(
    task: &IoContext<'_>,
    inode: &CachedInode,
    place: WritePosition,
    chunk: &[Piece],
    bounce: &Bounce,
) -> Result<usize, IoError> {
    let mut data = vec![0; bounce.copy_in(task, chunk, 0)?];
    if data.is_empty() {
        return Err(IoError::Fault);
    }
    bounce.memory.copy_to(0, &mut data);
    task.filesystem.write_bytes(task.owner, inode, place, &data)
}

/// Copies from the page cache into `bounce`. Returns a short count at the end of the file.
fn from_cache(
    task: &IoContext<'_>,
    inode: &CachedInode,
    offset: usize,
    bounce: &Bounce,
    len: usize,
) -> Result<usize, IoError> {
    let filesystem = task.filesystem;
    if offset as u64 >= CACHED_BYTES_MAX {
        let mut read = 0;
        filesystem.read_bytes(task.owner, inode, offset as u64, len, |bytes| {
            bounce.memory.copy_from(0, bytes);
            read = bytes.len();
        })?;
        return Ok(read);
    }
    let _holder = filesystem.hold(task.owner, inode.number(), State::Sh)?;
    let size = usize::try_from(filesystem.regular(inode.number())?.size).unwrap_or(usize::MAX);
    let len = len.min(size.saturating_sub(offset));
    let end = size.div_ceil(PAGE_BYTES);
    let ahead = inode.pages_to_read_ahead(offset, len);
    let mut block = [0; PAGE_BYTES];
    for (from, len) in by_page(offset, len) {
        let ahead = ahead.min(end - from / PAGE_BYTES - 1);
        inode.copy_out(from, &mut block[..len], ahead)?;
        bounce.memory.copy_from(from - offset, &block[..len]);
    }
    Ok(len)
}
