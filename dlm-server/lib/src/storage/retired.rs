//! Marks a server's storage as *retired*, so that no server starts with it again. This is done when the stored log
//! turns out to contradict the cluster's log, for example because a disk was restored from a backup.
//!
//! Only the current leader knows which entries this server has acknowledged, so only that leader's messages can reveal
//! the problem. Without a mark on the disk, the server would forget the problem at its next start, and could help to
//! elect a leader that lacks committed entries.

use std::path::Path;

use super::StorageError;
use super::note::{self, RETIRED};
use crate::machine::Rollback;

/// Retires the storage, and returns the error with which the server stops.
pub(crate) fn retire(dir: Option<&Path>, rollback: Rollback) -> StorageError {
    let cause = match rollback {
        Rollback::Ours => {
            "it lacks entries that this server has acknowledged, so it must have been restored from a snapshot or \
             backup"
        }
        Rollback::Others => {
            "the leader lacks entries that are committed here, so other servers must have been restored from a \
             snapshot or backup"
        }
    };
    if let Some(Err(error)) = dir.map(|dir| note::write(dir, RETIRED, cause)) {
        tracing::error!("{error}");
    }
    refusal(dir.unwrap_or_else(|| Path::new("memory")), cause)
}

/// Fails if the storage is retired.
pub(crate) fn check(dir: &Path) -> Result<(), StorageError> {
    match note::read(dir, RETIRED)?.as_str() {
        "" => Ok(()),
        cause => Err(refusal(dir, cause)),
    }
}

/// Returns whether the storage is retired, so that restarting a server with it would fail.
#[must_use]
pub fn is_retired(dir: &Path) -> bool {
    matches!(check(dir), Err(StorageError::Corrupt { .. }))
}

fn refusal(dir: &Path, cause: &str) -> StorageError {
    StorageError::Corrupt {
        dir: dir.to_owned(),
        what: format!("{cause}; see \"A disk fails\" in docs/troubleshooting.md"),
    }
}
