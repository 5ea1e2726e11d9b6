//! Records in Raft log entries and snapshots which sessions pause when their lease expires. The information is appended
//! to the encoded bytes as a separate protobuf message.

use dlm_core::SessionId;
use dlm_core::cluster::ClusterState;
use prost::Message;

use crate::wire::Pausable;

pub fn mark_entry(entry: &mut Vec<u8>) {
    let (joining, sessions) = (true, Vec::new());
    entry.extend(Pausable { joining, sessions }.encode_to_vec());
}

#[must_use]
pub fn is_marked(entry: &[u8]) -> bool {
    Pausable::decode(entry).is_ok_and(|found| found.joining)
}

pub(crate) fn save(state: &ClusterState, snapshot: &mut Vec<u8>) {
    let (joining, sessions) = (false, state.pausable().iter().map(|one| one.0).collect());
    snapshot.extend(Pausable { joining, sessions }.encode_to_vec());
}

pub(crate) fn restore(state: &mut ClusterState, snapshot: &[u8]) {
    for session in Pausable::decode(snapshot).unwrap_or_default().sessions {
        state.allow_pause(SessionId(session));
    }
}
