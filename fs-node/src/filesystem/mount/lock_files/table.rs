//! The table of the names that running processes have created exclusively. `mod.rs` explains its purpose.
//!
//! A process can outlive the daemon, and continue on the mount that systemd makes next. So each record has a fixed
//! *slot*, and is also written to that slot of a local file, the *copy*, which lasts until the host reboots.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use fs_core::gfs2::disk::Inum;
use fs_core::gfs2::limits::NAME_BYTES_MAX;

/// The limit on all records, which take 5 MiB in the copy.
const RECORDS_MAX: usize = 1 << 14;

/// How many of a process's oldest records are kept, and how many of its newest. A program takes its lock either before
/// it creates many files, as `git checkout` does, or at any time in a long life, as a mail server does.
const KEPT_AT_EACH_END: usize = 128;

/// A slot of the copy has seven numbers and the name. The last number is the name's length, which is 0 in a free slot.
const NUMBERS_BYTES: usize = 7 * 8;
const SLOT_BYTES: usize = NUMBERS_BYTES + NAME_BYTES_MAX + 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) id: u32,
    /// The start time, in clock ticks since the boot.
    pub(super) started: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) directory: Inum,
    pub(super) name: Vec<u8>,
    pub(super) inode: Inum,
    pub(super) creator: Process,
}

struct Creator {
    process: Process,
    /// The slots of its records, from the oldest to the newest.
    slots: Vec<usize>,
    is_barred: bool,
}

#[derive(Default)]
pub(super) struct Table {
    slots: Vec<Option<Record>>,
    free: Vec<usize>,
    /// The slots by directory and name. A lost name is missing here, so that its record stays until its process ends.
    by_name: HashMap<(u64, Vec<u8>), usize>,
    creators: HashMap<u32, Creator>,
    copy: Option<(PathBuf, File)>,
    has_warned: bool,
}

impl Table {
    /// Returns whether [`Self::records`] lists nothing.
    pub(super) fn is_empty(&self) -> bool {
        self.creators.values().all(|it| it.is_barred)
    }

    pub(super) fn is_full(&self) -> bool {
        self.free.is_empty() && self.slots.len() >= RECORDS_MAX
    }

    /// Lists the records of the processes that are not barred.
    pub(super) fn records(&self) -> Vec<Record> {
        let creators = self.creators.values().filter(|it| !it.is_barred);
        let slots = creators.flat_map(|it| &it.slots);
        slots.flat_map(|&slot| self.slots[slot].clone()).collect()
    }

    pub(super) fn processes(&self) -> Vec<Process> {
        self.creators.values().map(|it| it.process).collect()
    }

    pub(super) fn process(&self, id: u32) -> Option<Process> {
        self.creators.get(&id).map(|it| it.process)
    }

    pub(super) fn is_barred(&self, id: u32) -> bool {
        self.creators.get(&id).is_some_and(|it| it.is_barred)
    }

    pub(super) fn has_barred(&self) -> bool {
        self.creators.values().any(|it| it.is_barred)
    }

    pub(super) fn insert(&mut self, record: Record) {
        self.remove_name(record.directory.address, &record.name);
        let slots = self.creators.get(&record.creator.id).map(|it| &it.slots);
        if let Some(slots) = slots.filter(|it| it.len() >= 2 * KEPT_AT_EACH_END) {
            self.clear(slots[KEPT_AT_EACH_END]);
        }
        if self.is_full() {
            return self.warn(&format!(
                "running programs have created {RECORDS_MAX} names"
            ));
        }
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.write(slot, &encode(&record));
        self.fill(slot, record);
    }

    fn fill(&mut self, slot: usize, record: Record) {
        let creator = self.creators.entry(record.creator.id).or_insert(Creator {
            process: record.creator,
            slots: Vec::new(),
            is_barred: false,
        });
        creator.slots.push(slot);
        let key = (record.directory.address, record.name.clone());
        self.by_name.insert(key, slot);
        self.slots[slot] = Some(record);
    }

    pub(super) fn remove_name(&mut self, directory: u64, name: &[u8]) {
        if let Some(&slot) = self.by_name.get(&(directory, name.to_vec())) {
            self.clear(slot);
        }
    }

    /// Removes a record, unless another record has replaced it.
    pub(super) fn remove(&mut self, record: &Record) {
        if let Some(slot) = self.slot_of(record) {
            self.clear(slot);
        }
    }

    fn slot_of(&self, record: &Record) -> Option<usize> {
        let mut slots = self.creators.get(&record.creator.id)?.slots.iter().copied();
        slots.find(|&slot| self.slots[slot].as_ref() == Some(record))
    }

    /// Bars the creator of a lost name. Returns false if that process was barred already.
    pub(super) fn bar(&mut self, record: &Record) -> bool {
        let Some(slot) = self.slot_of(record) else {
            return false;
        };
        self.unlist(slot, record);
        let creator = self.creators.get_mut(&record.creator.id);
        creator.is_some_and(|it| !std::mem::replace(&mut it.is_barred, true))
    }

