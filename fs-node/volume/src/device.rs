//! The image file or block device of a gfs2 volume, read and written in blocks, directly and without cluster locks.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use fs_core::gfs2::disk::{Geometry, SUPERBLOCK_OFFSET, Superblock};
use fs_core::gfs2::journal::Store;
use fs_core::gfs2::space::Index;
use fs_core::gfs2::{Block, Blocks, Corrupt, Error, System};
use glock_core::GlockName;
use rustix::fs::OFlags;

use crate::direct::DirectFile;
use crate::{Usage, Use, VolumeError};

/// The maximum number of blocks in the cache. Directory leaves and an inode's pointer blocks are read repeatedly.
const CACHED_MAX: usize = 4096;

/// The maximum number of blocks in one read. The kernel does not read ahead for direct I/O.
const RUN_MAX: u64 = 256;

/// How a volume is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Nothing is written.
    Read,
    /// Blocks are written.
    Write,
}

/// An existing volume. While it is open for writing, no node on this host has it mounted.
#[derive(Debug)]
pub struct Device {
    path: PathBuf,
    file: DirectFile,
    length: u64,
    superblock: Superblock,
    index: Index,
    cached: RefCell<BTreeMap<u64, Block>>,
    /// The end of the last read, and its length in blocks.
    last_run: Cell<(u64, u64)>,
    _usage: Option<Usage>,
}

impl Device {
    /// Opens the volume, and reads its superblock and resource group index.
    pub fn open(path: &Path, access: Access) -> Result<Self, VolumeError> {
        Self::find(path, access)?.with_index()
    }

    /// Reads the index of resource groups, which [`Self::find`] leaves out.
    pub(crate) fn with_index(mut self) -> Result<Self, VolumeError> {
        self.index = self.read_index()?;
        Ok(self)
    }

    /// Opens a volume without reading its resource group index, which may be incomplete until the journals are
    /// replayed. Without the index, a pointer to any block of the volume is accepted.
    ///
    /// # Errors
    /// [`VolumeError`]. Opening for writing fails as busy if the volume is mounted on this host.
    pub fn find(path: &Path, access: Access) -> Result<Self, VolumeError> {
        let io = |source| VolumeError::Io {
            path: path.into(),
            source,
        };
        let usage = (access == Access::Write).then(|| Usage::begin(path, Use::Write));
        let usage = usage.transpose().map_err(io)?;
        let exclusive = match access {
            Access::Read => OFlags::empty(),
            // `O_EXCL` has no effect on a file. On a block device, the open fails while a kernel has it mounted.
            Access::Write => OFlags::EXCL,
        };
        let file = OpenOptions::new()
            .read(true)
            .write(access == Access::Write)
            .custom_flags(exclusive.bits() as i32)
            .open(path)
            .and_then(DirectFile::new)
            .map_err(io)?;
        let mut bytes = file
            .read(SUPERBLOCK_OFFSET, Superblock::BYTES)
            .map_err(io)?;
        bytes.resize(Superblock::BYTES, 0);
        let superblock = Superblock::decode(&bytes).map_err(|source| VolumeError::Superblock {
            path: path.into(),
            source,
        })?;
        let size = file.size().map_err(io)?;
        Ok(Self {
            path: path.into(),
            file,
            length: size >> superblock.geometry.block_shift(),
            superblock,
            index: Index::default(),
            cached: RefCell::default(),
            last_run: Cell::default(),
            _usage: usage,
        })
    }

    fn read_index(&self) -> Result<Index, VolumeError> {
        let bytes = System::group_index(self, &self.superblock);
        self.decode_index(&bytes.map_err(|source| self.error(source))?)
    }

    /// Decodes the resource group index from the contents of its file.
    pub(crate) fn decode_index(&self, bytes: &[u8]) -> Result<Index, VolumeError> {
        Index::decode(bytes, self.geometry(), self.length).map_err(|source| VolumeError::Index {
            path: self.path.clone(),
            source,
        })
    }

