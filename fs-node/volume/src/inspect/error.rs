//! Errors of `fs-node inspect`.

use std::io;
use std::path::PathBuf;

use fs_core::gfs2::Error;

use crate::VolumeError;

/// Why the output is missing or incomplete.
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    #[error(transparent)]
    Volume(#[from] VolumeError),
    /// The lookup of the requested path failed.
    #[error("{volume}: {name}: {source}", volume = volume.display())]
    Name {
        volume: PathBuf,
        name: String,
        source: Error,
    },
    /// The requested number is not an inode's.
    #[error("{volume}: {number} is not an inode number: {why}", volume = volume.display())]
    NoInode {
        volume: PathBuf,
        number: u64,
        /// Describes the block that was found instead.
        why: String,
    },
    /// Everything readable was printed, but parts of the volume are damaged.
    #[error(
        "{volume}: damaged in {count} {places}; unmount it everywhere and run fsck.gfs2: {first}",
        volume = volume.display(),
        places = if *count == 1 { "place" } else { "places, the first one" },
    )]
    Damaged {
        volume: PathBuf,
        /// The number of damaged places.
        count: u64,
        first: String,
    },
    /// The volume was shown as it is on disk, because its journals or the metadata that locates them are unreadable.
    #[error("shown without a replay of its journals: {0}")]
    NotReplayed(#[source] VolumeError),
    #[error("the output cannot be written: {0}")]
    Output(#[from] io::Error),
}

impl From<serde_json::Error> for InspectError {
    /// Converts to `Output`: every document is serializable, so only the writer can fail.
    fn from(error: serde_json::Error) -> Self {
        Self::Output(error.into())
    }
}

/// Describes an error without repeating that the volume is damaged.
pub(super) fn damage_text(error: &Error) -> String {
    match error {
        Error::Corrupt(corrupt) => corrupt.to_string(),
        error => error.to_string(),
    }
}
