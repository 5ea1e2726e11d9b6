//! A server's persistent state: its identity and its copy of the cluster's log.
//!
//! [`Replica`](crate::replica::Replica) produces one [`Write`] after another, and a [`Storage`] stores them:
//! [`EngineStorage`] in files, [`MemoryStorage`] in memory with simulated disk faults. The storage is read only once,
//! when it is opened.
//!
//! # Checks at open
//!
//! A server that has lost an acknowledged write must not vote or answer under its old identity. So opening either
//! returns every acknowledged write or fails. Each batch of writes carries a record (`storage/summary.rs`) with the
//! batch count and digests of the whole log after that batch. A second file, the mark (`storage/mark.rs`), counts the
//! durable batches, and is itself synced before they are acknowledged. Opening compares log, record and mark:
//!
//! - A log that ends before the mark is [`StorageError::Truncated`], whatever the cause: truncation within or between
//!   batches, a removed file, or a flipped bit in the last file, which the engine cuts off as a torn write.
//! - A log that does not match its last record is [`StorageError::Corrupt`].
//! - A missing, foreign or damaged identity each has its own error.
//!
//! A crash may lose writes that were *not* acknowledged.
//!
//! Two faults cannot be detected from the directory alone: its replacement by an older copy, and the loss of both the
//! last batch *and* the newer half of the mark. Never restore a server's directory from a backup; let the server join
//! as a new member.
//!
//! # Recovering from a lost majority
//!
//! [`force_single_member`] turns a stopped server's storage into that of a one-member cluster.

pub mod draft;
#[cfg(feature = "full")]
pub mod engine;
mod error;
#[cfg(feature = "full")]
mod files;
#[cfg(feature = "full")]
mod force;
mod format;
pub mod identity;
pub(crate) mod last_run;
#[cfg(feature = "full")]
mod mark;
pub mod memory;
mod summary;
mod write;

pub use draft::Draft;
#[cfg(feature = "full")]
pub use engine::EngineStorage;
pub use error::StorageError;
#[cfg(feature = "full")]
pub use force::{Forced, force_single_member};
pub use identity::{ClusterId, Identity, cluster_of};
pub use memory::{Fault, MemoryStorage};
pub use write::{Base, HardState, Snapshot, Write};

use raft::eraftpb::Entry;

use crate::members::{Member, Members};

/// Stores a server's copy of the log.
pub trait Storage {
    /// Writes one batch atomically. A batch survives a crash only if all earlier ones do. With [`Write::sync`], this
    /// batch and all earlier ones are durable on return.
    ///
    /// # Errors
    /// After an error the disk's contents are unknown, and later writes fail with [`StorageError::Poisoned`]. The
    /// server must stop, and continues from the disk's contents at its next start.
    fn write(&mut self, write: &Write) -> Result<(), StorageError>;
}

/// The contents of the storage when it was opened.
#[derive(Clone, Debug, PartialEq)]
pub struct Stored {
    pub identity: Identity,
    /// The term, vote and commit index.
    pub hard: HardState,
    /// The newest snapshot. Its index is 0 on a joining server that has received none yet.
    pub snapshot: Snapshot,
    /// The entry before the first one in `entries`.
    pub base: Base,
    pub(crate) entries: Vec<Entry>,
}

impl Stored {
    /// Counts the log's entries.
    #[must_use]
    pub fn entries(&self) -> usize {
        self.entries.len()
    }
}

/// The initial state of a new server's storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Founding {
    /// The first server of a new cluster. It is the only voter until others are added.
    First,
    /// A server of a new cluster whose first members are known. Each of them begins with the same list.
    Together(Members),
    /// A server that will be added to an existing cluster, which then sends it the state.
    Join,
}

/// The index and term of the snapshot with which a new cluster's log starts. A server added later starts below this
/// index, so it receives a snapshot with the members before any entries.
const FOUNDED: u64 = 1;

impl Founding {
    /// Builds the first batch.
    fn write(self, identity: &Identity) -> Write {
        let members = match self {
            Self::First => {
                let voter = true;
                let member = Member {
                    identity: identity.server_identity,
                    voter,
                };
                Members::new([(identity.server, member)])
            }
            Self::Together(members) => members,
            Self::Join => {
                return Write {
                    sync: true,
                    ..Write::default()
                };
            }
        };
        let (index, term) = (FOUNDED, FOUNDED);
        Write {
            sync: true,
            hard: Some(HardState {
                term,
                vote: 0,
                commit: index,
            }),
            snapshot: Some(Snapshot {
                index,
                term,
                members,
                data: Vec::new(),
            }),
            restart: Some(Base { index, term }),
            ..Write::default()
        }
    }
}
