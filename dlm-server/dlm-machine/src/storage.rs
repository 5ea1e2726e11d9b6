//! A lock server's persistent state: its identity and its copy of the cluster's Raft log.
//!
//! [`Replica`](crate::replica::Replica) produces one [`Write`] after another, and a [`Storage`] stores them:
//! `dlm-server`'s in files, [`MemoryStorage`] in memory with simulated disk faults. The storage is read only once, when
//! it is opened.

mod error;
pub mod format;
pub mod identity;
pub mod memory;
pub mod summary;
mod write;

pub use error::StorageError;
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
    pub entries: Vec<Entry>,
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
    pub fn write(self, identity: &Identity) -> Write {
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
