//! How the log and its snapshots carry the records of volumes.

use prost::Message;

use crate::wire::{StoredVolumes, VolumeTable};

/// Appends the table to an entry or a snapshot, unless it has never been changed.
pub fn save(table: VolumeTable, bytes: &mut Vec<u8>) {
    let table = Some(table).filter(|it| it.revision > 0);
    bytes.extend(StoredVolumes { table }.encode_to_vec());
}

#[must_use]
pub fn load(bytes: &[u8]) -> Option<VolumeTable> {
    StoredVolumes::decode(bytes).ok()?.table
}
