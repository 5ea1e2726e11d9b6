//! A volume's file or device, read and written in blocks.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use fs_core::gfs2::disk::{Geometry, SUPERBLOCK_OFFSET, Superblock};
use fs_core::gfs2::journal::Store;
use fs_core::gfs2::space::Index;
use fs_core::gfs2::{Block, Blocks, Corrupt, Error, System};
use glock_core::GlockName;
use rustix::fs::{OFlags, SeekFrom};

use crate::{Usage, Use, VolumeError};

/// Blocks that are remembered: a directory's leaves and an inode's pointers are read again and again.
const CACHED_MAX: usize = 4096;

/// What is going to be done with a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Nothing is written.
    Read,
    /// Blocks are written.
    Write,
}

/// A volume that is there. While it is open for writing, no node of this machine has it mounted.
#[derive(Debug)]
pub struct Device {
    path: PathBuf,
    file: File,
    length: u64,
    superblock: Superblock,
    index: Index,
    cached: RefCell<BTreeMap<u64, Block>>,
    _usage: Option<Usage>,
}

impl Device {
    /// Opens it, and reads what is needed to find everything else.
    ///
    /// # Errors
    /// [`VolumeError`].
    pub fn open(path: &Path, access: Access) -> Result<Self, VolumeError> {
        Self::find(path, access)?.with_index()
    }

    /// Reads the index of resource groups, which [`Self::find`] leaves out.
    pub(crate) fn with_index(mut self) -> Result<Self, VolumeError> {
        self.index = self.read_index()?;
        Ok(self)
    }

    /// Opens one whose index of resource groups may not be whole before its journals are replayed: it is not read,
    /// and any block of the volume may be pointed to.
    ///
    /// # Errors
    /// [`VolumeError`]; a volume that is mounted on this machine is busy for whoever wants to write.
    pub fn find(path: &Path, access: Access) -> Result<Self, VolumeError> {
        let io = |source| VolumeError::Io {
            path: path.into(),
            source,
        };
        let usage = (access == Access::Write).then(|| Usage::begin(path, Use::Write));
        let usage = usage.transpose().map_err(io)?;
        let exclusive = match access {
            Access::Read => OFlags::empty(),
            // Of a file it says nothing; a block device is refused then while a kernel has it mounted.
            Access::Write => OFlags::EXCL,
        };
        let file = OpenOptions::new()
            .read(true)
            .write(access == Access::Write)
            .custom_flags(exclusive.bits() as i32)
            .open(path)
            .map_err(io)?;
        let mut bytes = [0; Superblock::BYTES];
        let superblock = match file.read_exact_at(&mut bytes, SUPERBLOCK_OFFSET) {
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(io(error)),
            _ => Superblock::decode(&bytes).map_err(|source| VolumeError::Superblock {
                path: path.into(),
                source,
            })?,
        };
        // The end of a block device is its size, where its metadata say nothing.
        let size = rustix::fs::seek(&file, SeekFrom::End(0));
        let size = size.map_err(|error| io(error.into()))?;
        Ok(Self {
            path: path.into(),
            file,
            length: size >> superblock.geometry.block_shift(),
            superblock,
            index: Index::default(),
            cached: RefCell::default(),
            _usage: usage,
        })
    }

    fn read_index(&self) -> Result<Index, VolumeError> {
        let bytes = System::group_index(self, &self.superblock);
        self.decode_index(&bytes.map_err(|source| self.error(source))?)
    }

    /// The index of resource groups whose file has these bytes.
    pub(crate) fn decode_index(&self, bytes: &[u8]) -> Result<Index, VolumeError> {
        Index::decode(bytes, self.geometry(), self.length).map_err(|source| VolumeError::Index {
            path: self.path.clone(),
            source,
        })
    }

    /// Its superblock.
    #[must_use]
    pub const fn superblock(&self) -> &Superblock {
        &self.superblock
    }

    /// Its resource groups.
    #[must_use]
    pub const fn index(&self) -> &Index {
        &self.index
    }

    /// Where the system's own files are.
    ///
    /// # Errors
    /// [`VolumeError::Format`].
    pub fn system(&self) -> Result<System, VolumeError> {
        let found = System::find(self, &self.superblock);
        found.map_err(|source| self.error(source))
    }

    /// How many blocks the file or device has room for.
    #[must_use]
    pub const fn length(&self) -> u64 {
        self.length
    }

    /// `source`, with the volume's name.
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
    /// The device's; a block outside the volume is refused.
    pub fn write(&self, number: u64, block: Block) -> io::Result<()> {
        if number >= self.length || block.len() != self.geometry().block_bytes() {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let offset = number << self.geometry().block_shift();
        self.file.write_all_at(&block, offset)?;
        self.remember(number, block);
        Ok(())
    }

    /// What was written survives a loss of power after this.
    ///
    /// # Errors
    /// The device's.
    pub fn flush(&self) -> io::Result<()> {
        self.file.sync_data()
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
        // Before the index is read, it is what leads to the index that is looked for.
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
        let mut bytes = vec![0; self.geometry().block_bytes()];
        let offset = number << self.geometry().block_shift();
        let read = self.file.read_exact_at(&mut bytes, offset);
        read.map_err(|_| Error::Io { block: number })?;
        let block = Block::from(bytes);
        self.remember(number, Block::clone(&block));
        Ok(block)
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
