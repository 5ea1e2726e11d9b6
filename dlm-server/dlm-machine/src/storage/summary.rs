//! A summary of a lock server's stored Raft log, which every batch of writes carries as a small record.
//!
//! The log's own checksums prove that a block was once written. They detect neither missing blocks nor stale blocks
//! that reappear. The record does: it holds the batch number, the hard state, a digest of the snapshot and a running
//! digest of all entries. Opening the storage checks its contents against the record.

use std::collections::VecDeque;

use protobuf::ProtobufEnum;
use raft::eraftpb::Entry;

use super::format::digest;
use super::identity::Identity;
use super::{Base, HardState, Snapshot, Stored, Write};
use crate::members::ServerIdentity;

/// The record as it is on the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// How many batches were written, this one included.
    pub batches: u64,
    /// The identity of the server that owns the storage.
    pub identity: u128,
    pub hard: HardState,
    snapshot: Base,
    snapshot_digest: u64,
    /// The entry just before the log's first one.
    base: Base,
    base_digest: u64,
    last: Base,
    last_digest: u64,
}

const RECORD_BYTES: usize = 8 + 16 + 12 * 8;

/// The record, and the state needed to update it when entries are replaced or dropped.
#[derive(Clone, Debug)]
pub struct LogSummary {
    record: Record,
    /// The term of each entry after the base, and the digest of the log up to it.
    entries: VecDeque<(u64, u64)>,
}

impl Record {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(RECORD_BYTES + 8);
        out.extend(self.batches.to_le_bytes());
        out.extend(self.identity.to_le_bytes());
        for number in self.numbers() {
            out.extend(number.to_le_bytes());
        }
        out.extend(digest(0, &out).to_le_bytes());
        out
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (body, check) = bytes.split_at_checked(RECORD_BYTES)?;
        if digest(0, body).to_le_bytes() != *check {
            return None;
        }
        let (batches, rest) = body.split_first_chunk()?;
        let (identity, rest) = rest.split_first_chunk()?;
        let mut words = rest.as_chunks::<8>().0.iter();
        let mut next = || words.next().copied().map(u64::from_le_bytes);
        Some(Self {
            batches: u64::from_le_bytes(*batches),
            identity: u128::from_le_bytes(*identity),
            hard: HardState {
                term: next()?,
                vote: next()?,
                commit: next()?,
            },
            snapshot: Base {
                index: next()?,
                term: next()?,
            },
            snapshot_digest: next()?,
            base: Base {
                index: next()?,
                term: next()?,
            },
            base_digest: next()?,
            last: Base {
                index: next()?,
                term: next()?,
            },
            last_digest: next()?,
        })
    }

    fn numbers(&self) -> [u64; 12] {
        [
            self.hard.term,
            self.hard.vote,
            self.hard.commit,
            self.snapshot.index,
            self.snapshot.term,
            self.snapshot_digest,
            self.base.index,
            self.base.term,
            self.base_digest,
            self.last.index,
            self.last.term,
            self.last_digest,
        ]
    }

    /// Returns the indices of the log's entries.
    pub fn log(&self) -> std::ops::RangeInclusive<u64> {
        self.base.index + 1..=self.last.index
    }
}

impl LogSummary {
    /// Creates the summary of an empty storage.
    pub fn new(identity: ServerIdentity) -> Self {
        let record = Record {
            identity: identity.0,
            ..Record::default()
        };
        Self {
            record,
            entries: VecDeque::new(),
        }
    }

    /// Returns the record for the latest batch.
    pub fn record(&self) -> &Record {
        &self.record
    }

    /// Updates the summary with one batch.
    ///
    /// # Panics
    /// If the entries would leave a gap in the log.
    pub fn take(&mut self, write: &Write) {
        let record = &mut self.record;
        record.batches += 1;
        if let Some(hard) = write.hard {
            record.hard = hard;
        }
        if let Some(snapshot) = &write.snapshot {
            let (index, term) = (snapshot.index, snapshot.term);
            record.snapshot = Base { index, term };
            record.snapshot_digest = digest(0, &snapshot.encode());
        }
        if let Some(base) = write.restart {
            self.entries.clear();
            (record.base, record.base_digest) = (base, 0);
        }
        if let Some(base) = write.compact.filter(|base| base.index > record.base.index) {
            for _ in record.base.index..base.index {
                let (_, digest) = self.entries.pop_front().expect("compacted entries exist");
                record.base_digest = digest;
            }
            record.base = base;
        }
        if let Some(first) = write.entries.first() {
            assert!(first.index > record.base.index, "entries after the base");
            let kept = (first.index - record.base.index - 1) as usize;
            assert!(kept <= self.entries.len(), "entries without a gap");
            self.entries.truncate(kept);
        }
        for entry in &write.entries {
            let before = self.entries.back().map_or(record.base_digest, |one| one.1);
            self.entries
                .push_back((entry.term, entry_digest(before, entry)));
        }
        record.last.index = record.base.index + self.entries.len() as u64;
        let base = (record.base.term, record.base_digest);
        (record.last.term, record.last_digest) = self.entries.back().copied().unwrap_or(base);
    }

    /// Checks the stored contents against the stored record.
    ///
    /// # Errors
    /// A description of the difference.
    pub fn check(
        record: Record,
        identity: Identity,
        snapshot: Option<Snapshot>,
        entries: Vec<Entry>,
    ) -> Result<(Self, Stored), String> {
        let snapshot = snapshot.unwrap_or_default();
        let read = match snapshot.index {
            0 => 0,
            _ => digest(0, &snapshot.encode()),
        };
        if snapshot.index != record.snapshot.index || read != record.snapshot_digest {
            return Err("it is not the latest snapshot".to_owned());
        }
        let mut summary = Self {
            record,
            entries: VecDeque::with_capacity(entries.len()),
        };
        let mut before = (record.base.term, record.base_digest);
        for (entry, index) in entries.iter().zip(record.base.index + 1..) {
            if entry.index != index {
                return Err(format!("entry {index} is out of order"));
            }
            if entry.term < before.0 {
                return Err(format!("the term decreases at entry {index}"));
            }
            before = (entry.term, entry_digest(before.1, entry));
            summary.entries.push_back(before);
        }
        let index = record.base.index + entries.len() as u64;
        if (index, before.0, before.1) != (record.last.index, record.last.term, record.last_digest)
        {
            return Err("the entries differ from those that were written".to_owned());
        }
        let HardState { term, commit, .. } = record.hard;
        if !(record.snapshot.index..=record.last.index).contains(&commit) {
            return Err(format!("the commit index {commit} is beyond the log"));
        }
        if term < record.last.term || record.base.index > record.snapshot.index {
            return Err("term or snapshot are older than the log".to_owned());
        }
        let stored = Stored {
            identity,
            hard: record.hard,
            snapshot,
            base: record.base,
            entries,
        };
        Ok((summary, stored))
    }
}

fn entry_digest(before: u64, entry: &Entry) -> u64 {
    let kind = entry.entry_type.value() as u64;
    let head = [entry.index, entry.term, kind].map(u64::to_le_bytes);
    digest(digest(before, head.as_flattened()), &entry.data)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_round_trips_and_a_broken_one_is_rejected() {
        let record = Record {
            batches: 9,
            identity: 77,
            last_digest: 5,
            ..Record::default()
        };
        let bytes = record.encode();
        assert_eq!(Record::decode(&bytes), Some(record));
        for at in 0..bytes.len() {
            let mut broken = bytes.clone();
            broken[at] ^= 1;
            assert_eq!(Record::decode(&broken), None);
            assert_eq!(Record::decode(&bytes[..at]), None);
        }
    }
}
