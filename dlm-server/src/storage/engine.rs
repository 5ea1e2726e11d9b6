//! A lock server's Raft storage on disk: the log in `raft-engine` files, an identity file, and the *mark*, a file that
//! counts the durable batches of writes. Each batch also stores a *record*, with that count and the log's digests.
//!
//! The engine is configured to tolerate a torn tail, because its stricter mode would refuse to open after an ordinary
//! crash. It therefore truncates the last file at the first bad checksum, even if acknowledged batches follow. Opening
//! detects that loss, because the last record then counts fewer batches than the mark (see [`storage`](super)).

use std::fs;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dlm_server_lib::storage::note;
use raft::eraftpb::Entry;
use raft_engine::{
    Command, Config, Engine, Error, LogBatch, MessageExt, ReadableSize, RecoveryMode,
};

use super::draft::{self, Draft};
use super::files::Files;
use super::identity::{self, Identity};
use super::mark::{self, Mark};
use super::summary::{LogSummary, Record};
use super::{Founding, Snapshot, Storage, StorageError, Stored, Write};

/// The directory of the engine's files.
const LOG: &str = "log";

/// The engine can keep many logs; the server uses one.
const GROUP: u64 = 1;

const RECORD_KEY: &[u8] = b"record";
const SNAPSHOT_KEY: &[u8] = b"snapshot";

/// Size limits for the engine's files.
#[derive(Clone, Copy, Debug)]
struct Sizes {
    /// The target size of one file, in bytes.
    file: u64,
    /// The total size in bytes at which the engine removes files without live entries and compacts the others.
    files: u64,
}

/// The log is short and its entries are small, so a typical log fits many times over.
///
/// The engine checks the total only after a snapshot, and preallocates the newest file in steps of 2 MiB. The directory
/// therefore grows to about 66 MiB, plus whatever is written until the next snapshot.
const SIZES: Sizes = Sizes {
    file: 4 << 20,
    files: 64 << 20,
};

/// An open server directory.
pub struct EngineStorage {
    dir: PathBuf,
    engine: Engine<Files>,
    files: Files,
    mark: Mark,
    summary: LogSummary,
    /// Whether a write has failed, after which all writes are refused.
    poisoned: bool,
}

impl std::fmt::Debug for EngineStorage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EngineStorage")
            .field("dir", &self.dir)
            .finish_non_exhaustive()
    }
}

struct Entries;

impl MessageExt for Entries {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

impl EngineStorage {
    /// Creates a new server's storage in a directory that is empty or holds this server's `Draft` (its preliminary
    /// identity file). A crash midway leaves a directory without an identity, which cannot be opened. If it has a
    /// draft, creation can be repeated.
    ///
    /// # Errors
    /// [`StorageError::Exists`] if the directory contains anything else, and I/O errors.
    pub fn create(dir: &Path, identity: Identity, founding: Founding) -> Result<(), StorageError> {
        Self::create_on(dir, identity, founding, SIZES, Files::default())
    }

    fn create_on(
        dir: &Path,
        identity: Identity,
        founding: Founding,
        sizes: Sizes,
        files: Files,
    ) -> Result<(), StorageError> {
        let failed = |source| StorageError::io(format!("cannot create {}", dir.display()), source);
        fs::create_dir_all(dir).map_err(failed)?;
        let server_identity = identity.server_identity;
        let draft = Draft {
            server: identity.server,
            server_identity,
        };
        let found = Draft::load(dir)?;
        if found == Some(draft) {
            remove_half_made(dir).map_err(failed)?;
        }
        let in_use = found.is_some_and(|found| found != draft);
        if in_use || !draft::is_alone(dir).map_err(failed)? {
            let dir = dir.to_owned();
            return Err(StorageError::Exists { dir });
        }
        let mut storage = Self {
            dir: dir.to_owned(),
            engine: open_engine(dir, sizes, &files)?,
            mark: Mark::create(dir, server_identity, &files)?,
            files,
            summary: LogSummary::new(server_identity),
            poisoned: false,
        };
        storage.write(&founding.write(&identity))?;
        note::write(dir, identity::FILE, &identity.render())?;
        Draft::remove(dir)
    }

