//! A file or block device that all nodes share, accessed with `O_DIRECT`.
//!
//! A file's space should be allocated and written when the volume is created. I/O then never takes the host file's
//! inode lock exclusively, which would let a node that waits for a page stall another node's write.

use std::fs::{File, OpenOptions};
use std::io::{self, Seek};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::Path;

use fs_core::limits::PAGE_BYTES;
use rustix::fs::{
    AtFlags, FallocateFlags, MemfdFlags, Mode, OFlags, StatxFlags, fallocate, memfd_create, statx,
};

use super::local::is_local_image;
use super::temporary::{is_full, is_path_error};
use super::unconfirmed::may_arrive;
use super::{RawBuf, Store, VolumeError, part_of};

/// The kernel's limit on buffers in one call (`IOV_MAX`).
const PIECES_PER_CALL_MAX: usize = 1024;

/// The smallest block of a device or a volume.
const SECTOR_BYTES: usize = 512;

/// From `linux/fs.h`.
const BLKDISCARD: u32 = 0x1277;
const BLKZEROOUT: u32 = 0x127f;

/// An open file or block device.
#[derive(Debug)]
pub struct DeviceFile {
    file: File,
    /// The size when it was opened.
    size: u64,
    alignment: usize,
    bar: Option<Bar>,
}

/// A separate descriptor for writes. A node whose lease runs out *bars* the device: it replaces `writer` with
/// `dead_end`, so that no further write can start.
#[derive(Debug)]
struct Bar {
    writer: OwnedFd,
    /// Opened with `O_PATH`, so that every write fails with EBADF.
    dead_end: OwnedFd,
}

impl DeviceFile {
    /// Prepares [`Self::set_barred`].
    pub(crate) fn with_bar(self) -> io::Result<Self> {
        let bar = Some(Bar {
            writer: self.file.as_fd().try_clone_to_owned()?,
            dead_end: rustix::fs::open("/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?,
        });
        Ok(Self { bar, ..self })
    }

    /// Makes all changes of the device fail that have not yet entered the kernel, or allows them again. Returns whether
    /// it succeeded.
    pub(super) fn set_barred(&self, is_barred: bool) -> bool {
        self.bar.as_ref().is_some_and(|bar| {
            let source = match is_barred {
                true => bar.dead_end.as_raw_fd(),
                false => self.file.as_raw_fd(),
            };
            // SAFETY: this owns both descriptors, and the kernel replaces the second in one step.
            unsafe { libc::dup3(source, bar.writer.as_raw_fd(), libc::O_CLOEXEC) >= 0 }
        })
    }

    pub(super) fn is_local_image(&self) -> bool {
        is_local_image(&self.file)
    }

    pub(super) fn is_block_device(&self) -> bool {
        let meta = self.file.metadata();
        meta.is_ok_and(|meta| meta.file_type().is_block_device())
    }

    pub(super) fn descriptor(&self, writes: bool) -> BorrowedFd<'_> {
        if writes {
            self.writer()
        } else {
            self.file.as_fd()
        }
    }

