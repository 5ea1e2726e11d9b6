//! The errors of opening, reading and writing a gfs2 volume. Each message is one actionable line.

use std::path::PathBuf;

use fs_core::gfs2::Error;
use fs_core::gfs2::disk::SuperblockError;
use fs_core::gfs2::space::IndexError;

/// Why a volume cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    /// An I/O error on the file or device.
    #[error("{path}: {source}", path = path.display())]
    Io {
        path: PathBuf,
        source: std::io::Error,
    },
    /// The superblock is unusable.
    #[error("{path}: {source}", path = path.display())]
    Superblock {
        path: PathBuf,
        source: SuperblockError,
    },
    /// The resource group index is unusable.
    #[error("{path}: {source}", path = path.display())]
    Index { path: PathBuf, source: IndexError },
    /// Another on-disk structure is unusable.
    #[error("{path}: {source}", path = path.display())]
    Format { path: PathBuf, source: Error },
}

/// Why an operation on a volume failed, or could not be reported.
#[derive(Debug, thiserror::Error)]
pub enum ReportError {
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error("the report cannot be written: {0}")]
    Output(#[from] std::io::Error),
}