    /// Opens a server's storage and returns everything that it has acknowledged.
    ///
    /// # Errors
    /// Fails if anything is missing or damaged; see [`storage`](super).
    pub fn open(dir: &Path) -> Result<(Self, Stored), StorageError> {
        Self::open_on(dir, SIZES, Files::default())
    }

    fn open_on(dir: &Path, sizes: Sizes, files: Files) -> Result<(Self, Stored), StorageError> {
        let identity = Identity::load(dir)?;
        Draft::remove(dir)?;
        let (mark, marked) = Mark::open(dir, identity.server_identity)?;
        let corrupt = |what: String| StorageError::Corrupt {
            dir: dir.to_owned(),
            what,
        };
        let log = dir.join(LOG);
        if !log.is_dir() {
            return Err(StorageError::Missing { file: log });
        }
        let engine = open_engine(dir, sizes, &files)?;
        let truncated = |found| StorageError::Truncated {
            dir: dir.to_owned(),
            found,
            marked,
        };
        let record = engine.get(GROUP, RECORD_KEY).ok_or_else(|| truncated(0))?;
        let record = Record::decode(&record)
            .ok_or_else(|| corrupt("its record is not readable".to_owned()))?;
        if record.identity != identity.server_identity.0 {
            return Err(StorageError::Mixed {
                dir: dir.to_owned(),
                what: "the log belongs to another server identity".to_owned(),
            });
        }
        if record.batches < marked {
            return Err(truncated(record.batches));
        }
        let found = read(&engine, &record);
        // Report I/O errors first: a failed read does not mean that the log is corrupt.
        checked(dir, &files, "cannot read the log", Ok(()))?;
        let (snapshot, entries) = found.map_err(corrupt)?;
        let (summary, stored) =
            LogSummary::check(record, identity, snapshot, entries).map_err(corrupt)?;
        // The previous process's unsynced writes count as durable from here on. `Files` synced each file before it was
        // read; the engine's own `sync` does nothing.
        let synced = files.sync_directory(&log);
        synced.map_err(|source| StorageError::of_disk(dir, "cannot sync the log", source))?;
        mark.set(record.batches, &files)?;
        let storage = Self {
            dir: dir.to_owned(),
            engine,
            files,
            mark,
            summary,
            poisoned: false,
        };
        storage.drop_leftovers()?;
        Ok((storage, stored))
    }

    /// Drops all of the engine's entries if the log that the record describes is empty or ends at another index. Such
    /// entries are stale, and would block the next append, because the engine allows no gap between indexes.
    fn drop_leftovers(&self) -> Result<(), StorageError> {
        let log = self.summary.record().log();
        match self.engine.last_index(GROUP) {
            Some(last) if last != *log.end() || log.is_empty() => {
                let mut batch = LogBatch::default();
                let index = last + 1;
                batch.add_command(GROUP, Command::Compact { index });
                let written = self.engine.write(&mut batch, true).map(drop);
                checked(&self.dir, &self.files, "cannot write the log", written)
            }
            _ => Ok(()),
        }
    }

    fn batch(&self, write: &Write) -> Result<LogBatch, Error> {
        let mut batch = LogBatch::default();
        if let Some(snapshot) = &write.snapshot {
            batch.put(GROUP, SNAPSHOT_KEY.to_vec(), snapshot.encode())?;
        }
        if write.restart.is_some() {
            let last = self.engine.last_index(GROUP).unwrap_or_default();
            let index = last + 1;
            batch.add_command(GROUP, Command::Compact { index });
        }
        if let Some(base) = write.compact {
            let index = base.index + 1;
            batch.add_command(GROUP, Command::Compact { index });
        }
        batch.add_entries::<Entries>(GROUP, &write.entries)?;
        let record = self.summary.record().encode();
        batch.put(GROUP, RECORD_KEY.to_vec(), record)?;
        Ok(batch)
    }

