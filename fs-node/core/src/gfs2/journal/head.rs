//! The head of a gfs2 journal: its newest log header, which tells whether the journal needs a replay and from where.
//!
//! A journal is *clean* if there is nothing to replay. It is *settled* if, in addition, its node left behind no
//! unlinked files that another node must find and free.

use super::Journal;
use crate::gfs2::Block;
use crate::gfs2::disk::{LogFlags, LogHeader, StatfsChange, Time};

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
    /// that died may have left removed files that nobody frees.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let is_new = self.flags == LogFlags::UNMOUNT | LogFlags::USERSPACE && self.local.is_none();
        is_new || self.flags.contains(LogFlags::UNMOUNT | Self::SETTLED)
    }

    /// Builds the header that follows this clean one, once another node has taken over the freeing of removed files. It
    /// still shows which session owned the journal, and whether it was replayed.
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