    pub(super) fn drop_process(&mut self, process: Process) {
        let creator = (self.creators.get(&process.id)).filter(|it| it.process == process);
        for slot in creator.map(|it| it.slots.clone()).unwrap_or_default() {
            self.clear(slot);
        }
    }

    fn unlist(&mut self, slot: usize, record: &Record) {
        let key = (record.directory.address, record.name.clone());
        if self.by_name.get(&key) == Some(&slot) {
            self.by_name.remove(&key);
        }
    }

    fn clear(&mut self, slot: usize) {
        let record = self.slots[slot].take().expect("the slot is in use");
        self.unlist(slot, &record);
        let creator = self
            .creators
            .get_mut(&record.creator.id)
            .expect("`fill` adds it");
        creator.slots.retain(|&it| it != slot);
        if creator.slots.is_empty() {
            self.creators.remove(&record.creator.id);
        }
        self.free.push(slot);
        self.write(slot, &[0; SLOT_BYTES]);
    }

    fn write(&mut self, slot: usize, bytes: &[u8; SLOT_BYTES]) {
        let Some((path, file)) = &self.copy else {
            return;
        };
        if let Err(error) = file.write_all_at(bytes, (slot * SLOT_BYTES) as u64) {
            self.warn(&format!("{}: {error}", path.display()));
        }
    }

    fn warn(&mut self, why: &str) {
        if !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                why,
                "the mount cannot record all lock files, so a program may lose one without an error if this node dies"
            );
        }
    }

    /// Reads the records of an earlier daemon into this empty table, and keeps the copy in `path` from now on.
    pub(super) fn open_copy(&mut self, path: &Path) -> io::Result<()> {
        let mut options = File::options();
        let file = options.read(true).write(true).create(true).truncate(false);
        let (mut file, mut bytes) = (file.open(path)?, Vec::new());
        file.read_to_end(&mut bytes)?;
        for (slot, bytes) in bytes.as_chunks().0.iter().enumerate() {
            self.slots.push(None);
            match decode(bytes) {
                Some(record) => self.fill(slot, record),
                None => self.free.push(slot),
            }
        }
        self.copy = Some((path.to_owned(), file));
        Ok(())
    }

    pub(super) fn remove_copy(&mut self) {
        if let Some((path, _)) = self.copy.take() {
            let _ = fs::remove_file(path);
        }
    }
}

fn encode(record: &Record) -> [u8; SLOT_BYTES] {
    let numbers = [
        record.directory.formal,
        record.directory.address,
        record.inode.formal,
        record.inode.address,
        record.creator.id.into(),
        record.creator.started,
        record.name.len() as u64,
    ];
    let mut bytes = [0; SLOT_BYTES];
    bytes[..NUMBERS_BYTES].copy_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
    bytes[NUMBERS_BYTES..][..record.name.len()].copy_from_slice(&record.name);
    bytes
}

fn decode(bytes: &[u8; SLOT_BYTES]) -> Option<Record> {
    let number = |nth: usize| u64::from_le_bytes(bytes.as_chunks().0[nth]);
    let inum = |nth| Inum {
        formal: number(nth),
        address: number(nth + 1),
    };
    let name = bytes[NUMBERS_BYTES..].get(..number(6) as usize);
    Some(Record {
        directory: inum(0),
        name: name.filter(|it| !it.is_empty())?.to_vec(),
        inode: inum(2),
        creator: Process {
            id: number(4) as u32,
            started: number(5),
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(process: u32, name: usize) -> Record {
        let inum = |address| Inum { formal: 1, address };
        Record {
            directory: inum(7),
            name: name.to_string().into_bytes(),
            inode: inum(u64::from(process) << 32 | name as u64),
            creator: Process {
                id: process,
                started: 5,
            },
        }
    }

    #[test]
    fn a_process_keeps_its_oldest_and_its_newest_records() {
        let mut table = Table::default();
        (0..1000).for_each(|name| table.insert(record(1, name)));
        let kept = (0..1000).filter(|&name| table.slot_of(&record(1, name)).is_some());
        assert!(kept.eq((0..KEPT_AT_EACH_END).chain(1000 - KEPT_AT_EACH_END..1000)));
        (0..2 * RECORDS_MAX).for_each(|name| table.insert(record(name as u32 + 2, name + 1000)));
        assert_eq!(table.records().len(), RECORDS_MAX);
    }

    #[test]
    fn a_lost_name_stays_in_the_copy_although_another_process_creates_it_again() {
        let directory = tempfile::tempdir().unwrap();
        let (path, mut table) = (directory.path().join("copy"), Table::default());
        table.open_copy(&path).unwrap();
        (0..2).for_each(|name| table.insert(record(1, name)));
        assert!(table.bar(&record(1, 0)));
        table.remove_name(7, b"1");
        table.insert(record(2, 0));
        assert_eq!([1, 2].map(|id| table.is_barred(id)), [true, false]);

        let mut next = Table::default();
        next.open_copy(&path).unwrap();
        let mut records = next.records();
        records.sort_by_key(|it| it.creator.id);
        assert_eq!(records, [record(1, 0), record(2, 0)]);
        records.iter().for_each(|it| next.drop_process(it.creator));
        assert!(next.is_empty() && next.processes().is_empty());
    }
}
