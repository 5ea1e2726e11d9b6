//! The head of a gfs2 journal, which tells a node whether the journal needs a replay.
//!
//! Each log flush (commit) ends with a log header, and the *head* is the newest of these headers. It also records the
//! *tail*, which is the position at which a replay starts.
//!
//! A journal is *clean* if there is nothing to replay. A clean journal is also *settled* if its node left behind no
//! unlinked files that another node must find and free.

use super::Journal;
use super::search::Search;
use crate::gfs2::disk::{LogFlags, LogHeader, StatfsChange, Time};
use crate::gfs2::{Block, Blocks, Corrupt, Error, Flaw};

/// The newest header of a journal. Positions are block numbers within the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// Increases by one with each header.
    pub sequence: u64,
    /// The lock-manager session of the node that wrote the header ([`LogHeader::session`]).
    pub session: u64,
    pub position: u32,
    /// Where a replay begins; it ends at this header.
    pub tail: u32,
    pub flags: LogFlags,
    /// When it was written. Version 1 headers do not record this.
    pub written: Time,
    /// The node's statfs changes that are not yet in the volume's shared counts. `None` for a version 1 header, or one
    /// written by a replay or a tool; then the node's own statfs file is authoritative.
    pub local: Option<StatfsChange>,
}

impl Head {
    /// The two flags that mark a clean journal as settled. No kernel, tool or older version sets both.
    pub const SETTLED: LogFlags = LogFlags::SHUTDOWN.union(LogFlags::USERSPACE);

    /// Returns true if there is nothing to replay.
    #[must_use]
    pub const fn is_clean(&self) -> bool {
        self.flags.contains(LogFlags::UNMOUNT)
    }

    /// Returns whether the journal was never used, or has ended with [`Self::SETTLED`]. After any other header, a node
    /// that died may have left unlinked files that no node has freed.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let is_new = self.flags == LogFlags::UNMOUNT | LogFlags::USERSPACE && self.local.is_none();
        is_new || self.flags.contains(LogFlags::UNMOUNT | Self::SETTLED)
    }

    /// Builds the header that follows this clean header, once another node has taken over the freeing of unlinked
    /// files. The new header still shows which session owned the journal, and whether the journal was replayed.
    #[must_use]
    pub fn settled(&self, journal: &Journal, now: Time) -> Self {
        let position = journal.after(self.position, 1);
        Self {
            sequence: self.sequence + 1,
            session: self.session,
            position,
            tail: position,
            flags: (self.flags & LogFlags::RECOVERY) | LogFlags::UNMOUNT | Self::SETTLED,
            written: now,
            local: None,
        }
    }

    /// Encodes the header, and returns its volume address and its block.
    #[must_use]
    pub fn block(&self, journal: &Journal) -> (u64, Block) {
        let files = journal.files;
        let (statfs, quota) = match self.local {
            Some(_) => (files.statfs, files.quota),
            None => (0, 0),
        };
        let header = LogHeader {
            sequence: self.sequence,
            session: self.session,
            flags: self.flags,
            tail: self.tail,
            position: self.position,
            written: self.written,
            address: journal.address(self.position),
            journal: files.journal,
            statfs,
            quota,
            local: self.local.unwrap_or_default(),
        };
        let mut block = alloc::vec![0; journal.geometry().block_bytes()];
        header.encode(&mut block);
        (header.address, block.into())
    }
}

/// The highest valid sequence number. No node writes this many headers, and counting on from here cannot overflow.
const SEQUENCE_MAX: u64 = u64::MAX >> 1;

/// Finds the intact log header with the highest sequence number. It reads only a few parts of the journal.
///
/// # Errors
/// [`Error::Corrupt`] if there is no intact header, or if the newest has a tail outside the journal or too high a
/// sequence number; [`Error::Io`].
pub fn look(blocks: &dyn Blocks, journal: &Journal) -> Result<Head, Error> {
    let Some(header) = (Search { blocks, journal }).newest()? else {
        return Err(Corrupt::new(journal.address(0), Flaw::NoMetadata).into());
    };
    let block = journal.address(header.position);
    if header.sequence > SEQUENCE_MAX {
        return Err(Corrupt::field(block, "lh_sequence", header.sequence).into());
    }
    if header.tail >= journal.length() {
        return Err(Corrupt::field(block, "lh_tail", header.tail.into()).into());
    }
    Ok(Head {
        sequence: header.sequence,
        session: header.session,
        position: header.position,
        tail: header.tail,
        flags: header.flags,
        written: header.written,
        local: (header.statfs != 0).then_some(header.local),
    })
}
