//! A count of a node's unconfirmed writes, which survives the node's process.
//!
//! A write that the storage has neither completed nor rejected may still reach the disk after the process has died. The
//! host may therefore attest for a crashed node only if the node had no such write. The node counts these writes in a
//! file that contains one `u64`, which the node maps into its memory.
//!
//! The file is in `/dev/shm`, and not beside the session's record. The count is meaningless after a reboot, so it need
//! not be durable. If it were on the system disk, a full or hung system disk would block the writes to the volume.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};

use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

/// The random part of the file's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Counter(pub(super) u64);

impl Counter {
    fn path(self) -> String {
        format!("/dev/shm/glockwork-writes-{:016x}", self.0)
    }

    /// Creates the file with a count of 1, which proves nothing until the node has begun to count.
    pub(super) fn create(self) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(0o600);
        let mut file = options.open(self.path())?;
        file.write_all(&1_u64.to_ne_bytes())?;
        Ok(file)
    }

    /// Returns whether the count is 0. Any user can reuse the name of a removed file, so the file must belong to
    /// `owner`.
    pub(super) fn is_zero(self, owner: u32) -> bool {
        let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
        let mut options = OpenOptions::new();
        let file = options.read(true).custom_flags(flags).open(self.path());
        let mut count = [1; size_of::<u64>()];
        file.is_ok_and(|mut file| {
            file.metadata().is_ok_and(|meta| meta.uid() == owner)
                && file.read_exact(&mut count).is_ok()
                && u64::from_ne_bytes(count) == 0
        })
    }

    pub(super) fn remove(self) {
        let _ = fs::remove_file(self.path());
    }
}
