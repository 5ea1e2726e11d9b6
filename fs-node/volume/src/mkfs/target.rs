//! Opens, checks and writes the file or block device that `fs-node mkfs` formats as a gfs2 volume.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use fs_core::gfs2::disk::{Geometry, SUPERBLOCK_OFFSET};
use fs_core::gfs2::format::{Layout, Stripe};
use rustix::fs::{Advice, FallocateFlags, OFlags, fadvise};

use super::content::{Content, PROBE_BYTES, UNFINISHED};
use super::topology::Topology;
use super::{MkfsError, Size, blkid};
use crate::direct::DirectFile;
use crate::usage::busy;
use crate::{Usage, Use};

/// The maximum size of one write.
const WRITE_BYTES_MAX: usize = 1 << 20;

/// The file or device that becomes a volume.
pub(super) struct Target {
    path: PathBuf,
    /// `None` if the file does not exist yet.
    file: Option<DirectFile>,
    /// Whether a node on this host has mounted the device, so that mkfs can only read it.
    is_mounted: bool,
    /// The size in bytes.
    length: u64,
    /// The topology that a block device reports.
    topology: Option<Topology>,
    geometry: Geometry,
}

impl Target {
    /// Opens the target if it exists. Creates and changes nothing.
    pub(super) fn find(path: &Path, geometry: Geometry) -> Result<Self, MkfsError> {
        let mut target = Self {
            path: path.into(),
            file: None,
            is_mounted: false,
            length: 0,
            topology: None,
            geometry,
        };
        let metadata = match std::fs::metadata(path) {
            Err(source) if source.kind() == io::ErrorKind::NotFound => return Ok(target),
            found => found.map_err(|source| target.error(source))?,
        };
        let mut options = OpenOptions::new();
        options.read(true).write(true);
        if metadata.file_type().is_block_device() {
            // `O_EXCL` makes the open fail while the device is mounted.
            options.custom_flags(OFlags::EXCL.bits() as i32);
            target.topology = Topology::find(metadata.rdev());
        } else if !metadata.is_file() {
            return Err(MkfsError::Kind { path: path.into() });
        }
        let file = match options.open(path) {
            // `--if-missing` must be able to read the superblock of a mounted volume.
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                target.is_mounted = matches!(Usage::find(path), Ok(Some(Use::Mount)));
                match target.is_mounted {
                    true => File::open(path),
                    false => Err(busy()),
                }
            }
            opened => opened,
        };
        let file = file.and_then(DirectFile::new);
        let file = file.map_err(|source| target.error(source))?;
        target.length = file.size().map_err(|source| target.error(source))?;
        target.file = Some(file);
        Ok(target)
    }

    /// Returns the volume's size in blocks: `size` if it fits, or by default the whole target. An empty or missing file
    /// is extended to `size` when the volume is written.
    pub(super) fn blocks(&self, size: Option<Size>) -> Result<u64, MkfsError> {
        self.check_sector()?;
        let path = || self.path.clone();
        let blocks = self.length >> self.geometry.block_shift();
        match size.map(|size| size.blocks(self.geometry)) {
            None if self.length == 0 => Err(MkfsError::NoSize { path: path() }),
            None => Ok(blocks),
            Some(wanted) if self.length == 0 || wanted <= blocks => Ok(wanted),
            Some(_) => Err(MkfsError::Small {
                path: path(),
                bytes: self.length,
            }),
        }
    }

    fn check_sector(&self) -> Result<(), MkfsError> {
        match self.topology {
            Some(Topology { logical, .. }) if logical > self.geometry.block_bytes() as u64 => {
                Err(MkfsError::Sector {
                    path: self.path.clone(),
                    sector: logical,
                })
            }
            _ => Ok(()),
        }
    }

    fn error(&self, source: io::Error) -> MkfsError {
        MkfsError::Io {
            path: self.path.clone(),
            source,
        }
    }

    /// Returns the stripe that resource groups are aligned to, if the device is striped.
    pub(super) fn stripe(&self) -> Option<Stripe> {
        self.topology?.stripe(self.geometry)
    }

    /// Detects the target's current content.
    pub(super) fn content(&self) -> Result<Content, MkfsError> {
        let Some(file) = &self.file else {
            return Ok(Content::Nothing);
        };
        let bytes = file.read(0, PROBE_BYTES);
        let bytes = bytes.map_err(|source| self.error(source))?;
        Ok(Content::of_bytes(&bytes))
    }

    /// Describes the data that a new volume would destroy. `start` is the result of [`Self::content`].
    pub(super) fn occupant(&self, start: &Content) -> Result<Option<String>, MkfsError> {
        if start.superblock().is_some() {
            return Ok(Some("a gfs2 filesystem".into()));
        }
        let (Some(file), 1..) = (&self.file, self.length) else {
            return Ok(None);
        };
        // blkid reads through the page cache, which does not reflect the writes of other hosts.
        let _ = fadvise(file.file(), 0, None, Advice::DontNeed);
        let found = blkid::content(&self.path).map_err(|source| self.error(source))?;
        let unknown = (*start == Content::Other).then(|| "something unknown".into());
        Ok(found.or(unknown))
    }

    /// Returns warnings about the device for the user.
    pub(super) fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if let Some(topology) = self.topology {
            if !topology.is_aligned {
                notes.push(
                    "the device is not aligned to its underlying storage, and will be slow".into(),
                );
            } else if topology.physical > self.geometry.block_bytes() as u64 {
                notes.push(format!(
                    "the device writes {} bytes at once, and blocks are smaller: it will be slow",
                    topology.physical
                ));
            }
        }
        notes
    }

    /// Writes the volume. First replaces the old superblock with a marker, and writes the new superblock last, so that
    /// a reader never finds a half-written volume.
    pub(super) fn write(&mut self, layout: &Layout, discard: bool) -> Result<(), MkfsError> {
        let written = self.try_write(layout, discard);
        written.map_err(|source| self.error(source))
    }

    fn try_write(&mut self, layout: &Layout, discard: bool) -> io::Result<()> {
        let is_new = self.file.is_none();
        let file = match self.file.take() {
            Some(file) => file,
            None => {
                // Whoever can read the image can read all its files, whatever their permissions.
                let mut options = OpenOptions::new();
                options.read(true).write(true).create_new(true).mode(0o600);
                DirectFile::new(options.open(&self.path)?)?
            }
        };
        let _usage = Usage::begin(&self.path, Use::Write)?;
        if self.is_mounted {
            return Err(Use::Mount.refusal());
        }
        let length = layout.length() << self.geometry.block_shift();
        if self.length == 0
            && let Err(error) = file.file().set_len(length)
        {
            if is_new {
                // Do not leave a useless empty file behind.
                std::fs::remove_file(&self.path)?;
            }
            return Err(error);
        }
        if discard && self.topology.is_some_and(|topology| topology.can_discard) {
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            // A failed discard does no harm.
            let _ = rustix::fs::fallocate(file.file(), flags, 0, length);
        }
        let mut block = UNFINISHED.to_vec();
        block.resize(self.geometry.block_bytes(), 0);
        file.write(SUPERBLOCK_OFFSET, &block)?;
        file.file().sync_data()?;
        let mut run = Run::new(&file, self.geometry);
        let superblock = SUPERBLOCK_OFFSET >> self.geometry.block_shift();
        for (number, block) in layout.blocks() {
            if number == superblock {
                run.flush()?;
                file.file().sync_data()?;
            }
            run.put(number, &block)?;
        }
        run.flush()?;
        file.file().sync_all()
    }
}

/// Consecutive blocks, collected for a single write.
struct Run<'a> {
    file: &'a DirectFile,
    geometry: Geometry,
    bytes: Vec<u8>,
    /// The number of the block that follows the run.
    next: u64,
}

impl<'a> Run<'a> {
    fn new(file: &'a DirectFile, geometry: Geometry) -> Self {
        Self {
            file,
            geometry,
            bytes: Vec::with_capacity(WRITE_BYTES_MAX),
            next: 0,
        }
    }

    fn put(&mut self, number: u64, block: &[u8]) -> io::Result<()> {
        if number != self.next || self.bytes.len() >= WRITE_BYTES_MAX {
            self.flush()?;
        }
        self.bytes.extend_from_slice(block);
        self.next = number + 1;
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        let end = self.next << self.geometry.block_shift();
        self.file
            .write(end - self.bytes.len() as u64, &self.bytes)?;
        self.bytes.clear();
        Ok(())
    }
}
