//! Makes one read or write in each way that Linux has.

use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut, Read, Seek, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::{mem, ptr};

use io_uring::types::Fd;
use io_uring::{IoUring, opcode, squeue};
use rustix::fs::{copy_file_range, sendfile};
use rustix::io::{ReadWriteFlags, preadv2, pwritev2};

use crate::caller::Caller;
use crate::checker::calls::{Mapping, checked, splice};
use crate::deep::{Context, completed};

#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub(super) enum Way {
    Mapping,
    Splice,
    Sendfile,
    CopyFileRange,
    AtPosition,
    Vector,
    RwfAppend,
    Compat,
    AtOffset,
    Aio,
    Ring,
    RingVector,
    RingFixed,
    RingWorker,
    RingAtPosition,
}

impl Way {
    pub(super) fn available() -> impl Iterator<Item = Self> {
        let all = [
            Self::Mapping,
            Self::Splice,
            Self::Sendfile,
            Self::CopyFileRange,
            Self::AtPosition,
            Self::Vector,
            Self::RwfAppend,
            Self::Compat,
            Self::AtOffset,
            Self::Aio,
            Self::Ring,
            Self::RingVector,
            Self::RingFixed,
            Self::RingWorker,
            Self::RingAtPosition,
        ];
        (all.into_iter()).filter(|it| Caller::available().contains(&it.caller()))
    }

    pub(super) const fn reads_any_length(self) -> bool {
        matches!(
            self,
            Self::AtOffset | Self::Aio | Self::Ring | Self::RingVector
        )
    }

    fn caller(self) -> Caller {
        match self {
            Self::Compat => Caller::Compat,
            _ if self >= Self::Ring => Caller::Ring,
            _ => Caller::Native,
        }
    }
}

pub(super) struct Tools {
    /// The other end of a copy. `copy_file_range` needs it on the same mount.
    scratch: File,
    ring: Option<IoUring>,
    aio: Context,
}

impl Tools {
    pub(super) fn new(dir: &Path) -> Self {
        Self {
            scratch: tempfile::tempfile_in(dir).unwrap(),
            ring: IoUring::new(1).ok(),
            aio: Context::new(),
        }
    }

    /// Reads or writes `bytes` at the offset `at`, which is also the file's position.
    pub(super) fn call(
        &mut self,
        way: Way,
        writes: bool,
        mut file: &File,
        at: u64,
        bytes: &mut [u8],
    ) -> io::Result<usize> {
        let (head, rest) = bytes.split_at_mut(5);
        let mut flags = ReadWriteFlags::empty();
        flags.set(ReadWriteFlags::APPEND, way == Way::RwfAppend);
        match way {
            Way::Vector | Way::RwfAppend => Ok(match writes {
                true => pwritev2(file, &[&*head, &*rest].map(IoSlice::new), at, flags)?,
                false => preadv2(file, &mut [head, rest].map(IoSliceMut::new), at, flags)?,
            }),
            Way::AtPosition if writes => file.write(bytes),
            Way::AtPosition => file.read(bytes),
            Way::AtOffset | Way::Compat | Way::Ring if writes => {
                way.caller().write_at(file, bytes, at)
            }
            Way::AtOffset | Way::Compat | Way::Ring => way.caller().read_at(file, bytes, at),
            Way::Mapping => by_mapping(writes, file, at as usize, bytes),
            Way::Splice => by_pipe(writes, file, bytes),
            Way::Sendfile | Way::CopyFileRange => self.by_copy(way, writes, file, bytes),
            Way::Aio => self.by_aio(writes, file, at, bytes),
            Way::RingAtPosition => self.by_ring(way, writes, file, u64::MAX, bytes),
            Way::RingVector | Way::RingFixed | Way::RingWorker => {
                self.by_ring(way, writes, file, at, bytes)
            }
        }
    }

    fn by_copy(&self, way: Way, writes: bool, file: &File, bytes: &mut [u8]) -> io::Result<usize> {
        let mut scratch = &self.scratch;
        scratch.write_all_at(bytes, 0)?;
        scratch.rewind()?;
        let (from, to) = if writes {
            (scratch, file)
        } else {
            (file, scratch)
        };
        let count = match way {
            Way::Sendfile => sendfile(to, from, None, bytes.len())?,
            _ => copy_file_range(from, None, to, None, bytes.len())?,
        };
        scratch.read_exact_at(bytes, 0).map(|()| count)
    }

