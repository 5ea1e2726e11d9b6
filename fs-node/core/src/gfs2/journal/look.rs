//! Finds the newest log header of a gfs2 journal. Each flush (commit) ends with a header, and the newest one tells
//! whether the journal needs a replay and where that starts (the tail).

use super::{Head, Journal};
use crate::gfs2::disk::LogHeader;
use crate::gfs2::{Blocks, Corrupt, Error, Flaw};

/// The highest valid sequence number. No node writes this many headers, and counting on from here cannot overflow.
const SEQUENCE_MAX: u64 = u64::MAX >> 1;

/// Finds the intact log header with the highest sequence number.
///
/// This reads every block of the journal, in order. A flush writes its header last, so an interrupted flush leaves only
/// older headers and blocks that are not headers. File data cannot be mistaken for a header, because the journal
/// escapes data that starts with gfs2's magic number ([`super::replay`]).
///
/// # Errors
/// [`Error::Corrupt`] if there is no intact header, or if the newest has a tail outside the journal or too high a
/// sequence number; [`Error::Io`].
pub fn look(blocks: &dyn Blocks, journal: &Journal) -> Result<Head, Error> {
    let mut newest: Option<LogHeader> = None;
    for position in 0..journal.length() {
        let header = LogHeader::decode(&journal.read(blocks, position)?);
        let header = header.filter(|header| header.position == position);
        newest = newest
            .into_iter()
            .chain(header)
            .max_by_key(|one| one.sequence);
    }
    let Some(header) = newest else {
        let flaw = Flaw::NoMetadata;
        let block = journal.address(0);
        return Err(Corrupt { block, flaw }.into());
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
