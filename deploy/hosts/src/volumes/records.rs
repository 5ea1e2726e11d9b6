//! Reads and changes the volume records that the lock servers keep. `rules.rs` explains the rules, and the *generation*
//! counter that detects an outdated copy of a volume.

use std::io;
use std::sync::Arc;

use dlm_admin::inspect::InspectError;
use dlm_admin::internal::volumes::change;
use dlm_locks::{Servers, internal};
use glockwork_proto::wire::{ChangeVolumesReply, ChangeVolumesRequest, VolumeRecord};
use thiserror::Error;
use tokio::task::spawn_blocking;

use super::rules::Candidate;

/// Access to the generation that a disk stores for a volume record's id. The generation is 0 until it is first written.
pub trait Generations: Send + Sync {
    fn read(&self, id: u64) -> io::Result<u64>;
    /// Durably writes a higher generation.
    fn write(&self, id: u64, generation: u64) -> io::Result<()>;
}

#[derive(Debug, Error)]
pub enum RecordError {
    #[error("{0}")]
    Refused(String),
    /// A request to the lock servers failed. A retry may succeed.
    #[error(transparent)]
    Servers(#[from] InspectError),
    #[error("cannot use the volume's generation: {0}")]
    Disk(#[from] io::Error),
}

/// The volume records, as last read from the leader.
#[derive(Default)]
pub(super) struct Records {
    pub(super) all: Vec<VolumeRecord>,
    revision: u64,
}

impl Records {
    pub(super) async fn read(servers: &Servers) -> Result<Self, InspectError> {
        change(servers, ChangeVolumesRequest::default())
            .await
            .map(Self::of)
    }

    fn of(reply: ChangeVolumesReply) -> Self {
        let table = reply.table.unwrap_or_default();
        Self {
            all: table.records,
            revision: table.revision,
        }
    }

    /// Applies a change unless the records have changed since they were read, like a compare-and-swap. Returns whether
    /// the change was applied. In both cases, `self` is up to date afterwards.
    pub(super) async fn change(
        &mut self,
        servers: &Servers,
        put: Vec<VolumeRecord>,
        remove: Vec<u64>,
    ) -> Result<bool, InspectError> {
        let request = ChangeVolumesRequest {
            revision: self.revision,
            put,
            remove,
            ..ChangeVolumesRequest::default()
        };
        let reply = change(servers, request).await?;
        let has_changed = reply.changed;
        *self = Self::of(reply);
        Ok(has_changed)
    }
}

pub(super) fn new_id() -> io::Result<u64> {
    Ok(internal::draw()?.seed.max(1))
}

impl Candidate {
    /// Verifies the disk before a mount's first write, and adopts the volume's fencing setting. `read` is
    /// [`Generations::read`].
    pub async fn check(
        &mut self,
        servers: &Servers,
        read: impl FnOnce(u64) -> io::Result<u64> + Send + 'static,
    ) -> Result<(), RecordError> {
        let records = Records::read(servers).await?;
        if let Some(record) = self.record(&records.all).map_err(RecordError::Refused)? {
            let id = record.id;
            let on_disk = blocking(move || read(id)).await?;
            self.next_generation(record, on_disk)
                .map_err(RecordError::Refused)?;
            self.is_fenced |= record.fenced;
        }
        Ok(())
    }

    /// Verifies the disk again and increases its generation, so that all existing copies of the disk become outdated.
    /// Creates the volume's record if it has none.
    pub async fn raise(
        &self,
        servers: &Servers,
        disk: Arc<dyn Generations>,
    ) -> Result<(), RecordError> {
        let (mut records, mut written) = (Records::read(servers).await?, None);
        // An update of the records fails only if another host has changed them first.
        loop {
            let is_known = self
                .record(&records.all)
                .map_err(RecordError::Refused)?
                .is_some();
            let mut put = self.bound(&records.all, new_id()?);
            // Write no id to the disk before the cluster has agreed on the id.
            if is_known {
                let (own, reader, writer) = (&mut put[0], Arc::clone(&disk), Arc::clone(&disk));
                let id = own.id;
                // On a retry, reuse the generation that is already on the disk. Otherwise, changes to other volumes'
                // records could starve a host with a slow disk.
                let generation = match written {
                    Some((under, generation)) if under == id && generation > own.generation => {
                        generation
                    }
                    _ => {
                        let on_disk = blocking(move || reader.read(id)).await?;
                        let next = self
                            .next_generation(own, on_disk)
                            .map_err(RecordError::Refused)?;
                        // Another mount of this disk has already increased the generation.
                        if written.is_some_and(|(under, _)| under == id)
                            && records.all.contains(own)
                        {
                            return Ok(());
                        }
                        blocking(move || writer.write(id, next)).await?;
                        next
                    }
                };
                (own.generation, written) = (generation, Some((id, generation)));
            }
            if records.change(servers, put, Vec::new()).await? && is_known {
                return Ok(());
            }
        }
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await?
}
