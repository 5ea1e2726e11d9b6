//! Simulates a shared disk with a volatile write cache, for the power failure tests.
//!
//! A real power failure loses some of the writes since the last flush. To imitate that, the nodes keep an undo log.
//! Before each write, a node appends an entry to a file in the directory `records`. The entry consists of four numbers
//! (the count of flushes so far, the time, the offset and the length), followed by the bytes that the write replaces.
//! See `store/fault_injection/unflushed.rs`. The size of the file `flushes` is the count of flushes. A simulated power
//! failure restores some of the bytes that were replaced since the last flush.

use std::cmp::Reverse;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, symlink};
use std::path::PathBuf;

use rand::Rng;
use rand::rngs::StdRng;

use super::slot::SECTOR_BYTES;
use crate::stage::Stage;

pub(super) struct Disk {
    volume: PathBuf,
    pub(super) records: PathBuf,
}

pub(super) struct Write {
    time: u64,
    offset: u64,
    replaced: Vec<u8>,
}

impl Disk {
    pub(super) fn new(stage: &Stage) -> Self {
        let records = stage.path("unflushed");
        fs::create_dir(&records).unwrap();
        fs::write(records.join("flushes"), "").unwrap();
        let volume = stage.volume.clone();
        Self { volume, records }
    }

    /// Makes the disk keep everything in its cache from now on. No node may be mounted.
    pub(super) fn ignore_flushes(&self) {
        self.clear();
        let flushes = self.records.join("flushes");
        fs::remove_file(&flushes).unwrap();
        symlink("/dev/null", flushes).unwrap();
    }

    fn files(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(&self.records).unwrap();
        let paths = entries.map(|entry| entry.unwrap().path());
        paths.filter(|path| !path.ends_with("flushes")).collect()
    }

    fn clear(&self) {
        for path in self.files() {
            fs::remove_file(path).unwrap();
        }
    }

    /// Returns whether a node has written since the last power cut.
    pub(super) fn is_written(&self) -> bool {
        !self.files().is_empty()
    }

    pub(super) fn unflushed(&self) -> Vec<Write> {
        let flushes = fs::metadata(self.records.join("flushes")).unwrap().len();
        let mut writes = Vec::new();
        for path in self.files() {
            let bytes = fs::read(path).unwrap();
            let mut rest = &bytes[..];
            // If an entry is cut short, its write never began.
            while let Some((head, after)) = rest.split_first_chunk::<32>()
                && let [count, time, offset, len] =
                    [0, 8, 16, 24].map(|at| u64::from_le_bytes(*head[at..].first_chunk().unwrap()))
                && let Some((replaced, after)) = after.split_at_checked(len as usize)
            {
                let replaced = replaced.to_vec();
                writes.extend((count == flushes).then_some(Write {
                    time,
                    offset,
                    replaced,
                }));
                rest = after;
            }
        }
        writes
    }

    /// Undoes each unflushed write with a chance of `eighths` in 8. Below 8, it tears some writes, and undoes some in
    /// spite of a later write to the same place, as if they were reordered. All nodes must have ended.
    pub(super) fn drop_cache(&self, eighths: u32, random: &mut StdRng) {
        let volume = File::options().write(true).open(&self.volume).unwrap();
        let mut writes = self.unflushed();
        writes.sort_by_key(|write| Reverse(write.time));
        let (all, mut torn) = (writes.len(), 0);
        writes.retain(|_| random.random_ratio(eighths, 8));
        for write in &writes {
            let is_torn = eighths < 8 && random.random_ratio(1, 3);
            torn += usize::from(is_torn);
            let places = (write.offset..).step_by(SECTOR_BYTES);
            for (at, sector) in places.zip(write.replaced.chunks(SECTOR_BYTES)) {
                if !is_torn || random.random() {
                    volume.write_all_at(sector, at).unwrap();
                }
            }
        }
        let dropped = writes.len() - torn;
        println!("of {all} unflushed writes, {dropped} are dropped and {torn} torn");
        self.clear();
    }
}