    fn try_write(&self, write: &Write) -> Result<(), StorageError> {
        let (dir, files) = (&self.dir, &self.files);
        // Old files may be removed only once the batch that replaces them is durable.
        let frees_files = write.restart.is_some() || write.compact.is_some();
        let sync = write.sync || frees_files;
        let batch = self.batch(write);
        let written = batch.and_then(|mut batch| self.engine.write(&mut batch, sync));
        checked(dir, files, "cannot write the log", written)?;
        if sync {
            self.mark.set(self.summary.record().batches, files)?;
        }
        if frees_files {
            let purged = self.engine.purge_expired_files();
            checked(dir, files, "cannot remove old files of the log", purged)?;
        }
        Ok(())
    }
}

impl Storage for EngineStorage {
    fn write(&mut self, write: &Write) -> Result<(), StorageError> {
        if self.poisoned {
            let dir = self.dir.clone();
            return Err(StorageError::Poisoned { dir });
        }
        self.summary.take(write);
        let result = self.try_write(write);
        self.poisoned = result.is_err();
        result
    }
}

fn open_engine(dir: &Path, sizes: Sizes, files: &Files) -> Result<Engine<Files>, StorageError> {
    let config = Config {
        dir: dir.join(LOG).display().to_string(),
        recovery_mode: RecoveryMode::TolerateTailCorruption,
        recovery_threads: 1,
        target_file_size: ReadableSize(sizes.file),
        purge_threshold: ReadableSize(sizes.files),
        // Without recycling, stale entries cannot reappear from a reused file.
        enable_log_recycle: false,
        ..Config::default()
    };
    // If a file in the middle is missing, the engine panics while it rebuilds its tables.
    let open = || Engine::open_with_file_system(config, Arc::new(files.clone()));
    let opened = catch_unwind(AssertUnwindSafe(open));
    checked(dir, files, "cannot open the log", Ok(()))?;
    match opened {
        Ok(Ok(engine)) => Ok(engine),
        Ok(Err(Error::Other(error))) if error.to_string().contains("lock") => {
            let dir = dir.to_owned();
            Err(StorageError::Open { dir })
        }
        Ok(Err(Error::Io(source))) => {
            Err(StorageError::of_disk(dir, "cannot open the log", source))
        }
        Ok(Err(error)) => Err(StorageError::Corrupt {
            dir: dir.to_owned(),
            what: error.to_string(),
        }),
        Err(_) => Err(StorageError::Corrupt {
            dir: dir.to_owned(),
            what: "its files are inconsistent".to_owned(),
        }),
    }
}

/// Removes the remains of an interrupted creation. The draft still exists, so the storage was never opened and has
/// acknowledged nothing.
fn remove_half_made(dir: &Path) -> io::Result<()> {
    if dir.join(identity::FILE).exists() {
        return Ok(());
    }
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if draft::is_temporary(&entry.file_name(), identity::FILE) {
            fs::remove_file(entry.path())?;
        }
    }
    let removals = [
        fs::remove_dir_all(dir.join(LOG)),
        fs::remove_file(dir.join(mark::FILE)),
    ];
    for removal in removals {
        match removal {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Reads the snapshot and the entries that `record` describes.
fn read(engine: &Engine<Files>, record: &Record) -> Result<(Option<Snapshot>, Vec<Entry>), String> {
    let snapshot = match engine.get(GROUP, SNAPSHOT_KEY) {
        None => None,
        Some(bytes) => {
            let snapshot = Snapshot::decode(&bytes);
            Some(snapshot.ok_or_else(|| "its snapshot is not readable".to_owned())?)
        }
    };
    let log = record.log();
    let mut entries = Vec::new();
    if !log.is_empty() {
        let read = AssertUnwindSafe(|| {
            engine.fetch_entries_to::<Entries>(
                GROUP,
                *log.start(),
                *log.end() + 1,
                None,
                &mut entries,
            )
        });
        match catch_unwind(read) {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => return Err(error.to_string()),
            Err(_) => return Err("its entries do not match its files".to_owned()),
        }
    }
    Ok((snapshot, entries))
}

/// Returns the engine's result, unless a file operation failed: the engine does not see every failure.
fn checked<T>(
    dir: &Path,
    files: &Files,
    what: &str,
    result: Result<T, Error>,
) -> Result<T, StorageError> {
    let result = result.map_err(|error| match error {
        Error::Io(source) => source,
        other => io::Error::other(other.to_string()),
    });
    files
        .check()
        .and(result)
        .map_err(|source| StorageError::of_disk(dir, what, source))
}

#[cfg(test)]
mod tests;
