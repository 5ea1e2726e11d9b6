//! [`Write`], the batch of changes that a lock server's Raft replica hands to its storage, and the types of its parts.

use raft::eraftpb::Entry;

use crate::members::Members;

/// Raft's hard state. The term and vote must be durable; the commit index may be lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The latest term that the server has seen.
    pub term: u64,
    /// The server that it voted for in that term, or 0.
    pub vote: u64,
    /// The index of the last entry known to be committed.
    pub commit: u64,
}

/// An entry's place in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Base {
    pub index: u64,
    pub term: u64,
}

/// The state after an entry. It replaces all entries up to that one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// The entry's index.
    pub index: u64,
    pub term: u64,
    /// The cluster's members at that entry.
    pub members: Members,
    /// The encoded state of the log's state machine; empty for the initial state.
    pub data: Vec<u8>,
}

impl Snapshot {
    /// Encodes the snapshot for [`decode`](Self::decode).
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.data.len() + 64);
        out.extend(self.index.to_le_bytes());
        out.extend(self.term.to_le_bytes());
        self.members.encode(&mut out);
        out.extend(&self.data);
        out
    }

    /// Decodes the index, the term and the members. The remaining bytes are the data.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let (index, rest) = bytes.split_first_chunk()?;
        let (term, rest) = rest.split_first_chunk()?;
        bytes = rest;
        let members = Members::decode(&mut bytes)?;
        Some(Self {
            index: u64::from_le_bytes(*index),
            term: u64::from_le_bytes(*term),
            members,
            data: bytes.to_vec(),
        })
    }
}

/// One batch of writes. Its parts take effect in field order.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Write {
    /// The number by which the batch is acknowledged.
    pub number: u64,
    /// Whether it must be on the disk before it is acknowledged.
    pub sync: bool,
    pub hard: Option<HardState>,
    /// A new snapshot, which replaces the older one.
    pub snapshot: Option<Snapshot>,
    /// Empties the log, which then continues after this entry.
    pub restart: Option<Base>,
    /// The log's entries up to this one are dropped.
    pub compact: Option<Base>,
    /// Consecutive new entries. They replace the log from the first one's index on.
    pub entries: Vec<Entry>,
}

impl Write {
    /// Counts the new entries.
    #[must_use]
    pub fn entries(&self) -> usize {
        self.entries.len()
    }
}
