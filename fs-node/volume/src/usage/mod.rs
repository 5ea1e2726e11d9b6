//! Detects which processes on this host use a volume, so that, for example, mkfs refuses one that is mounted.
//!
//! A lock on the volume's file is not enough: a loop device, a second device file and a container's own `/dev` all lead
//! to the same blocks through other inodes. So each process also sets *marks*: locks on bytes of its own memory file,
//! whose offsets encode which blocks it uses and how. `/proc/locks` shows open file description locks to every process
//! in every namespace, and the kernel drops them when their process ends.
//!
//! Each process sets its own marks before it looks for others. So if two start at once, at least one sees the other.
//!
//! Other programs know nothing of marks. A node keeps them off a block device with a [`Claim`].

mod claim;
mod handover;
mod kernel;
mod location;

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::fs::{MemfdFlags, OFlags, memfd_create};

use self::claim::Claim;
pub(crate) use self::claim::busy;
pub use self::kernel::KeptOpen;
use self::kernel::Lock;
use self::location::DeviceLocation;

/// How long to wait for a conflicting use to end: a process that was just killed may still be closing its files.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// The offset of the lock on the volume's own file, and of the first mark. Far from the ranges that other programs
/// lock.
const FIRST_BYTE: u64 = 1 << 62;

/// How a process uses a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Use {
    /// A node has it mounted, together with other nodes.
    Mount,
    /// A command writes it without taking cluster locks.
    Write,
    /// The demo reserves it for its own nodes, which have their own lock server.
    Demo,
}

impl Use {
    const ALL: [Self; 3] = [Self::Write, Self::Demo, Self::Mount];

    /// Returns the error for a process that conflicts with this use. The message says what the user can do.
    #[must_use]
    pub fn refusal(self) -> io::Error {
        let why = match self {
            Self::Mount => "a node has it mounted; stop all its nodes first",
            Self::Write => {
                "mkfs, replay or quotacheck is writing it; try again when that has ended"
            }
            Self::Demo => "fs-node demo is using it; try again when that has ended",
        };
        io::Error::new(io::ErrorKind::ResourceBusy, why)
    }
}

/// An extra mark code, after those of [`Use`]. It tells a refused process that [`Usage::begin_alone`] is the cause.
const ALONE: u64 = 3;

/// Returns the offset of the mark for a use (`code`) of the file or device that `key` identifies, or of a part of it.
const fn mark(code: u64, key: u64, is_part: bool) -> u64 {
    FIRST_BYTE | (key >> 8 << 4) | (code << 2) | ((is_part as u64) << 1)
}

/// A use of a volume that other processes respect until this is dropped.
#[derive(Debug)]
pub struct Usage {
    volume: File,
    marks: File,
    _kept: KeptOpen,
    location: DeviceLocation,
    claim: Mutex<Option<Claim>>,
}

impl Usage {
    /// Begins to use the file or block device at `path`. For [`Use::Mount`], it also claims a block device, so that the
    /// kernel refuses it to other filesystems and their tools.
    ///
    /// # Errors
    /// The [`Use::refusal`] of a conflicting use, or an I/O error: "busy" if another program has claimed the device.
    pub fn begin(path: &Path, wanted: Use) -> io::Result<Self> {
        let mut usage = Self::begin_as(path, wanted, wanted == Use::Write)?;
        let volume = usage.volume.metadata()?;
        if wanted == Use::Mount && volume.file_type().is_block_device() {
            let held = mark(
                wanted as u64,
                DeviceLocation::claim_key(volume.rdev()),
                false,
            );
            let is_marked = || Ok(usage.marks_of_others()?.contains(&held));
            let claim = Claim::take(path, &usage.volume, (&usage.marks, held), is_marked)?;
            usage.claim = Mutex::new(Some(claim));
        }
        Ok(usage)
    }

    /// Begins a mount without cluster locks, which other processes see as [`Use::Write`]. Unless `writes` is set, it
    /// needs only read permission on the volume.
    ///
    /// # Errors
    /// As [`Self::begin`].
    pub fn begin_alone(path: &Path, writes: bool) -> io::Result<Self> {
        let usage = Self::begin_as(path, Use::Write, writes)?;
        usage.set_marks(ALONE)?;
        Ok(usage)
    }

    fn begin_as(path: &Path, wanted: Use, writes: bool) -> io::Result<Self> {
        let usage = Self::open(path, writes)?;
        let until = Instant::now() + WAIT_MAX;
        while let Some(other) = usage.try_begin(wanted, writes)? {
            if Instant::now() >= until {
                if usage.is_marked(ALONE, &usage.marks_of_others()?) {
                    let why = "it is mounted with --alone or --read-only; unmount it first";
                    return Err(io::Error::new(io::ErrorKind::ResourceBusy, why));
                }
                return Err(other.refusal());
            }
            usage.end();
            // Jitter keeps two conflicting processes from retrying in lockstep.
            sleep(Duration::from_millis(u64::from(
                20 + std::process::id() % 16,
            )));
        }
        Ok(usage)
    }

