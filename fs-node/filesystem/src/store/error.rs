//! Errors from opening and mounting a volume.

use std::io;
use std::path::PathBuf;

use fs_core::gfs2::Error;
use fs_core::gfs2::disk::SuperblockError;
use fs_core::gfs2::space::IndexError;

/// A volume that cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    /// The file or device cannot be opened or read.
    #[error("cannot open the volume {path}: {source}")]
    Open { path: PathBuf, source: io::Error },
    /// The underlying filesystem does not support direct I/O.
    #[error(
        "{path} is on a filesystem without direct I/O (O_DIRECT); put the volume on a disk filesystem, \
         for example with TMPDIR or --volume"
    )]
    NoDirectIo { path: PathBuf },
    /// A read or write failed.
    #[error("I/O error on the volume {path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error("the volume cannot be written: {0}")]
    Write(io::Error),
    /// The volume is not gfs2, or has an unsupported format.
    #[error("the volume: {0}")]
    Superblock(#[from] SuperblockError),
    /// The resource group index is invalid.
    #[error("the volume: {0}")]
    Index(#[from] IndexError),
    /// Metadata is damaged or unreadable.
    #[error("the volume: {0}")]
    Format(#[from] Error),
    /// The volume's blocks are smaller than the device's minimum I/O size.
    #[error(
        "the volume's blocks have {block} bytes, but its device needs at least {device}; make the volume with -b \
         {device}"
    )]
    Alignment {
        /// The block size in bytes.
        block: usize,
        /// The device's minimum I/O size in bytes.
        device: usize,
    },
    /// Every journal belongs to a node already.
    #[error(
        "all {journals} journals of the volume are in use; run fs-node add-journals on a host that has it mounted, or \
         unmount it there"
    )]
    Journals { journals: usize },
}
