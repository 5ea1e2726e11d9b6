//! System calls that the daemon makes on its own mount, for what no notification can do.
//!
//! Each runs on a new thread with a descriptor table of its own. If it shared the daemon's, a killed daemon would never
//! close `/dev/fuse`, and the thread would wait for its answer for ever. The requests by which it reaches a file are
//! answered without any glock, because the daemon may hold one that another node is waiting for.

use std::collections::HashMap;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};
use std::{io, ptr, thread};

use fs_core::gfs2::disk::Inum;
use fs_core::gfs2::limits::NAME_BYTES_MAX;
use rustix::fs::{
    AtFlags, Mode, OFlags, StatxFlags, Timespec, Timestamps, UTIME_OMIT, openat, statx, utimensat,
};
use rustix::io::Errno;
use rustix::thread::gettid;

use super::caller::{Caller, Progress, is_asleep_in};
use super::daemon::{Daemon, LOOK};
use crate::filesystem::locked;

/// The handle of a file that the daemon has opened itself. Those of programs are greater.
pub(super) const OWN_HANDLE: u64 = 0;

/// One read names at most 2 GiB.
const PROBE_BYTES: u64 = 1 << 30;

/// The running calls, by their threads.
#[derive(Default)]
pub(super) struct OwnCalls(Mutex<HashMap<u32, Arc<OwnCall>>>);

#[derive(Default)]
pub(super) struct OwnCall {
    thread: OnceLock<u32>,
    /// Whether it is to lower a size, and whether its request for that is answered.
    pub(super) lowers: bool,
    pub(super) is_answered: AtomicBool,
    /// The inode that its last lookup gave the kernel.
    pub(super) last_found: AtomicU64,
    has_ended: AtomicBool,
    has_worked: AtomicBool,
}

impl OwnCalls {
    pub(super) fn of(&self, caller: Caller) -> Option<Arc<OwnCall>> {
        locked(&self.0).get(&caller.pid).cloned()
    }
}

impl OwnCall {
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::SeqCst)
    }

    /// Returns whether it has ended with a lookup of this inode that the kernel accepted.
    pub(super) fn has_found(&self, number: u64) -> bool {
        self.has_worked.load(Ordering::SeqCst) && self.last_found.load(Ordering::SeqCst) == number
    }

    pub(super) fn has_failed(&self) -> bool {
        self.has_ended() && !self.has_worked.load(Ordering::SeqCst)
    }

    pub(super) fn is_answered(&self) -> bool {
        self.is_answered.load(Ordering::SeqCst)
    }

    /// Returns whether it waits for the kernel's lock on its file.
    pub(super) fn waits_for_file(&self) -> bool {
        let is_in_call = |&thread: &u32| is_asleep_in(thread, libc::SYS_utimensat);
        self.is_blocked() && self.thread.get().is_some_and(is_in_call) && !self.is_answered()
    }

    /// Returns whether it waits for a lock in the kernel, and not for an answer.
    pub(super) fn is_blocked(&self) -> bool {
        let is_blocked = |&thread: &u32| Progress::of(thread).is_blocked();
        self.thread.get().is_some_and(is_blocked)
    }

    /// Waits until the kernel has taken the size from the answer that was just sent.
    pub(super) fn await_applied(&self) {
        let calls = [libc::SYS_utimensat, libc::SYS_statx];
        let is_asleep = |&thread: &u32| calls.iter().any(|&call| is_asleep_in(thread, call));
        while !self.has_ended() && !self.thread.get().is_some_and(is_asleep) {
            thread::sleep(LOOK);
        }
    }
}

impl Daemon {
    /// Starts `work` with the mount's root directory.
    pub(super) fn call_self<T: Send + 'static>(
        self: &Arc<Self>,
        lowers: bool,
        work: impl FnOnce(BorrowedFd<'_>) -> io::Result<T> + Send + 'static,
    ) -> (Arc<OwnCall>, Receiver<io::Result<T>>) {
        let call = Arc::new(OwnCall {
            lowers,
            ..OwnCall::default()
        });
        let (done, result) = channel();
        // The thread must not own the daemon: dropping it there would close descriptors in the wrong table.
        let (calls, place) = (Arc::clone(&self.own_calls), self.kernel().place().clone());
        let (own, failed) = (Arc::clone(&call), done.clone());
        let run = move || {
            let thread = *own.thread.get_or_init(own_thread);
            locked(&calls.0).insert(thread, Arc::clone(&own));
            let root = leave_descriptors().and_then(|()| place.open());
            let result = root.and_then(|root| work(root.as_fd()));
            own.has_worked.store(result.is_ok(), Ordering::SeqCst);
            let _ = done.send(result);
            own.has_ended.store(true, Ordering::SeqCst);
            locked(&calls.0).remove(&thread);
        };
        if let Err(error) = thread::Builder::new().name("mount-call".into()).spawn(run) {
            let _ = failed.send(Err(error));
            call.has_ended.store(true, Ordering::SeqCst);
        }
        (call, result)
    }
}

pub(super) fn own_thread() -> u32 {
    gettid().as_raw_nonzero().get().cast_unsigned()
}