    /// Returns how the volume at `path` is used on this host, if at all.
    pub fn find(path: &Path) -> io::Result<Option<Use>> {
        Self::open(path, false)?.other_use()
    }

    /// Returns whether another node or command on this host still uses the volume after a short wait.
    pub fn is_shared(&self) -> io::Result<bool> {
        let until = Instant::now() + WAIT_MAX;
        while self.other_use()?.is_some() {
            if Instant::now() >= until {
                return Ok(true);
            }
            sleep(WAIT_MAX / 20);
        }
        Ok(false)
    }

    /// Ends the use. Closing the files is not enough, because a child process that is being started may share them.
    pub fn end(&self) {
        // Drop the claim first, because a command that waits for the marks then claims the device.
        *self.claim.lock().unwrap_or_else(PoisonError::into_inner) = None;
        for file in [&self.volume, &self.marks] {
            // If the unlock fails, the file was never locked.
            let _ = kernel::unlock(file);
        }
    }

    fn open(path: &Path, writes: bool) -> io::Result<Self> {
        let volume = OpenOptions::new()
            .read(true)
            .write(writes)
            // Without this flag, opening a named pipe would block until it has a writer.
            .custom_flags(OFlags::NONBLOCK.bits().cast_signed())
            .open(path)?;
        let marks = memfd_create(c"glockwork-usage", MemfdFlags::CLOEXEC)?.into();
        Ok(Self {
            location: DeviceLocation::of(&volume)?,
            _kept: KeptOpen::new(&marks)?,
            marks,
            volume,
            claim: Mutex::default(),
        })
    }

    fn set_marks(&self, code: u64) -> io::Result<()> {
        let beneath = self.location.beneath.iter();
        let parts = beneath.map(|&key| mark(code, key, true));
        let mut marks = parts.chain([mark(code, self.location.key(), false)]);
        marks.try_for_each(|mark| kernel::lock(&self.marks, Lock::Shared, mark))
    }

    /// Sets the marks and the lock, and returns any conflicting use.
    fn try_begin(&self, wanted: Use, writes: bool) -> io::Result<Option<Use>> {
        self.set_marks(wanted as u64)?;
        let other = self.other_use()?;
        if other.is_some_and(|other| wanted != Use::Mount || other == Use::Write) {
            return Ok(other);
        }
        // This lock works without /proc, and between hosts that share the file over NFS.
        let (lock, opponent) = match writes {
            true => (Lock::Exclusive, Use::Mount),
            false => (Lock::Shared, Use::Write),
        };
        let locked = kernel::lock(&self.volume, lock, FIRST_BYTE);
        // If the filesystem does not support locks, rely on the marks alone.
        let is_taken = locked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        Ok(is_taken.then_some(opponent))
    }

    /// Returns the most exclusive use that others have marked. Two parts of the same device do not conflict.
    fn other_use(&self) -> io::Result<Option<Use>> {
        let marks = self.marks_of_others()?;
        let mut uses = Use::ALL.into_iter();
        Ok(uses.find(|&other| self.is_marked(other as u64, &marks)))
    }

    fn is_marked(&self, code: u64, marks: &[u64]) -> bool {
        let key = self.location.key();
        let beneath = self.location.beneath.iter();
        let wholes = beneath.map(|&key| mark(code, key, false));
        let mut conflicts = wholes.chain([mark(code, key, false), mark(code, key, true)]);
        conflicts.any(|mark| marks.contains(&mark))
    }

    fn marks_of_others(&self) -> io::Result<Vec<u64>> {
        let own = format!(":{}", self.marks.metadata()?.ino());
        // Read three times: the kernel generates the list a page at a time, and skips a lock if an earlier one is
        // released between two pages.
        let lists = [(); 3].map(|()| fs::read_to_string("/proc/locks").unwrap_or_default());
        let lines = lists.iter().flat_map(|list| list.lines());
        let marks = lines.filter_map(|line| {
            // A line ends with the file, the first byte and the last byte.
            let mut fields = line.split_whitespace().rev().skip(1);
            let (byte, file) = (fields.next()?.parse().ok()?, fields.next()?);
            (!file.ends_with(&own)).then_some(byte)
        });
        Ok(marks.collect())
    }
}

impl Drop for Usage {
    fn drop(&mut self) {
        self.end();
    }
}
