//! Errors from opening, creating or writing a lock server's storage, the directory with its identity and its Raft log.
//! The log is written in *batches*, and the *mark* is a separate file that counts them, to reveal a truncated log. A
//! *draft* is the file in which a new server keeps its identity until its cluster is founded.

use std::io;
use std::path::{Path, PathBuf};

use dlm_core::ServerId;
use thiserror::Error;

/// The advice for a server that has lost acknowledged writes.
const REJOIN: &str = "this server must not continue as the same member: remove it from the cluster, and let it join as a new member \
     with an empty directory";

#[derive(Debug, Error)]
pub enum StorageError {
    /// The directory holds no storage.
    #[error(
        "{dir} holds no server's storage; create one if this server is new; if it has been a member \
         before, its disk was wiped, and {REJOIN}"
    )]
    NotCreated { dir: PathBuf },
    /// The directory is not empty.
    #[error("{dir} is not empty; a new server needs an empty directory")]
    Exists { dir: PathBuf },
    /// The directory holds another server's draft.
    #[error(
        "{file} says that this directory is server {}'s, and this is server {}; give each server a \
         directory of its own, or start this one with --id {}", found.0, server.0, found.0
    )]
    Drafted {
        /// The draft file.
        file: PathBuf,
        found: ServerId,
        /// The server that tried to use the directory.
        server: ServerId,
    },
    /// A required file is missing.
    #[error("{file} is missing; {REJOIN}")]
    Missing { file: PathBuf },
    /// The identity or draft file is damaged.
    #[error("{file} is damaged ({what}); {REJOIN}")]
    Identity { file: PathBuf, what: String },
    /// A newer version wrote the storage.
    #[error("{file} has format {found}, this program knows {known}; run the program that wrote it")]
    Format {
        file: PathBuf,
        /// The file's format.
        found: u32,
        /// The newest supported format.
        known: u32,
    },
    /// The files belong to different storages.
    #[error("the files in {dir} do not belong together ({what}); {REJOIN}")]
    Mixed { dir: PathBuf, what: String },
    /// Another process has the storage open.
    #[error("another process has {dir} open, perhaps a lock server; stop it first")]
    Open { dir: PathBuf },
    /// Acknowledged writes are lost.
    #[error(
        "the log in {dir} ends after batch {found}, and {marked} were on the disk: what this server \
         acknowledged is lost; {REJOIN}"
    )]
    Truncated {
        dir: PathBuf,
        /// The batch count in the log.
        found: u64,
        /// The batch count in the mark.
        marked: u64,
    },
    /// The log or the mark is damaged.
    #[error("the log in {dir} is damaged ({what}); {REJOIN}")]
    Corrupt { dir: PathBuf, what: String },
    /// The disk is full, or the quota is exceeded.
    #[error("no space is left in {dir}; make room and start the server again")]
    Full { dir: PathBuf },
    /// The disk failed.
    #[error("{what}: {source}; check the disk and start the server again")]
    Io {
        /// The operation and the file.
        what: String,
        source: io::Error,
    },
    /// A write failed earlier.
    #[error(
        "a write to {dir} failed earlier, so the server refuses further writes; start the server again"
    )]
    Poisoned { dir: PathBuf },
}

impl StorageError {
    /// Distinguishes a full disk from a broken one, because the remedies differ.
    pub fn of_disk(dir: &Path, what: &str, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full {
                dir: dir.to_owned(),
            },
            _ => Self::io(format!("{what} in {}", dir.display()), source),
        }
    }

    pub fn io(what: impl Into<String>, source: io::Error) -> Self {
        let what = what.into();
        Self::Io { what, source }
    }
}
