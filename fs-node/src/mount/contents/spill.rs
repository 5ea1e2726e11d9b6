//! Keeps the data of waiting writes in a temporary file on this host, if their memory budget is used up.
//!
//! FUSE delivers a write together with its data, and delivers all requests through one queue. So the daemon cannot
//! leave a write in the kernel without leaving all later requests there too. But writes can wait for hours, for example
//! if a dead node holds their file's glock. The daemon therefore *spills* their data to a file, as a database does with
//! a large sort, and reads the data back when the write can run.
//!
//! The file has no name, and need not survive a crash: a program has no promise that a spilled write is durable.

use std::fs::File;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::{env, io};

use fs_core::limits::PAGE_BYTES;
use parking_lot::Mutex;
use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate, statfs};

use crate::mount::reply::{EIO, Errno};

/// The limit on the spilled data of a process. A virtual machine has at most 1 GiB in flight on one of its disks.
const SPILLED_BYTES_MAX: usize = 4 << 30;

/// Each write gets a *slot* of this size in a sparse file. It is the size of the largest write.
const SLOT_BYTES: usize = 1 << 20;

/// The process's spill file. It is created before the first mount, which might cover its directory.
static SPILL: LazyLock<Option<Arc<Spill>>> = LazyLock::new(|| {
    let chosen = env::var_os("TMPDIR").map(PathBuf::from);
    let mut directories = chosen.into_iter().chain([PathBuf::from("/var/tmp")]);
    let file = directories.find_map(|it| create_on_disk(&it))?;
    Some(Spill::new(file, SPILLED_BYTES_MAX))
});

/// Creates a temporary file, unless it would use memory, or writing to it might need this daemon.
fn create_on_disk(directory: &Path) -> Option<File> {
    const RAMFS_MAGIC: u32 = 0x8584_58f6;
    let unsuitable = [
        libc::TMPFS_MAGIC as u32,
        RAMFS_MAGIC,
        libc::FUSE_SUPER_MAGIC as u32,
    ];
    if unsuitable.contains(&(statfs(directory).ok()?.f_type as u32)) {
        return None;
    }
    tempfile::tempfile_in(directory).ok()
}

pub(super) struct Spill {
    file: File,
    bytes_max: usize,
    slots: Mutex<Slots>,
}

#[derive(Default)]
struct Slots {
    /// The space of the used slots, in whole pages.
    bytes: usize,
    count: u64,
    free: Vec<u64>,
}

impl Spill {
    /// Returns the process's spill file, or `None` if the host has no suitable directory.
    pub(super) fn of_process() -> Option<Arc<Self>> {
        SPILL.clone()
    }

    fn new(file: File, bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            file,
            bytes_max,
            slots: Mutex::default(),
        })
    }

    /// Stores the data of the FUSE request with the id `request`.
    pub(super) fn store(self: &Arc<Self>, request: u64, data: &[u8]) -> io::Result<Spilled> {
        assert!(data.len() <= SLOT_BYTES, "a write fits into a slot");
        let (mut slots, space) = (self.slots.lock(), space_for(data.len()));
        if slots.bytes + space > self.bytes_max {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        slots.bytes += space;
        let slot = slots.free.pop().unwrap_or(slots.count);
        slots.count = slots.count.max(slot + 1);
        drop(slots);
        let spilled = Spilled {
            of: Arc::clone(self),
            slot,
            len: data.len(),
            request,
        };
        self.file.write_all_at(data, spilled.offset())?;
        // This starts the write-back. Dirty pages count towards the daemon's cgroup, and cannot be reclaimed.
        let len = NonZeroU64::new(space as u64);
        let _ = fadvise(&self.file, spilled.offset(), len, Advice::DontNeed);
        Ok(spilled)
    }
}

fn space_for(len: usize) -> usize {
    len.max(1).next_multiple_of(PAGE_BYTES)
}

/// The data of one write in the spill file. Dropping it frees the slot.
pub(crate) struct Spilled {
    of: Arc<Spill>,
    slot: u64,
    pub(super) len: usize,
    pub(super) request: u64,
}

impl Spilled {
    const fn offset(&self) -> u64 {
        self.slot * SLOT_BYTES as u64
    }

    /// Reads the data into `to`, which has their length. This may wait for the host's disk.
    pub(super) fn load(self, to: &mut [u8]) -> Result<(), Errno> {
        let read = self.of.file.read_exact_at(to, self.offset());
        read.map_err(|error| {
            tracing::error!(%error, "a write fails, because its data cannot be read back from the temporary file; check the host's disk");
            EIO
        })
    }
}

impl Drop for Spilled {
    fn drop(&mut self) {
        let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        // After a failure, the slot keeps its blocks for its next use.
        let _ = fallocate(&self.of.file, punch, self.offset(), SLOT_BYTES as u64);
        let mut slots = self.of.slots.lock();
        slots.bytes -= space_for(self.len);
        slots.free.push(self.slot);
        if slots.bytes == 0 {
            *slots = Slots::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_spill_file_refuses_data_until_a_slot_is_free() {
        let spill = Spill::new(tempfile::tempfile().unwrap(), SLOT_BYTES + PAGE_BYTES);
        let load = |spilled: Spilled| {
            let mut data = vec![0; spilled.len];
            spilled.load(&mut data).unwrap();
            data
        };
        let large = vec![1; SLOT_BYTES];
        let first = spill.store(1, &large).unwrap();
        let second = spill.store(2, b"second").unwrap();
        assert!(spill.store(3, b"third").is_err());
        assert!(load(first) == large);
        let third = spill.store(3, b"third").unwrap();
        assert_eq!(third.slot, 0);
        assert_eq!([load(second), load(third)], [&b"second"[..], b"third"]);
    }
}
