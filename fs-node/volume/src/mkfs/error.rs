//! Errors of `fs-node mkfs`.

use std::io;
use std::path::PathBuf;

use fs_core::gfs2::format::FormatError;

#[derive(Debug, thiserror::Error)]
pub enum MkfsError {
    /// An I/O error on the file or device.
    #[error("{path}: {source}", path = path.display())]
    Io { path: PathBuf, source: io::Error },
    /// The requested layout is impossible.
    #[error("{path}: {source}", path = path.display())]
    Format { path: PathBuf, source: FormatError },
    /// No size was given, and the file is missing or empty.
    #[error("{path}: give a size after the name, such as 1g", path = path.display())]
    NoSize { path: PathBuf },
    /// The file or device is smaller than the requested size.
    #[error("{path}: it has only {bytes} bytes, less than the given size; omit the size to use all of it", path = path.display())]
    Small { path: PathBuf, bytes: u64 },
    /// The file or device already contains data.
    #[error("{path}: there is {what} on it; add -O to overwrite it", path = path.display())]
    Occupied {
        path: PathBuf,
        /// The kind of data that was detected.
        what: String,
    },
    #[error("{path}: this is neither a file nor a block device", path = path.display())]
    Kind { path: PathBuf },
    /// The block size is smaller than the device's sector size.
    #[error("{path}: the device has sectors of {sector} bytes; use a block size of at least that", path = path.display())]
    Sector { path: PathBuf, sector: u64 },
    /// The system's random number source failed.
    #[error("cannot generate a random UUID: {0}; give one with -U")]
    Random(io::Error),
    /// The volume was created, but the report could not be written.
    #[error("the volume was created, but its summary cannot be written: {0}")]
    Output(#[from] io::Error),
}
