//! Buffered I/O: through the page cache, with the file's glock in SH to read and in EX to write.
//!
//! User memory is touched with no lock held, before the glock is taken or after it is released, so that
//! the buffer may lie in any mapping, even a mapping of the same file. A *piece* is a part of the buffer that lies in
//! one kind of memory.

use dlm_locks::State;
use fs_core::direct_io::{Access, Direction};
use fs_core::gfs2::Error;
use fs_core::gfs2::disk::Dinode;
use fs_core::limits::PAGE_BYTES;

use super::bounce::{Bounce, CHUNK_BYTES};
use super::pieces::{self, Piece};
use super::{IoContext, IoError, Outcome, UserBuf};
use crate::filesystem::cache::{CACHED_BYTES_MAX, CachedInode, by_page};
use crate::filesystem::vfs::WritePosition;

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
    let allowed = pieces::allowed(pieces, Access::Read);
    let parts: Vec<Piece> = pieces.iter().flat_map(split).collect();
    let mut parts = parts
        .into_iter()
        .take_while(|part| part.end() <= allowed)
        .peekable();
    let mut done = 0;
    while parts.peek().is_some() {
        let mut data = Vec::new();
        let mut short = false;
        while let Some(part) = parts.next_if(|part| !short && data.len() + part.len <= CHUNK_BYTES)
        {
            let bounce = Bounce::chunk()?;
            let bytes = bounce.copy_in(task, &part, 0)?;
            let at = data.len();
            data.resize(at + bytes, 0);
            bounce.memory.copy_to(0, &mut data[at..]);
            short = bytes < part.len;
        }
        if data.is_empty() {
            break;
        }
        let filesystem = task.filesystem;
        let written = filesystem.write_bytes(task.owner, inode, WritePosition::End, &data)?;
        done += written;
        if short || written < data.len() {
            break;
        }
    }
    match done {
        0 if !pieces.is_empty() => Err(IoError::Fault),
        done => Ok(done),
    }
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
    let Some(first) = pieces.first() else {
        return Ok(0);
    };
    let access = direction.access();
    let allowed = pieces::allowed(pieces, access);
    let mut done = first.at;
    let bounce = Bounce::chunk()?;
    for piece in pieces
        .iter()
        .flat_map(split)
        .take_while(|piece| piece.end() <= allowed)
    {
        let result = match direction {
            Direction::Read => {
                let place = offset + piece.at;
                match from_cache(task, inode, place, &bounce, piece.len) {
                    // The file was truncated meanwhile and ends here.
                    Ok(0) => return Ok(done),
                    Ok(len) => bounce.copy_out(
                        task,
                        &Piece {
                            len,
                            ..piece.clone()
                        },
                        0,
                    ),
                    Err(error) => Err(error),
                }
            }
            Direction::Write => bounce
                .copy_in(task, &piece, 0)
                .and_then(|bytes| to_cache(task, inode, offset + piece.at, &bounce, bytes)),
        };
        match result {
            Ok(bytes) => {
                done += bytes;
                if bytes < piece.len {
                    break;
                }
            }
            Err(error) if done == first.at => return Err(error),
            Err(_) => break,
        }
    }
    if done == first.at {
        Err(IoError::Fault)
    } else {
        Ok(done)
    }
}

/// Splits a piece into parts that fit the bounce memory.
fn split(piece: &Piece) -> impl Iterator<Item = Piece> {
    let piece = piece.clone();
    (0..piece.len).step_by(CHUNK_BYTES).map(move |from| Piece {
        addr: piece.addr + from,
        len: CHUNK_BYTES.min(piece.len - from),
        at: piece.at + from,
        ..piece.clone()
    })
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

fn to_cache(
    task: &IoContext<'_>,
    inode: &CachedInode,
    offset: usize,
    bounce: &Bounce,
    len: usize,
) -> Result<usize, IoError> {
    let mut data = vec![0; len];
    bounce.memory.copy_to(0, &mut data);
    let place = WritePosition::At(offset as u64);
    task.filesystem.write_bytes(task.owner, inode, place, &data)
}