    /// Returns the superblock.
    #[must_use]
    pub const fn superblock(&self) -> &Superblock {
        &self.superblock
    }

    /// Returns the resource group index.
    #[must_use]
    pub const fn index(&self) -> &Index {
        &self.index
    }

    /// Locates the system files.
    ///
    /// # Errors
    /// [`VolumeError::Format`].
    pub fn system(&self) -> Result<System, VolumeError> {
        let found = System::find(self, &self.superblock);
        found.map_err(|source| self.error(source))
    }

    /// Returns the size of the file or device in blocks.
    #[must_use]
    pub const fn length(&self) -> u64 {
        self.length
    }

    /// Wraps `source` in an error that has the volume's path.
    #[must_use]
    pub fn error(&self, source: Error) -> VolumeError {
        VolumeError::Format {
            path: self.path.clone(),
            source,
        }
    }

    fn failed(&self, source: io::Error) -> VolumeError {
        VolumeError::Io {
            path: self.path.clone(),
            source,
        }
    }

    /// Writes a block.
    ///
    /// # Errors
    /// The device's error. A block outside the volume is rejected.
    pub fn write(&self, number: u64, block: Block) -> io::Result<()> {
        if number >= self.length || block.len() != self.geometry().block_bytes() {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let offset = number << self.geometry().block_shift();
        self.file.write(offset, &block)?;
        self.remember(number, block);
        Ok(())
    }

    /// Makes all earlier writes survive a power loss.
    pub fn flush(&self) -> io::Result<()> {
        self.file.file().sync_data()
    }

    /// Reads up to `count` blocks into the cache, and returns the first.
    fn read_run(&self, first: u64, count: u64) -> Option<Block> {
        let (shift, bytes) = (self.geometry().block_shift(), self.geometry().block_bytes());
        let run = self
            .file
            .read(first << shift, count as usize * bytes)
            .ok()?;
        for (number, block) in (first..).zip(run.chunks_exact(bytes)) {
            self.remember(number, block.into());
        }
        self.last_run.set((first + count, count));
        run.get(..bytes).map(Block::from)
    }

    fn remember(&self, number: u64, block: Block) {
        let mut cached = self.cached.borrow_mut();
        if cached.len() >= CACHED_MAX {
            cached.clear();
        }
        cached.insert(number, block);
    }
}

impl Blocks for Device {
    fn geometry(&self) -> Geometry {
        self.superblock.geometry
    }

    fn contains(&self, number: u64) -> bool {
        // Until the index is loaded, accept any block of the volume: the reads are needed to find the index.
        let any = self.index.groups().is_empty();
        (any && number < self.length) || self.index.group_of(number).is_some()
    }

    fn read(&self, number: u64, _under: GlockName) -> Result<Block, Error> {
        if number >= self.length {
            return Err(Corrupt::pointer(number, number).into());
        }
        if let Some(block) = self.cached.borrow().get(&number) {
            return Ok(Block::clone(block));
        }
        // Read ahead if the reads are sequential. Allow a gap, because a pointer block lies between runs of data.
        let (end, count) = self.last_run.get();
        let follows = (end..end + 2).contains(&number);
        let ahead = follows.then(|| self.read_run(number, (count * 4).clamp(1, RUN_MAX)));
        // A bad sector in the read-ahead range must not fail the read of this block.
        let block = ahead.flatten().or_else(|| self.read_run(number, 1));
        block.ok_or(Error::Io { block: number })
    }
}

impl Store for Device {
    type Error = VolumeError;

    fn error(&self, source: Error) -> VolumeError {
        Self::error(self, source)
    }

    fn write(&self, number: u64, block: Block) -> Result<(), VolumeError> {
        Self::write(self, number, block).map_err(|source| self.failed(source))
    }

    fn flush(&self) -> Result<(), VolumeError> {
        Self::flush(self).map_err(|source| self.failed(source))
    }
}
