//! Stores the cluster's table of volumes in a Raft log entry or a snapshot.
//!
//! The released messages `LogEntry` and `ClusterSnapshot` have no field for this table. But protobuf decodes two
//! concatenated messages as one, and skips unknown fields. So the table is encoded as a separate message,
//! [`StoredVolumes`], whose field number neither of the other messages uses, and is appended to their bytes. Older
//! servers skip the table. Newer servers decode the same bytes a second time to read it.

use prost::Message;

use crate::wire::{StoredVolumes, VolumeTable};

/// Appends the table to an encoded log entry or snapshot. Appends nothing if the table has never been changed.
pub fn save(table: VolumeTable, bytes: &mut Vec<u8>) {
    if table.revision == 0 {
        return;
    }
    let stored = StoredVolumes { table: Some(table) };
    bytes.extend(stored.encode_to_vec());
}

/// Reads the table from an encoded log entry or snapshot. Returns `None` if there is no table, or if the bytes are not
/// valid protobuf.
#[must_use]
pub fn load(bytes: &[u8]) -> Option<VolumeTable> {
    let stored = StoredVolumes::decode(bytes).ok()?;
    stored.table
}