/// Gives this thread an empty descriptor table. It blocks all signals first, since their handlers use the old one.
fn leave_descriptors() -> io::Result<()> {
    // SAFETY: the set is filled before it is read. The thread owns no descriptor, and closes only copies.
    let status = unsafe {
        let mut all = std::mem::zeroed();
        libc::sigfillset(&raw mut all);
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const all, ptr::null_mut());
        libc::syscall(
            libc::SYS_close_range,
            3,
            u32::MAX,
            libc::CLOSE_RANGE_UNSHARE,
        )
    };
    checked(status).map(drop)
}

/// Opens an inode without a name, which needs `CAP_DAC_READ_SEARCH`.
fn open(root: BorrowedFd<'_>, inum: Inum, flags: i32) -> io::Result<OwnedFd> {
    /// FUSE's type of handle: the node's number in two halves, and its generation.
    const INO64_GEN: u32 = 0x81;
    let (high, low) = ((inum.address >> 32) as u32, inum.address as u32);
    let handle = [12, INO64_GEN, high, low, inum.formal as u32];
    let (call, at) = (libc::SYS_open_by_handle_at, root.as_raw_fd());
    // SAFETY: `handle` is a `struct file_handle` with the 12 bytes that it announces.
    let file = checked(unsafe { libc::syscall(call, at, handle.as_ptr(), flags) })?;
    // SAFETY: the descriptor is new.
    Ok(unsafe { OwnedFd::from_raw_fd(file as i32) })
}

/// Makes the kernel lock a file and ask for its attributes. The daemon ignores the time that this sets.
pub(super) fn ask_for_attributes(root: BorrowedFd<'_>, inum: Inum) -> io::Result<()> {
    let file = open(root, inum, libc::O_PATH)?;
    let [last_access, last_modification] =
        [0, UTIME_OMIT].map(|tv_nsec| Timespec { tv_sec: 0, tv_nsec });
    let times = Timestamps {
        last_access,
        last_modification,
    };
    match utimensat(&file, "", &times, AtFlags::EMPTY_PATH) {
        // There are no writers to keep out.
        Err(Errno::ROFS) => ask_for_size(root, inum),
        set => Ok(set?),
    }
}

/// Makes the kernel ask for a file's attributes without locking it, until it has accepted the size in an answer.
pub(super) fn ask_for_size(root: BorrowedFd<'_>, inum: Inum) -> io::Result<()> {
    let file = open(root, inum, libc::O_PATH)?;
    let size = |how| statx(&file, "", AtFlags::EMPTY_PATH | how, StatxFlags::SIZE);
    while size(AtFlags::STATX_FORCE_SYNC)?.stx_size < size(AtFlags::STATX_DONT_SYNC)?.stx_size {}
    Ok(())
}

/// Looks a name up in a directory, or in the root, until the kernel has accepted an answer and `renames` has stood
/// still meanwhile.
pub(super) fn look_up(
    root: BorrowedFd<'_>,
    directory: Option<Inum>,
    name: &[u8],
    renames: &AtomicU64,
    patience: Duration,
) -> io::Result<()> {
    let opened = directory
        .map(|inum| open(root, inum, libc::O_PATH))
        .transpose()?;
    let (directory, since) = (opened.as_ref().map_or(root, AsFd::as_fd), Instant::now());
    let open = |name: &[u8]| {
        openat(
            directory,
            name,
            OFlags::PATH | OFlags::NOFOLLOW,
            Mode::empty(),
        )
    };
    loop {
        let before = renames.load(Ordering::SeqCst);
        // No entry can have this name, so the kernel takes the directory's lock to ask for it.
        let _ = open(&[b'x'; NAME_BYTES_MAX + 1]);
        let found = match open(name) {
            Ok(_) if renames.load(Ordering::SeqCst) != before => Err(Errno::STALE),
            found => found,
        };
        match found {
            Err(Errno::STALE) if since.elapsed() < patience => thread::sleep(LOOK),
            found => return Ok(found.map(drop)?),
        }
    }
}

/// Waits until no write-back of a file's first `bytes` is under way. A direct read does that before it looks at its
/// buffer, and takes the kernel's lock on the file only if there is one.
pub(super) fn await_write_backs(root: BorrowedFd<'_>, inum: Inum, bytes: u64) -> io::Result<()> {
    let file = open(root, inum, libc::O_RDONLY)?;
    for offset in (0..bytes).step_by(PROBE_BYTES as usize) {
        let (fd, len) = (file.as_raw_fd(), PROBE_BYTES.min(bytes - offset) as usize);
        // SAFETY: nothing is mapped at address 0, so the read fails before it stores a byte.
        let read = || unsafe { libc::pread(fd, ptr::null_mut(), len, offset.cast_signed()) };
        // The error of an earlier write-back comes first, and only once.
        while checked(read() as libc::c_long)
            .is_err_and(|error| matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT)))
        {
        }
    }
    Ok(())
}

fn checked(status: libc::c_long) -> io::Result<libc::c_long> {
    match status {
        0.. => Ok(status),
        _ => Err(io::Error::last_os_error()),
    }
}
