//! The system calls with which the coherence checker for two mounts reads (`Get`), writes (`Put`), asks for the size of
//! (`Measure`), flushes and locks one file. Each call is logged by the test `Program` that makes it.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, IoSlice, PipeReader, PipeWriter, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;

use rustix::fs::{FlockOperation, copy_file_range, flock, sendfile};
use rustix::io::{ReadWriteFlags, pwritev2};

use super::calls::{self, Mapping};
use super::program::{Checked, Program};
use crate::caller::Caller;
use crate::page::PAGE_BYTES;
use crate::stage::open_or_create;

/// No more than this goes through a pipe at once, so that it never fills.
pub(super) const PIECE_BYTES_MAX: usize = 20_000;
const MAPPING_BYTES: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Get {
    Read,
    Pread,
    Direct,
    Sendfile,
    Splice,
    CopyFileRange,
    /// Reads from a shared mapping.
    Load,
}

impl Get {
    /// The reads that may overlap any change. Even on ext4, a direct read can fail during a store to a mapping.
    pub(super) const CACHED: [Self; 6] = [
        Self::Read,
        Self::Pread,
        Self::Sendfile,
        Self::Splice,
        Self::CopyFileRange,
        Self::Load,
    ];

    /// Returns whether the kernel asks for the size first. Otherwise it uses its cached size.
    pub(super) fn asks_for_size(self) -> bool {
        matches!(self, Self::Read | Self::Pread | Self::Direct)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Put {
    Write,
    Pwrite,
    /// Takes only whole pages.
    Direct,
    Sendfile,
    Splice,
    CopyFileRange,
    /// Writes to a shared mapping.
    Store,
    Append,
    /// Appends through a handle with `O_RDWR`. `Append` uses one with `O_WRONLY`.
    AppendReadable,
    RwfAppend,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Measure {
    SeekEnd,
    Fstat,
    Stat,
}

impl Measure {
    pub(super) const ALL: [Self; 3] = [Self::SeekEnd, Self::Fstat, Self::Stat];
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Flush {
    Msync,
    SyncFileRange,
    Fdatasync,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Lock {
    Flock,
    Fcntl,
    Ofd,
}

impl Lock {
    /// Waits for a lock on the whole file, or gives it up. `kind` is `F_RDLCK`, `F_WRLCK` or `F_UNLCK`.
    pub(super) fn set(self, file: &File, kind: i32) -> io::Result<()> {
        let operation = match kind {
            libc::F_RDLCK => FlockOperation::LockShared,
            libc::F_WRLCK => FlockOperation::LockExclusive,
            _ => FlockOperation::Unlock,
        };
        match self {
            Self::Flock => Ok(flock(file, operation)?),
            Self::Fcntl => calls::lock(file, libc::F_SETLKW, kind),
            Self::Ofd => calls::lock(file, libc::F_OFD_SETLKW, kind),
        }
    }
}

/// A file that stays open and mapped.
pub(super) struct Opened {
    pub(super) path: PathBuf,
    pub(super) file: File,
    pub(super) mapping: Mapping,
    direct: File,
    /// Two handles with `O_APPEND`, one write-only and one readable. Empty unless the file is open for writing.
    appenders: Vec<File>,
    /// The other end of a copy. `copy_file_range` needs it on the same mount.
    scratch: File,
    pipe: (PipeReader, PipeWriter),
    caller: Caller,
    /// Whether a write may be short or fail with `EINTR`, and is then retried. A mount may do that if the other mount
    /// has truncated the file, and the program has taken no lock on it since.
    pub(super) may_be_refused: Cell<bool>,
}

impl Opened {
    pub(super) fn new(program: &Program, name: &str, writes: bool) -> Checked<Self> {
        let path = program.dir.join(name);
        let scratch = program.dir.join(format!("scratch{}", program.number));
        let open = || {
            let mut options = File::options();
            let file = options.read(true).write(writes).open(&path)?;
            let append = |reads| File::options().read(reads).append(true).open(&path);
            let appenders = [false, true].into_iter().filter(|_| writes).map(append);
            Ok(Self {
                mapping: Mapping::new(file.try_clone()?, MAPPING_BYTES, writes)?,
                file,
                direct: options.custom_flags(libc::O_DIRECT).open(&path)?,
                appenders: appenders.collect::<io::Result<_>>()?,
                scratch: open_or_create(&scratch)?,
                pipe: io::pipe()?,
                caller: program.caller,
                may_be_refused: Cell::new(false),
                path: path.clone(),
            })
        };
        let mut opened = None;
        let what = format!("open {name}{}", if writes { " to write" } else { "" });
        program.call(what, || open().map(|it| opened = Some(it)))?;
        Ok(opened.expect("the open succeeded"))
    }

    /// Reads a range, and records how many bytes it got.
    pub(super) fn get(&self, by: &Program, way: Get, range: Range<usize>) -> io::Result<Vec<u8>> {
        let began = by.board.tick();
        let got = self.read(way, range.clone());
        let said = match &got {
            Ok(bytes) => format!(
                "{} bytes {:02x?}",
                bytes.len(),
                &bytes[..bytes.len().min(8)]
            ),
            Err(error) => error.to_string(),
        };
        by.note(began, format!("get by {way:?} {range:?} = {said}"));
        got
    }

    fn read(&self, way: Get, range: Range<usize>) -> io::Result<Vec<u8>> {
        let (mut file, mut scratch) = (&self.file, &self.scratch);
        let (at, length) = (range.start, range.len());
        let mut bytes = vec![0; length];
        let count = match way {
            Get::Load => return self.mapping.load(range),
            Get::Pread => self.caller.read_at(file, &mut bytes, at as u64)?,
            Get::Direct => {
                let (skipped, mut room) = (at % PAGE_BYTES, Vec::new());
                let pages = aligned(&mut room, skipped + length);
                let count = self.direct.read_at(pages, (at - skipped) as u64)?;
                bytes.copy_from_slice(&pages[skipped..skipped + length]);
                count.saturating_sub(skipped).min(length)
            }
            Get::Read => {
                file.seek(SeekFrom::Start(at as u64))?;
                file.read(&mut bytes)?
            }
            Get::Splice => in_pieces(length, |done| {
                let from = (file, Some(at + done));
                let count = calls::splice(from, (&self.pipe.1, None), length - done)?;
                (&self.pipe.0).read_exact(&mut bytes[done..done + count])?;
                Ok(count)
            })?,
            Get::Sendfile | Get::CopyFileRange => {
                scratch.rewind()?;
                let count = copy(way == Get::Sendfile, file, at, scratch, length)?;
                scratch.read_exact_at(&mut bytes[..count], 0)?;
                count
            }
        };
        bytes.truncate(count);
        Ok(bytes)
    }

    /// Writes all the bytes. The ways that append ignore `at`.
    pub(super) fn put(&self, by: &Program, way: Put, at: usize, bytes: &[u8]) -> Checked {
        let (range, first) = (at..at + bytes.len(), &bytes[..bytes.len().min(8)]);
        let what = format!("put by {way:?} {range:?} {first:02x?}");
        let mut done = 0;
        while self.may_be_refused.get() && done < bytes.len() {
            let began = by.board.tick();
            match self.write(way, at + done, &bytes[done..]) {
                Ok(count @ 1..) => done += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => self.empty_pipe(),
                failed => return Err(format!("{what} failed: {failed:?}")),
            }
            by.note(began, format!("{what} has written {done}"));
        }
        if done == bytes.len() {
            return Ok(());
        }
        match by.call(what, || self.write(way, at, bytes))? {
            count if count == bytes.len() => Ok(()),
            count => Err(format!("{way:?} wrote {count} of {} bytes", bytes.len())),
        }
    }

    fn empty_pipe(&self) {
        let left = rustix::io::ioctl_fionread(&self.pipe.0).expect("a pipe");
        (&self.pipe.0)
            .read_exact(&mut vec![0; left as usize])
            .expect("the pipe has these bytes");
    }

    fn write(&self, way: Put, at: usize, bytes: &[u8]) -> io::Result<usize> {
        let (mut file, length) = (&self.file, bytes.len());
        match way {
            Put::Store => self.mapping.store(at, bytes).map(|()| length),
            Put::Pwrite => self.caller.write_at(file, bytes, at as u64),
            Put::Append => (&self.appenders[0]).write(bytes),
            Put::AppendReadable => (&self.appenders[1]).write(bytes),
            Put::RwfAppend => {
                let pieces = [IoSlice::new(bytes)];
                Ok(pwritev2(file, &pieces, 0, ReadWriteFlags::APPEND)?)
            }
            Put::Direct => {
                let mut room = Vec::new();
                let pages = aligned(&mut room, length);
                pages.copy_from_slice(bytes);
                self.direct.write_at(pages, at as u64)
            }
            Put::Write => {
                file.seek(SeekFrom::Start(at as u64))?;
                file.write(bytes)
            }
            Put::Splice => {
                (&self.pipe.1).write_all(bytes)?;
                in_pieces(length, |done| {
                    calls::splice((&self.pipe.0, None), (file, Some(at + done)), length - done)
                })
            }
            Put::Sendfile | Put::CopyFileRange => {
                self.scratch.write_all_at(bytes, 0)?;
                file.seek(SeekFrom::Start(at as u64))?;
                copy(way == Put::Sendfile, &self.scratch, 0, file, length)
            }
        }
    }

    pub(super) fn measure(&self, by: &Program, way: Measure) -> Checked<usize> {
        let size = by.call(format_args!("{way:?}"), || match way {
            Measure::SeekEnd => self.caller.seek_end(&self.file),
            Measure::Fstat => Ok(self.file.metadata()?.len()),
            Measure::Stat => self.caller.size_of(&self.path),
        });
        Ok(size? as usize)
    }

    pub(super) fn flush(&self, by: &Program, way: Flush) -> Checked {
        by.call(format_args!("{way:?}"), || match way {
            Flush::Msync => self.mapping.msync(),
            Flush::SyncFileRange => calls::sync_file_range(&self.file),
            Flush::Fdatasync => self.file.sync_data(),
        })
    }
}

/// Returns enough whole pages for `length` bytes.
fn aligned(room: &mut Vec<u8>, length: usize) -> &mut [u8] {
    let length = length.next_multiple_of(PAGE_BYTES);
    *room = vec![0; length + PAGE_BYTES];
    let start = room.as_ptr().align_offset(PAGE_BYTES);
    &mut room[start..start + length]
}

/// Copies from the offset `at` to the position of `to`, with `sendfile` or `copy_file_range`.
fn copy(sends: bool, from: &File, at: usize, to: &File, length: usize) -> io::Result<usize> {
    let mut at = at as u64;
    in_pieces(length, |done| match sends {
        true => Ok(sendfile(to, from, Some(&mut at), length - done)?),
        false => Ok(copy_file_range(
            from,
            Some(&mut at),
            to,
            None,
            length - done,
        )?),
    })
}

/// Repeats a call that may move less than it could, until it has moved `length` bytes or moves none.
fn in_pieces(length: usize, mut call: impl FnMut(usize) -> io::Result<usize>) -> io::Result<usize> {
    let mut done = 0;
    while done < length {
        match call(done)? {
            0 => break,
            count => done += count,
        }
    }
    Ok(done)
}
