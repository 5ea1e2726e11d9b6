//! The messages, disk writes and process numbers in the simulation that tests the Raft log without locks.

use std::fmt;

use dlm_core::ServerId;
use dlm_server::storage::Write;

use super::super::ProcessId;
use super::super::random::Digest;

/// Bytes, of which only a digest is printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Bytes(pub Vec<u8>);

impl fmt::Debug for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes {:x}", self.0.len(), Digest::of_bytes(&self.0))
    }
}

#[derive(Clone, Debug)]
pub enum Message {
    /// Between servers.
    Raft(Bytes),
    /// A client's command, with a call number that the client assigns.
    Ask {
        number: u64,
        /// The command, encoded as in the log.
        command: Bytes,
    },
    Done {
        number: u64,
        /// The reply of the cluster's state machine.
        reply: dlm_core::cluster::Reply,
    },
    /// This server did not apply the command, or does not know the outcome.
    Elsewhere {
        number: u64,
        /// The server to try next.
        leader: Option<ServerId>,
    },
}

/// One batch of log writes, of which only a summary is printed.
#[derive(Clone)]
pub struct Batch(pub Write);

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Write { number, sync, .. } = &self.0;
        write!(f, "batch {number} sync {sync} entries {}", self.0.entries())
    }
}

/// Returns a server's process.
#[must_use]
pub const fn process_of(server: ServerId) -> ProcessId {
    ProcessId(server.0 as u32 - 1)
}

/// Returns the ID of the server that runs in `process`.
#[must_use]
pub const fn server_of(process: ProcessId) -> ServerId {
    ServerId(process.0 as u64 + 1)
}
