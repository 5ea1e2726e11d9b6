//! The entries in one block of a gfs2 directory. Each entry has a record, a byte range that reaches to the start of the
//! next, so the records fill the block without gaps.
//!
//! A record is as long as its name needs, plus any unused space after it, such as that of a removed entry. Only a
//! block's first record can be entirely free.

use alloc::vec::Vec;
use core::ops::Range;

use crate::gfs2::Corrupt;
use crate::gfs2::disk::{Entry, Inum};

/// An entry and its byte offset in its block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) at: usize,
    pub(super) entry: Entry,
}

impl Record {
    /// Returns whether the record is unused. As in the kernel, that means that either of its two inode numbers is 0.
    pub(super) fn is_free(&self) -> bool {
        self.entry.inum.address == 0 || self.entry.inum.formal == 0
    }

    pub(super) fn name<'a>(&self, block: &'a [u8]) -> &'a [u8] {
        let start = self.at + Entry::BYTES;
        &block[start..start + usize::from(self.entry.name_length)]
    }

    /// Returns the bytes that the header and the name occupy, with padding, or 0 for a free record.
    fn used(&self) -> usize {
        match self.is_free() {
            true => 0,
            false => Entry::length(self.entry.name_length.into()),
        }
    }

    fn room(&self) -> usize {
        usize::from(self.entry.length) - self.used()
    }
}

/// Decodes all records, including a free one, in the byte range `within` of block `number`.
///
/// # Errors
/// If a record's length is invalid or reaches past the end, if its name is empty or does not fit, or if a record other
/// than the first is free.
pub(super) fn records(
    block: &[u8],
    number: u64,
    within: Range<usize>,
) -> Result<Vec<Record>, Corrupt> {
    let mut found = Vec::new();
    let mut at = within.start;
    while at < within.end {
        let bad = |name, value: u16| Corrupt::field(number, name, value.into());
        if at + Entry::BYTES > within.end {
            return Err(Corrupt::field(number, "de_rec_len", at as u64));
        }
        let entry = Entry::decode(block, at);
        let length = usize::from(entry.length);
        if length < Entry::BYTES || !length.is_multiple_of(8) || at + length > within.end {
            return Err(bad("de_rec_len", entry.length));
        }
        let record = Record { at, entry };
        let name = usize::from(entry.name_length);
        if record.is_free() {
            if at != within.start {
                return Err(bad("de_inum", 0));
            }
        } else if name == 0 || Entry::BYTES + name > length {
            return Err(bad("de_name_len", entry.name_length));
        }
        found.push(record);
        at += length;
    }
    Ok(found)
}

/// Returns whether an entry with a name of `name` bytes fits among `records`, after compacting them if necessary.
pub(super) fn has_room(records: &[Record], name: usize) -> bool {
    records.iter().map(Record::room).sum::<usize>() >= Entry::length(name)
}

/// Inserts an entry into block `number`, whose records start at byte `start`. Sets the entry's lengths itself.
///
/// # Errors
/// As [`records`].
///
/// # Panics
/// If the block has no room ([`has_room`]).
pub(super) fn put(
    block: &mut [u8],
    number: u64,
    start: usize,
    entry: Entry,
    name: &[u8],
) -> Result<(), Corrupt> {
    let all = records(block, number, start..block.len())?;
    assert!(has_room(&all, name.len()), "no room for the entry");
    let fits = |record: &&Record| record.room() >= Entry::length(name.len());
    let Some(record) = all.iter().find(fits) else {
        // The free space is fragmented, so compact the block.
        let used = all.iter().filter(|record| !record.is_free());
        let own = |record: &Record| (record.entry, record.name(block).to_vec());
        let mut entries: Vec<(Entry, Vec<u8>)> = used.map(own).collect();
        entries.push((entry, name.to_vec()));
        fill(block, start, &entries);
        return Ok(());
    };
    let used = record.used();
    if used > 0 {
        set_length(block, record.at, used);
    }
    write(block, record.at + used, record.room(), entry, name);
    Ok(())
}

/// Removes the record at index `place` of `all`, the block's records, by extending the previous record over it. The
/// first record has no predecessor, and is marked as free instead.
pub(super) fn remove_record(block: &mut [u8], all: &[Record], place: usize) {
    let record = &all[place];
    match place.checked_sub(1) {
        Some(before) => {
            let before = &all[before];
            let length = usize::from(before.entry.length) + usize::from(record.entry.length);
            set_length(block, before.at, length);
        }
        None => Inum::default().encode(block, record.at),
    }
}

