//! The disk of a simulated lock server, and the numbering of the servers' processes.

use std::fmt;

use dlm_core::ServerId;
use dlm_server::members::{Member, Members, ServerIdentity};
use dlm_server::storage::{
    ClusterId, Fault, Founding, Identity, MemoryStorage, Storage as _, Write,
};

use super::super::ProcessId;
use super::super::process::Device;

/// A server's disk, or `None` for a client.
#[derive(Clone, Debug)]
pub struct LogDisk(pub Option<MemoryStorage>);

impl LogDisk {
    /// Creates the identities and disks of `servers` servers that found a cluster together.
    pub(crate) fn found(servers: u32) -> impl Iterator<Item = (Identity, Self)> {
        let identities = (0..servers).map(|process| Identity {
            cluster: ClusterId(1),
            server: server_of(ProcessId(process)),
            server_identity: ServerIdentity(u128::from(process) + 1000),
        });
        let members = Members::new(identities.clone().map(|one| {
            let member = Member {
                identity: one.server_identity,
                voter: true,
            };
            (one.server, member)
        }));
        identities.map(move |identity| {
            let disk = MemoryStorage::create(identity, Founding::Together(members.clone()));
            (identity, Self(Some(disk)))
        })
    }
}

impl Device for LogDisk {
    type Write = Batch;

    fn write(&mut self, write: &Batch) -> bool {
        self.0
            .as_mut()
            .is_none_or(|disk| disk.write(&write.0).is_ok())
    }

    fn unsynced(&self) -> u64 {
        self.0.as_ref().map_or(0, |disk| disk.unsynced() as u64)
    }

    fn crash(&mut self, kept: u64) {
        if let Some(disk) = &mut self.0 {
            disk.crash(kept as usize);
        }
    }

    fn fail(&mut self, fails: bool) {
        if let Some(disk) = &mut self.0 {
            disk.fail(fails.then_some(Fault::Io));
        }
    }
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
pub(super) const fn process_of(server: ServerId) -> ProcessId {
    ProcessId(server.0 as u32 - 1)
}

/// Returns the ID of the server that runs in `process`.
#[must_use]
pub(super) const fn server_of(process: ProcessId) -> ServerId {
    ServerId(process.0 as u64 + 1)
}
