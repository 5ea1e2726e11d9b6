//! The two programs that each simulated host runs in the availability test: a writer that shares its files with the
//! other hosts, and a database.
//!
//! The programs are threads rather than processes, because they write through the `ExpectedState`, which records their
//! writes and has to outlive them. If their host goes down, their calls fail and the programs restart.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread::sleep;
use std::time::Duration;

use rand::rngs::StdRng;

use super::hosts::Host;
use crate::fault_durability::expected::ExpectedState;

const PACE: Duration = Duration::from_millis(100);
const HURRIED_PACE: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug)]
pub(super) enum Program {
    Writer,
    Database,
}

pub(super) const PROGRAMS: [Program; 2] = [Program::Writer, Program::Database];

/// The programs of one host.
#[derive(Default)]
pub(super) struct Programs {
    pub(super) are_wanted: AtomicBool,
    /// How many of the programs have the mount open.
    pub(super) running: AtomicUsize,
    /// Whether the database writes all the time.
    pub(super) is_hurried: AtomicBool,
    /// The number of acknowledged changes of each program.
    pub(super) changes: [AtomicUsize; 2],
    pub(super) errors: Mutex<Vec<String>>,
}

impl Programs {
    /// Runs a program in the host's mount whenever there is one. The calling thread loses all its descriptors.
    pub(super) fn run(
        &self,
        program: Program,
        (number, host): (usize, &Host),
        expected: &ExpectedState,
        random: &mut StdRng,
        goes_on: impl Fn() -> bool,
    ) {
        keep_descriptors_private();
        while goes_on() {
            let mounts = host.mounts.load(SeqCst);
            let stays =
                || goes_on() && self.are_wanted.load(SeqCst) && host.mounts.load(SeqCst) == mounts;
            // Like a working directory, this handle has to stay valid while the mount waits for lock servers or gets a
            // new session without a loss.
            if let Some((_handle, root)) = stays().then(|| open_mount(&host.dir)).flatten() {
                self.running.fetch_add(1, SeqCst);
                while stays() {
                    let worked = match program {
                        Program::Writer => self.write(expected, &root, random),
                        Program::Database => self.serve(expected, &root, number, random, stays),
                    };
                    if let Err(error) = worked {
                        let text = format!("{program:?}: {error}");
                        self.errors.lock().unwrap().push(text);
                        // A new mount has replaced this one.
                        if error.kind() == io::ErrorKind::NotConnected {
                            break;
                        }
                    }
                    sleep(PACE);
                }
                self.running.fetch_sub(1, SeqCst);
            }
            sleep(PACE);
        }
    }

    fn write(&self, expected: &ExpectedState, root: &Path, random: &mut StdRng) -> io::Result<()> {
        expected.work(root, random)?;
        self.changes[Program::Writer as usize].fetch_add(1, SeqCst);
        Ok(())
    }

    /// Overwrites a file through one locked handle. Most of the time, a write is waiting to be synced.
    fn serve(
        &self,
        expected: &ExpectedState,
        root: &Path,
        number: usize,
        random: &mut StdRng,
        stays: impl Fn() -> bool,
    ) -> io::Result<()> {
        let file = expected.open_database(root, number)?;
        while stays() {
            let is_hurried = self.is_hurried.load(SeqCst);
            let before_sync = if is_hurried { HURRIED_PACE } else { PACE };
            expected.overwrite_database(root, (number, &file), random, before_sync)?;
            self.changes[Program::Database as usize].fetch_add(1, SeqCst);
        }
        Ok(())
    }
}

/// Opens a mount, and returns a path that never leads to the directory beneath it.
fn open_mount(dir: &Path) -> Option<(File, PathBuf)> {
    let handle = File::open(dir).ok()?;
    let is_mount = rustix::fs::fstatfs(&handle).ok()?.f_type == libc::FUSE_SUPER_MAGIC;
    let path = format!("/proc/thread-self/fd/{}", handle.as_raw_fd());
    is_mount.then(|| (handle, path.into()))
}

/// Gives this thread a table of descriptors of its own, with only the standard streams. Otherwise each process that the
/// test starts would close copies of the thread's files, and so block on a mount that waits for its lock servers.
fn keep_descriptors_private() {
    // SAFETY: the other threads keep their descriptors, and this one uses none of theirs.
    let result = unsafe {
        libc::syscall(
            libc::SYS_close_range,
            3,
            u32::MAX,
            libc::CLOSE_RANGE_UNSHARE,
        )
    };
    assert_eq!(result, 0, "{}", io::Error::last_os_error());
}
