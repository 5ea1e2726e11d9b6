//! The mark: a file that counts the durable batches of writes to the Raft log, to detect a truncated log.
//!
//! It has two *places* for the count, each in its own sector. The count's parity selects the place, and a torn write
//! leaves the other intact. The mark is written and synced after the batch and before the acknowledgement. So it counts
//! no more batches than are durable, and no fewer than were acknowledged.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::StorageError;
use super::files::Files;
use super::format::digest;
use dlm_machine::members::ServerIdentity;

pub(super) const FILE: &str = "mark";

/// One sector, which a disk normally writes atomically. Otherwise the digest detects the torn write.
const PLACE_BYTES: usize = 512;

/// The file, open for writing.
#[derive(Debug)]
pub(super) struct Mark {
    file: File,
    path: PathBuf,
    identity: ServerIdentity,
}

impl Mark {
    /// Creates the file with a count of zero.
    pub(super) fn create(
        dir: &Path,
        identity: ServerIdentity,
        files: &Files,
    ) -> Result<Self, StorageError> {
        let path = dir.join(FILE);
        let failed = |source| StorageError::io(format!("cannot write {}", path.display()), source);
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true);
        let file = options.open(&path).map_err(failed)?;
        file.set_len(2 * PLACE_BYTES as u64).map_err(failed)?;
        file.sync_all().map_err(failed)?;
        let mark = Self {
            file,
            path,
            identity,
        };
        mark.set(0, files)?;
        Ok(mark)
    }

    /// Opens the file and reads the mark.
    pub(super) fn open(dir: &Path, identity: ServerIdentity) -> Result<(Self, u64), StorageError> {
        let path = dir.join(FILE);
        let mut options = OpenOptions::new();
        let file = match options.read(true).write(true).open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(StorageError::Missing { file: path });
            }
            Err(source) => {
                let what = format!("cannot open {}", path.display());
                return Err(StorageError::io(what, source));
            }
        };
        let mark = Self {
            file,
            path,
            identity,
        };
        let failed = |source| StorageError::of_disk(dir, "cannot read the mark", source);
        let found = [mark.read(0).map_err(failed)?, mark.read(1).map_err(failed)?];
        match found.into_iter().flatten().max() {
            Some(batches) => Ok((mark, batches)),
            None => Err(StorageError::Corrupt {
                dir: dir.to_owned(),
                what: "no copy of its mark is readable".to_owned(),
            }),
        }
    }

    /// Durably records that `batches` batches are on disk.
    pub(super) fn set(&self, batches: u64, files: &Files) -> Result<(), StorageError> {
        let mut place = [0; PLACE_BYTES];
        let body = self.body(batches);
        place[..body.len()].copy_from_slice(&body);
        let at = batches % 2 * PLACE_BYTES as u64;
        let write = || {
            self.file.write_all_at(&place, at)?;
            files.sync(&self.file, &self.path)
        };
        let dir = self.path.parent().unwrap_or(&self.path);
        write().map_err(|source| StorageError::of_disk(dir, "cannot write the mark", source))
    }

    fn body(&self, batches: u64) -> [u8; 32] {
        let mut body = [0; 32];
        body[..8].copy_from_slice(&batches.to_le_bytes());
        body[8..24].copy_from_slice(&self.identity.0.to_le_bytes());
        let check = digest(1, &body[..24]);
        body[24..].copy_from_slice(&check.to_le_bytes());
        body
    }

    fn read(&self, place: u64) -> io::Result<Option<u64>> {
        let mut body = [0; 32];
        let at = place * PLACE_BYTES as u64;
        match self.file.read_exact_at(&mut body, at) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            read => read?,
        }
        let batches = body.first_chunk().copied().map(u64::from_le_bytes);
        Ok(batches.filter(|batches| self.body(*batches) == body))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_torn_mark_falls_back_to_the_previous_count() {
        let dir = tempfile::tempdir().expect("a directory");
        let identity = ServerIdentity(5);
        let files = Files::default();
        let mark = Mark::create(dir.path(), identity, &files).expect("created");
        (1..=7).for_each(|batches| mark.set(batches, &files).expect("set"));
        let open = |identity| Mark::open(dir.path(), identity).map(|(_, batches)| batches);
        assert_eq!(open(identity).expect("opened"), 7);
        assert!(open(ServerIdentity(6)).is_err(), "another disk's mark");
        mark.file
            .write_all_at(&[9], PLACE_BYTES as u64)
            .expect("written");
        assert_eq!(open(identity).expect("opened"), 6);
        mark.file.write_all_at(&[9], 0).expect("written");
        assert!(open(identity).is_err());
    }
}
