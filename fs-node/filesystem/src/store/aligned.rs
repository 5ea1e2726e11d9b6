//! Page-aligned memory for direct I/O, and the transfers that have to go through it: blocks in unaligned memory, and
//! partial sectors.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::{io, ptr, slice};

use fs_core::gfs2::Block;
use fs_core::limits::PAGE_BYTES;

use super::{DeviceFile, RawBuf, Store};

/// The largest single write of consecutive blocks.
const RUN_BYTES: usize = 1 << 20;

/// Page-aligned plain memory, as user space would have it from `posix_memalign`.
#[derive(Debug)]
pub struct AlignedBuf {
    addr: usize,
    len: usize,
}

impl AlignedBuf {
    /// Allocates a zeroed buffer of `len` bytes, rounded up to whole pages and to at least one page.
    ///
    /// # Panics
    /// If there is no memory.
    #[must_use]
    pub fn new(len: usize) -> Self {
        let len = len.max(1).next_multiple_of(PAGE_BYTES);
        // SAFETY: a new anonymous mapping; nothing else is there.
        let addr = unsafe {
            libc::mmap(
                ptr::null_mut(),
                len,
                libc::PROT_READ | libc::PROT_WRITE,
                libc::MAP_PRIVATE | libc::MAP_ANONYMOUS,
                -1,
                0,
            )
        };
        assert_ne!(
            addr,
            libc::MAP_FAILED,
            "no memory for a buffer of {len} bytes"
        );
        Self {
            addr: addr as usize,
            len,
        }
    }

    /// Returns the start address.
    #[must_use]
    pub const fn addr(&self) -> usize {
        self.addr
    }
}

impl Deref for AlignedBuf {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: the mapping is ours, initialized (zeros), and borrowed through `self`.
        unsafe { slice::from_raw_parts(self.addr as *const u8, self.len) }
    }
}

impl DerefMut for AlignedBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as above, and borrowed exclusively.
        unsafe { slice::from_raw_parts_mut(self.addr as *mut u8, self.len) }
    }
}

impl Drop for AlignedBuf {
    fn drop(&mut self) {
        // SAFETY: the mapping is ours, and no borrow of it outlives `self`.
        unsafe { libc::munmap(self.addr as *mut _, self.len) };
    }
}

/// Reads one block.
///
/// # Errors
/// If the device fails or ends before the block does.
pub(crate) fn read_block(store: &dyn Store, offset: u64, bytes: usize) -> io::Result<Block> {
    let buf = AlignedBuf::new(bytes);
    let raw = RawBuf {
        addr: buf.addr(),
        len: bytes,
    };
    match store.read(offset, &[raw])? {
        done if done == bytes => Ok(Block::from(&buf[..bytes])),
        _ => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

/// Writes blocks, which must be sorted by number.
pub(crate) fn write_blocks<'a>(
    store: &dyn Store,
    block_bytes: usize,
    blocks: impl IntoIterator<Item = (u64, &'a Block)>,
) -> io::Result<()> {
    let mut blocks = blocks.into_iter().peekable();
    let mut run: Option<AlignedBuf> = None;
    while let Some((first, block)) = blocks.next() {
        let buf = run.get_or_insert_with(|| AlignedBuf::new(RUN_BYTES));
        buf[..block_bytes].copy_from_slice(block);
        let mut count = 1;
        let fits = |count: usize| (count + 1) * block_bytes <= RUN_BYTES;
        while let Some((_, block)) =
            blocks.next_if(|&(number, _)| number == first + count as u64 && fits(count))
        {
            buf[count * block_bytes..][..block_bytes].copy_from_slice(block);
            count += 1;
        }
        let raw = RawBuf {
            addr: buf.addr(),
            len: count * block_bytes,
        };
        if store.write(first * block_bytes as u64, &[raw])? != raw.len {
            return Err(io::ErrorKind::WriteZero.into());
        }
    }
    Ok(())
}

/// The smallest block of a volume.
const SECTOR_BYTES_MIN: usize = 512;

/// A read-only view of a device that allows reads of partial sectors. `--read-only` needs it for a volume whose blocks
/// are smaller than the device's sectors.
#[derive(Debug)]
pub(crate) struct Sectors(pub(crate) Arc<dyn Store>);

impl Store for Sectors {
    fn size(&self) -> u64 {
        self.0.size()
    }

    fn read(&self, offset: u64, bufs: &[RawBuf]) -> io::Result<usize> {
        let sector = self.0.alignment();
        let skip = (offset % sector as u64) as usize;
        let is_whole = |buf: &RawBuf| (buf.addr | buf.len).is_multiple_of(sector);
        if skip == 0 && bufs.iter().all(is_whole) {
            return self.0.read(offset, bufs);
        }
        let wanted: usize = bufs.iter().map(|buf| buf.len).sum();
        let len = (skip + wanted).next_multiple_of(sector);
        let sectors = AlignedBuf::new(len);
        let addr = sectors.addr();
        let read = self.0.read(offset - skip as u64, &[RawBuf { addr, len }])?;
        let (addr, len) = (addr + skip, read.saturating_sub(skip).min(wanted));
        // The bytes go through a file, so that the kernel checks the reader's addresses as it does for the device.
        let copy = DeviceFile::in_memory()?;
        copy.write(0, &[RawBuf { addr, len }])?;
        copy.read(0, bufs)
    }

    fn write(&self, _offset: u64, _bufs: &[RawBuf]) -> io::Result<usize> {
        Err(io::Error::from_raw_os_error(libc::EROFS))
    }

    fn flush(&self) -> io::Result<()> {
        Ok(())
    }

    fn alignment(&self) -> usize {
        SECTOR_BYTES_MIN
    }

    fn is_read_only(&self) -> bool {
        true
    }
}
