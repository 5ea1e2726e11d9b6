//! Reads any range of a device whose direct I/O takes only whole sectors.

use std::io;
use std::sync::Arc;

use super::{DeviceFile, RawBuf, Store};
use crate::filesystem::cache::AlignedBuf;

/// The smallest block of a volume.
const SECTOR_BYTES_MIN: usize = 512;

/// A device that is only read. A rescue uses it for a volume whose blocks are smaller than the device's sectors.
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