/// Overwrites a block from byte `start` on with `entries`, tightly packed. The last record takes the remaining space.
/// If there are no entries, one free record takes all of it.
///
/// # Panics
/// If the entries do not fit.
pub(in crate::gfs2) fn fill<N: AsRef<[u8]>>(
    block: &mut [u8],
    start: usize,
    entries: &[(Entry, N)],
) {
    block[start..].fill(0);
    let end = block.len();
    let Some(((last, last_name), others)) = entries.split_last() else {
        set_length(block, start, end - start);
        return;
    };
    let mut at = start;
    for (entry, name) in others {
        let length = Entry::length(name.as_ref().len());
        write(block, at, length, *entry, name.as_ref());
        at += length;
    }
    write(block, at, end - at, *last, last_name.as_ref());
}

fn write(block: &mut [u8], at: usize, length: usize, entry: Entry, name: &[u8]) {
    let entry = Entry {
        length: length as u16,
        name_length: name.len() as u16,
        ..entry
    };
    entry.encode(block, at);
    let start = at + Entry::BYTES;
    block[start..start + name.len()].copy_from_slice(name);
}

fn set_length(block: &mut [u8], at: usize, length: usize) {
    let entry = Entry {
        length: length as u16,
        ..Entry::decode(block, at)
    };
    entry.encode(block, at);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gfs2::disk::FileType;

    const START: usize = 104;

    fn entry(number: u64) -> Entry {
        let inum = Inum {
            formal: number,
            address: number,
        };
        Entry::new(inum, FileType::Regular, b"")
    }

    fn names(block: &[u8]) -> Vec<Vec<u8>> {
        let all = records(block, 1, START..block.len()).expect("sound records");
        let used = all.iter().filter(|record| !record.is_free());
        used.map(|record| record.name(block).to_vec()).collect()
    }

    fn full() -> [u8; 512] {
        let mut block = [0; 512];
        // The 408 bytes hold eight entries of 48 bytes. No entry fits into the remaining 24.
        let entries: Vec<_> = (1..=8).map(|number| (entry(number), b"12345678")).collect();
        fill(&mut block, START, &entries);
        block
    }

    #[test]
    fn removing_an_entry_makes_room() {
        let mut block = full();
        let all = records(&block, 1, START..512).expect("sound");
        assert!(!has_room(&all, 1));
        remove_record(&mut block, &all, 3);
        let all = records(&block, 1, START..512).expect("sound");
        assert_eq!(all.len(), 7);
        assert!(has_room(&all, 8) && has_room(&all, 32) && !has_room(&all, 33));
        put(&mut block, 1, START, entry(9), b"new").expect("room");
        assert_eq!(names(&block)[3], b"new");
    }

    #[test]
    fn a_removed_first_entry_stays_as_a_free_record() {
        let mut block = full();
        let all = records(&block, 1, START..512).expect("sound");
        remove_record(&mut block, &all, 0);
        let all = records(&block, 1, START..512).expect("sound");
        assert!(all.len() == 8 && all[0].is_free());
        put(&mut block, 1, START, entry(9), b"first").expect("room");
        assert_eq!(names(&block)[0], b"first");
        assert_eq!(names(&block).len(), 8);
    }

    #[test]
    fn a_block_is_compacted_for_a_long_name() {
        let mut block = full();
        for place in [1, 2, 3] {
            let all = records(&block, 1, START..512).expect("sound");
            remove_record(&mut block, &all, place);
        }
        let name = [b'n'; 100];
        put(&mut block, 1, START, entry(9), &name).expect("room");
        let names = names(&block);
        assert_eq!((names.len(), &names[5][..]), (6, &name[..]));
    }

    #[test]
    fn a_block_without_entries_is_one_free_record() {
        let mut block = [0xff; 512];
        fill::<&[u8]>(&mut block, START, &[]);
        let all = records(&block, 1, START..512).expect("sound");
        assert!(all.len() == 1 && all[0].is_free() && has_room(&all, 255));
    }

    #[test]
    fn records_with_invalid_lengths_are_refused() {
        for (at, value) in [(20, 0), (20, 47), (20, 512), (22, 0), (22, 9)] {
            let mut block = full();
            crate::gfs2::disk::fields::put_u16(&mut block, START + at, value);
            assert!(
                records(&block, 1, START..512).is_err(),
                "{value} at byte {at}"
            );
        }
    }
}