    fn by_aio(&self, writes: bool, file: &File, at: u64, bytes: &mut [u8]) -> io::Result<usize> {
        let (aio, mut event, forever) = (self.aio.0, [0_i64; 4], ptr::null::<libc::timespec>());
        // SAFETY: zeros are a valid request, and its memory lives until the completion, which is awaited here.
        unsafe {
            let mut request: libc::iocb = mem::zeroed();
            (request.aio_lio_opcode, request.aio_fildes) = (writes.into(), file.as_raw_fd() as u32);
            (request.aio_buf, request.aio_nbytes) = (bytes.as_mut_ptr() as u64, bytes.len() as u64);
            request.aio_offset = at.cast_signed();
            let (list, to) = ([&raw mut request], event.as_mut_ptr());
            checked(libc::syscall(libc::SYS_io_submit, aio, 1_i64, list.as_ptr()) as isize)?;
            while libc::syscall(libc::SYS_io_getevents, aio, 1_i64, 1_i64, to, forever) != 1 {}
        }
        completed(event[2] as i32)
    }

    fn by_ring(
        &mut self,
        way: Way,
        writes: bool,
        file: &File,
        at: u64,
        bytes: &mut [u8],
    ) -> io::Result<usize> {
        let ring = self.ring.as_mut().expect("a ring");
        let (fd, start, len) = (Fd(file.as_raw_fd()), bytes.as_mut_ptr(), bytes.len() as u32);
        let piece = |from: usize, iov_len: usize| libc::iovec {
            iov_base: start.wrapping_add(from).cast(),
            iov_len,
        };
        let pieces = [piece(0, 5), piece(5, bytes.len() - 5)];
        let mut entry = match (way, writes) {
            (Way::RingVector, true) => opcode::Writev::new(fd, pieces.as_ptr(), 2)
                .offset(at)
                .build(),
            (Way::RingVector, false) => opcode::Readv::new(fd, pieces.as_ptr(), 2)
                .offset(at)
                .build(),
            (Way::RingFixed, true) => opcode::WriteFixed::new(fd, start, len, 0)
                .offset(at)
                .build(),
            (Way::RingFixed, false) => opcode::ReadFixed::new(fd, start, len, 0).offset(at).build(),
            (_, true) => opcode::Write::new(fd, start, len).offset(at).build(),
            (_, false) => opcode::Read::new(fd, start, len).offset(at).build(),
        };
        if way == Way::RingWorker {
            entry = entry.flags(squeue::Flags::ASYNC);
        }
        // SAFETY: the memory lives until the completion, which is awaited here, and no later entry uses its registration.
        unsafe {
            if way == Way::RingFixed {
                let _ = ring.submitter().unregister_buffers();
                ring.submitter()
                    .register_buffers(&[piece(0, bytes.len())])
                    .unwrap();
            }
            ring.submission().push(&entry).expect("the queue has room");
        }
        loop {
            let _ = ring.submit_and_wait(1);
            if let Some(done) = ring.completion().next() {
                return completed(done.result());
            }
        }
    }
}

/// Stops at the file's end, because local filesystems differ in what they do behind it.
fn by_mapping(writes: bool, file: &File, at: usize, bytes: &mut [u8]) -> io::Result<usize> {
    let mapping = Mapping::new(file.try_clone()?, at + bytes.len(), writes)?;
    let len = bytes
        .len()
        .min((file.metadata()?.len() as usize).saturating_sub(at));
    match writes {
        true => mapping.store(at, &bytes[..len])?,
        false => bytes[..len].copy_from_slice(&mapping.load(at..at + len)?),
    }
    Ok(len)
}

fn by_pipe(writes: bool, file: &File, bytes: &mut [u8]) -> io::Result<usize> {
    let (mut reader, mut writer) = io::pipe()?;
    if writes {
        writer.write_all(bytes)?;
        return splice((reader, None), (file, None), bytes.len());
    }
    let count = splice((file, None), (writer, None), bytes.len())?;
    reader.read_exact(&mut bytes[..count]).map(|()| count)
}
