//! An undo log of the writes since the device's last flush. A test kills all nodes and undoes some of the writes, to
//! simulate a power failure on a disk with a volatile cache.
//!
//! The nodes of a volume share a directory. Its file `flushes` grows by a byte with each flush, because a flush by any
//! node empties the disk's whole cache. Each node has a file `writes.*` with an entry for each write: four
//! little-endian 64-bit numbers, followed by the old bytes. The numbers are the length of `flushes`, the time in
//! nanoseconds, the offset on the device, and the number of bytes.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::locked;
use crate::store::{Store, read_block};

#[derive(Debug)]
pub(super) struct Unflushed {
    directory: PathBuf,
    name: String,
    /// The number of flushes before the entries in this node's file.
    flushes: Mutex<u64>,
}

impl Unflushed {
    /// Starts an undo log if `GLOCKWORK_UNFLUSHED` names a directory.
    pub(super) fn if_wanted() -> Option<Self> {
        Some(Self {
            directory: std::env::var_os("GLOCKWORK_UNFLUSHED")?.into(),
            name: format!("writes.{:016x}", rand::random::<u64>()),
            flushes: Mutex::new(0),
        })
    }

    fn open(&self, name: &str) -> io::Result<File> {
        let path = self.directory.join(name);
        let file = File::options()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(&path);
        file.map_err(|error| {
            let why = format!("GLOCKWORK_UNFLUSHED: {}: {error}", path.display());
            io::Error::new(error.kind(), why)
        })
    }

    /// Records the bytes that a write is about to replace.
    pub(super) fn before_write(&self, store: &dyn Store, at: u64, len: usize) -> io::Result<()> {
        let mut recorded = locked(&self.flushes);
        // Read the flush count first, so that no entry has bytes from before the flush that it names.
        let flushes = self.open("flushes")?.metadata()?.len();
        let old = read_block(store, at, len)?;
        let mut file = self.open(&self.name)?;
        if std::mem::replace(&mut *recorded, flushes) != flushes {
            file.set_len(0)?;
        }
        let time = SystemTime::now().duration_since(UNIX_EPOCH);
        let head = [
            flushes,
            time.unwrap_or_default().as_nanos() as u64,
            at,
            len as u64,
        ];
        file.write_all(&[head.map(u64::to_le_bytes).as_flattened(), &old].concat())
    }

    pub(super) fn after_flush(&self) -> io::Result<()> {
        self.open("flushes")?.write_all(b".")
    }
}
