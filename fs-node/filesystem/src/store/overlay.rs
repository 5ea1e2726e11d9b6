//! A read-only view of a device, with some blocks replaced by copies in memory. A rescue of a damaged volume uses it to
//! replay journals, or to supply a lost superblock, without writing to the device.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use super::{DeviceFile, RawBuf, Store};

/// The limit on the total size of the copies. It equals the size of the largest journal.
const BYTES_MAX: u64 = 1 << 30;

#[derive(Debug)]
pub(crate) struct Overlay {
    device: Arc<dyn Store>,
    block_bytes: u64,
    /// The copies are kept in a file, so that the kernel checks a reader's addresses as it does for the device.
    copies: DeviceFile,
    /// The offset in `copies`, by block number.
    places: BTreeMap<u64, u64>,
}

impl Overlay {
    pub(crate) fn new(device: Arc<dyn Store>, block_bytes: usize) -> io::Result<Self> {
        Ok(Self {
            device,
            block_bytes: block_bytes as u64,
            copies: DeviceFile::in_memory()?,
            places: BTreeMap::new(),
        })
    }

    pub(crate) fn replace(&mut self, number: u64, block: &[u8]) -> io::Result<()> {
        let end = self.places.len() as u64 * self.block_bytes;
        let place = self.places.get(&number).copied().unwrap_or(end);
        if place >= BYTES_MAX {
            let why = "the journals hold more than 1 GiB; copy the volume, and run fs-node replay on the copy";
            return Err(io::Error::new(io::ErrorKind::OutOfMemory, why));
        }
        let (addr, len) = (block.as_ptr() as usize, block.len());
        if self.copies.write(place, &[RawBuf { addr, len }])? < len {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        self.places.insert(number, place);
        Ok(())
    }

    /// Reads from one copy, or from the device up to the next copy.
    fn read_piece(&self, offset: u64, RawBuf { addr, len }: RawBuf) -> io::Result<usize> {
        let (number, within) = (offset / self.block_bytes, offset % self.block_bytes);
        let at_most = |bytes: u64| {
            let len = len.min(bytes as usize);
            [RawBuf { addr, len }]
        };
        match self.places.range(number..).next() {
            Some((&next, place)) if next == number => self
                .copies
                .read(place + within, &at_most(self.block_bytes - within)),
            Some((next, _)) => self
                .device
                .read(offset, &at_most(next * self.block_bytes - offset)),
            None => self.device.read(offset, &[RawBuf { addr, len }]),
        }
    }
}

impl Store for Overlay {
    fn size(&self) -> u64 {
        self.device.size()
    }

    fn read(&self, offset: u64, bufs: &[RawBuf]) -> io::Result<usize> {
        let mut done = 0;
        for mut rest in bufs.iter().copied() {
            while rest.len > 0 {
                let bytes = match self.read_piece(offset + done as u64, rest) {
                    Err(error) if done == 0 => return Err(error),
                    Ok(0) | Err(_) => return Ok(done),
                    Ok(bytes) => bytes,
                };
                done += bytes;
                rest.addr += bytes;
                rest.len -= bytes;
            }
        }
        Ok(done)
    }

    fn write(&self, _offset: u64, _bufs: &[RawBuf]) -> io::Result<usize> {
        Err(io::Error::from_raw_os_error(libc::EROFS))
    }

    fn flush(&self) -> io::Result<()> {
        Ok(())
    }

    fn alignment(&self) -> usize {
        self.device.alignment()
    }

    fn is_read_only(&self) -> bool {
        true
    }
}