    fn writer(&self) -> BorrowedFd<'_> {
        let bar = self.bar.as_ref();
        bar.map_or_else(|| self.file.as_fd(), |bar| bar.writer.as_fd())
    }

    /// Opens the file or device for direct reads and writes.
    ///
    /// # Errors
    /// [`VolumeError::Open`], [`VolumeError::NoDirectIo`].
    pub fn open(path: &Path) -> Result<Self, VolumeError> {
        Self::open_with(path, true, libc::O_DIRECT)
    }

    /// Opens the device for a node without cluster locks. `O_EXCL` keeps the kernel's own gfs2 off a block device.
    pub(crate) fn open_alone(path: &Path) -> Result<Self, VolumeError> {
        Self::open_with(path, true, libc::O_DIRECT | libc::O_EXCL)
    }

    /// Opens the device read-only. Uses the kernel's cache only for an image on a filesystem without direct I/O.
    pub(crate) fn open_read_only(path: &Path) -> Result<Self, VolumeError> {
        // Without `O_NONBLOCK`, opening a named pipe would wait for a writer.
        let open = |flags| Self::open_with(path, false, flags | libc::O_EXCL | libc::O_NONBLOCK);
        match open(libc::O_DIRECT) {
            Err(VolumeError::NoDirectIo { .. }) => Ok(Self {
                alignment: SECTOR_BYTES,
                ..open(0)?
            }),
            direct => direct,
        }
    }

    /// Opens the device read-only, even if it is mounted.
    pub(crate) fn open_to_inspect(path: &Path) -> Result<Self, VolumeError> {
        Self::open_with(path, false, libc::O_DIRECT | libc::O_NONBLOCK)
    }

    /// Creates an empty in-memory file, which grows as it is written.
    pub(super) fn in_memory() -> io::Result<Self> {
        let file = memfd_create(c"glockwork-overlay", MemfdFlags::CLOEXEC)?.into();
        Ok(Self {
            file,
            size: 0,
            alignment: 1,
            bar: None,
        })
    }

    fn open_with(path: &Path, writes: bool, flags: i32) -> Result<Self, VolumeError> {
        let file = OpenOptions::new()
            .read(true)
            .write(writes)
            .custom_flags(flags)
            .open(path)
            .map_err(|source| match source.raw_os_error() {
                Some(libc::EINVAL) => VolumeError::NoDirectIo { path: path.into() },
                Some(libc::EBUSY) => VolumeError::Open {
                    path: path.into(),
                    source: io::Error::new(
                        source.kind(),
                        "the kernel or a program uses it; unmount it first",
                    ),
                },
                _ => VolumeError::Open {
                    path: path.into(),
                    source,
                },
            })?;
        let alignment = alignment(&file);
        // Seek to the end for the size, because a block device's metadata do not report it.
        let size = (&file).seek(io::SeekFrom::End(0));
        let size = size.map_err(|source| VolumeError::Io {
            path: path.into(),
            source,
        })?;
        Ok(Self {
            file,
            size,
            alignment,
            bar: None,
        })
    }

    /// Changes a range of a file by `fallocate` with this mode, or of a block device by this ioctl.
    fn change_range(
        &self,
        offset: u64,
        len: u64,
        (mode, ioctl): (FallocateFlags, u32),
    ) -> io::Result<()> {
        if !self.file.metadata()?.file_type().is_block_device() {
            let mode = mode | FallocateFlags::KEEP_SIZE;
            return Ok(fallocate(self.writer(), mode, offset, len)?);
        }
        let range = [offset, len];
        // SAFETY: the kernel only reads the two numbers.
        match unsafe { libc::ioctl(self.writer().as_raw_fd(), ioctl as _, range.as_ptr()) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }

    fn transfer(&self, offset: u64, bufs: &[RawBuf], call: Call) -> io::Result<usize> {
        let mut done = 0;
        let wanted: usize = bufs.iter().map(|buf| buf.len).sum();
        // A short count must not hide a failed write that may still reach the disk, or that has to be retried.
        let must_report = |error: &io::Error| {
            matches!(call, Call::Write) && (may_arrive(error) || is_full(error))
        };
        while done < wanted {
            let rest = part_of(bufs, done..wanted);
            match self.once(offset + done as u64, &rest, call) {
                Ok(0) => break,
                Ok(bytes) => done += bytes,
                // The kernel rejects the whole list if one address in it is bad. Go buffer by buffer, so that the data
                // before that address is transferred.
                Err(error) if error.raw_os_error() == Some(libc::EFAULT) && rest.len() > 1 => {
                    match self.once(offset + done as u64, &rest[..1], call) {
                        Ok(bytes) if bytes > 0 => done += bytes,
                        Err(error) if must_report(&error) => return Err(error),
                        _ if done > 0 => break,
                        Ok(_) => break,
                        Err(error) => return Err(error),
                    }
                }
                Err(error) if done > 0 && !must_report(&error) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    fn once(&self, offset: u64, bufs: &[RawBuf], call: Call) -> io::Result<usize> {
        let pieces: Vec<libc::iovec> = bufs
            .iter()
            .take(PIECES_PER_CALL_MAX)
            .map(|buf| libc::iovec {
                iov_base: buf.addr as *mut _,
                iov_len: buf.len,
            })
            .collect();
        let (reader, writer) = (self.file.as_raw_fd(), self.writer().as_raw_fd());
        let count = pieces.len() as libc::c_int;
        let offset = offset as libc::off_t;
        loop {
            // SAFETY: the list is valid for the call, and the kernel checks the addresses in it. The memory either
            // belongs to the caller that passed it to the node (as with readv(2)), or is the node's own view of pinned
            // pages.
            let result = unsafe {
                match call {
                    Call::Read => libc::preadv(reader, pieces.as_ptr(), count, offset),
                    Call::Write => libc::pwritev(writer, pieces.as_ptr(), count, offset),
                }
            };
            if let Ok(bytes) = usize::try_from(result) {
                return Ok(bytes);
            }
            let error = io::Error::last_os_error();
            if error.kind() != io::ErrorKind::Interrupted {
                return Err(error);
            }
        }
    }
}

impl Store for DeviceFile {
    fn size(&self) -> u64 {
        // The device may have grown. No transfer uses the file's position.
        let size = (&self.file).seek(io::SeekFrom::End(0));
        size.unwrap_or(self.size)
    }

    fn read(&self, offset: u64, bufs: &[RawBuf]) -> io::Result<usize> {
        self.transfer(offset, bufs, Call::Read)
    }

    fn write(&self, offset: u64, bufs: &[RawBuf]) -> io::Result<usize> {
        self.transfer(offset, bufs, Call::Write)
    }

    fn flush(&self) -> io::Result<()> {
        self.file.sync_data().map_err(|error| {
            // A filesystem reports a failed write-back only once, so a second flush would succeed although the data is
            // lost. A device that is full may be backed by an image file in such a filesystem.
            match is_full(&error) || is_path_error(&error) && !self.is_block_device() {
                true => io::Error::other(error),
                false => error,
            }
        })
    }

    fn alignment(&self) -> usize {
        self.alignment
    }

    fn discard(&self, offset: u64, len: u64) -> io::Result<()> {
        self.change_range(offset, len, (FallocateFlags::PUNCH_HOLE, BLKDISCARD))
    }

    fn zero(&self, offset: u64, len: u64) -> io::Result<()> {
        let zeroed = self.change_range(offset, len, (FallocateFlags::ZERO_RANGE, BLKZEROOUT));
        zeroed.map_err(|error| match error.raw_os_error() {
            // Linux 6.1 gives EBUSY, and sends nothing, if another program has these bytes locked in the page cache.
            Some(libc::EINVAL | libc::EBUSY) => io::Error::from_raw_os_error(libc::EOPNOTSUPP),
            _ => error,
        })
    }
}

#[derive(Clone, Copy)]
enum Call {
    Read,
    Write,
}

/// Returns the alignment that direct I/O on this file requires. If the kernel does not report it, returns the page
/// size, which always works.
fn alignment(file: &File) -> usize {
    let Ok(answer) = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN) else {
        return PAGE_BYTES;
    };
    let (memory, offset) = (answer.stx_dio_mem_align, answer.stx_dio_offset_align);
    if answer.stx_mask & StatxFlags::DIOALIGN.bits() == 0 || offset == 0 {
        return PAGE_BYTES;
    }
    (memory.max(offset) as usize).clamp(SECTOR_BYTES, PAGE_BYTES)
}
