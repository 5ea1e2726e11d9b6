//! Reads and writes a file's first page directly on the device, for callers that exclude other nodes by their own
//! locks.

use std::io;
use std::sync::Arc;

use dlm_locks::{Owner, State};
use fs_core::gfs2::Error;
use fs_core::limits::PAGE_BYTES;

use crate::cache::AlignedBuf;
use crate::error::IoError;
use crate::store::RawBuf;
use crate::vfs::Filesystem;

/// The first page of a file, accessed without the page cache or a glock.
pub struct RawPage {
    filesystem: Arc<Filesystem>,
    /// The byte offset on the device.
    at: u64,
    buf: AlignedBuf,
}

impl RawPage {
    pub(super) fn new(filesystem: &Arc<Filesystem>, inode: u64) -> Result<Self, IoError> {
        // Lock only for the lookup: the file's blocks do not move unless it is truncated.
        let _holder = filesystem.hold(Owner(0), inode, State::Sh)?;
        let dinode = filesystem.regular(inode)?;
        let at = if dinode.is_stuffed() {
            None
        } else {
            let whole = filesystem.volume.segments(&dinode, 0..PAGE_BYTES as u64);
            let whole = whole.map_err(|error| filesystem.log_damage(error))?;
            match whole.as_slice() {
                [segment] => segment.at,
                _ => None,
            }
        };
        Ok(Self {
            filesystem: Arc::clone(filesystem),
            at: at.ok_or(IoError::Filesystem(Error::Invalid))?,
            buf: AlignedBuf::new(PAGE_BYTES),
        })
    }

    /// Reads the page from the device.
    pub fn read(&mut self) -> io::Result<()> {
        let bufs = [self.raw_buf()];
        whole(self.filesystem.volume.store().read(self.at, &bufs)?)
    }

    /// Writes the page to the device.
    pub fn write(&mut self) -> io::Result<()> {
        let bufs = [self.raw_buf()];
        whole(self.filesystem.volume.store().write(self.at, &bufs)?)
    }

    /// Returns a word of the page, as last read or set.
    ///
    /// # Panics
    /// If `at` is 512 or more.
    #[must_use]
    pub fn word(&self, at: usize) -> u64 {
        let bytes = self.buf[at * 8..][..8].try_into();
        u64::from_le_bytes(bytes.expect("eight bytes"))
    }

    /// Sets a word of the page in memory.
    ///
    /// # Panics
    /// If `at` is 512 or more.
    pub fn set_word(&mut self, at: usize, word: u64) {
        self.buf[at * 8..][..8].copy_from_slice(&word.to_le_bytes());
    }

    fn raw_buf(&self) -> RawBuf {
        RawBuf {
            addr: self.buf.addr(),
            len: PAGE_BYTES,
        }
    }
}

fn whole(bytes: usize) -> io::Result<()> {
    if bytes == PAGE_BYTES {
        Ok(())
    } else {
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}
