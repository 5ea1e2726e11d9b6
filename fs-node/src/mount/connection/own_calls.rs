//! Makes *own calls*, which are system calls by the daemon on its own mount. They achieve effects that no FUSE
//! notification has. The daemon recognizes the resulting requests by their thread id, and serves them according to the
//! call's [`Purpose`].
//!
//! Each call runs on a new thread with its own descriptor table. If the thread shared the daemon's table, a killed
//! daemon would never close `/dev/fuse`, and the thread would wait for its reply forever.

use std::collections::HashMap;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use std::{io, ptr, thread};

use fs_core::gfs2::disk::Inum;
use fs_core::gfs2::limits::NAME_BYTES_MAX;
use fs_core::kernel_places::{Input, KernelPlaces, Outcome};
use fs_core::kernel_size;
use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{
    AtFlags, Mode, OFlags, Statx, StatxFlags, Timespec, Timestamps, UTIME_NOW, openat, statx,
    utimensat,
};
use rustix::io::Errno;

use super::Connection;
use crate::mount::callers::caller::{Caller, OwnThread};
use crate::mount::threads::{POLL_INTERVAL, leave_descriptors};

/// The handle of a file that the daemon has opened itself. The handles of programs' files are greater than 0.
pub(crate) const OWN_HANDLE: u64 = 0;

/// A name that is too long to exist. It is never cached, so a lookup or invalidation of it always locks the directory.
pub(crate) const NO_NAME: [u8; NAME_BYTES_MAX + 1] = [b'x'; NAME_BYTES_MAX + 1];

/// The name of a fictitious directory in the root. Only own calls see it, and they open files in it by inode number.
pub(crate) const OWN_NAME: [u8; NAME_BYTES_MAX + 1] = [b'y'; NAME_BYTES_MAX + 1];

/// The length of one read in [`await_write_backs`]. Linux limits a read to 2 GiB.
const PROBE_BYTES: u64 = 1 << 30;

/// Starts own calls, and recognizes their requests.
pub(crate) struct OwnCalls {
    /// The running calls, by their threads.
    running: Arc<Mutex<HashMap<u32, Arc<OwnCall>>>>,
    connection: Arc<Connection>,
    places: Places,
}

/// The purpose of an own call, which decides how the daemon serves its requests.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Corrects the kernel's size and permissions of this inode (`contents/sizes.rs`).
    CorrectSize(u64, kernel_size::Call),
    /// Waits for the kernel's lock on a file, to learn that earlier writes have ended, such as the append of this job.
    AwaitWriter(u64),
    /// Looks a name up as a program does, so that the kernel moves a directory (`names/moved.rs`).
    MoveDentry,
    #[default]
    Other,
}

#[derive(Default)]
pub(crate) struct OwnCall {
    pub(crate) purpose: Purpose,
    thread: OnceLock<OwnThread>,
    /// The inode that its last lookup gave the kernel.
    pub(crate) last_found: AtomicU64,
    has_arrived: AtomicBool,
    has_ended: AtomicBool,
}

impl PartialEq for OwnCall {
    fn eq(&self, other: &Self) -> bool {
        ptr::eq(self, other)
    }
}

/// The state machine that tracks each directory's parent and name in the kernel. Own calls report their end to it, and
/// may outlive the daemon. Take no other mutex while holding this one.
#[derive(Clone, Default)]
pub(crate) struct Places(Arc<Mutex<KernelPlaces<Arc<OwnCall>>>>);

impl Places {
    pub(crate) fn lock(&self) -> MutexGuard<'_, KernelPlaces<Arc<OwnCall>>> {
        self.0.lock()
    }

    /// Steps the state machine with an input that has no outputs.
    pub(crate) fn note(&self, input: Input<Arc<OwnCall>>) {
        self.lock().step(input, &mut Vec::new());
    }
}

impl OwnCall {
    pub(crate) fn new(purpose: Purpose) -> Arc<Self> {
        Arc::new(Self {
            purpose,
            ..Self::default()
        })
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::SeqCst)
    }

    /// Reports the call's outcome to `places`, which ignores all calls but the lookups of moved directories.
    fn end(self: &Arc<Self>, places: &Places, has_worked: bool) {
        let outcome = match has_worked {
            true => Outcome::Found(self.last_found.load(Ordering::SeqCst)),
            false if self.has_arrived() => Outcome::Missed,
            false => Outcome::Unable,
        };
        places.note(Input::Ended(Arc::clone(self), outcome));
        self.has_ended.store(true, Ordering::SeqCst);
    }

    /// Notes the arrival of the request that the call is meant to cause. Returns whether it is the first.
    pub(crate) fn arrive(&self) -> bool {
        !self.has_arrived.swap(true, Ordering::SeqCst)
    }

    /// Returns whether that request has arrived. If so, the call has got any kernel lock that it needs.
    pub(crate) fn has_arrived(&self) -> bool {
        self.has_arrived.load(Ordering::SeqCst)
    }

    pub(crate) fn is_stuck(&self, since: Instant) -> bool {
        (self.thread.get()).is_some_and(|thread| thread.is_stuck(since))
    }
}

impl OwnCalls {
    pub(crate) fn new(connection: Arc<Connection>, places: Places) -> Self {
        Self {
            running: Arc::default(),
            connection,
            places,
        }
    }

    pub(crate) fn of(&self, caller: Caller) -> Option<Arc<OwnCall>> {
        self.running.lock().get(&caller.pid).cloned()
    }

    /// Starts an own call, which runs `work` with the mount's root directory.
    pub(crate) fn start<T: Send + 'static>(
        &self,
        purpose: Purpose,
        work: impl FnOnce(BorrowedFd<'_>) -> io::Result<T> + Send + 'static,
    ) -> (Arc<OwnCall>, Receiver<io::Result<T>>) {
        let call = OwnCall::new(purpose);
        let result = self.start_call(&call, work);
        (call, result)
    }

    pub(crate) fn start_call<T: Send + 'static>(
        &self,
        call: &Arc<OwnCall>,
        work: impl FnOnce(BorrowedFd<'_>) -> io::Result<T> + Send + 'static,
    ) -> Receiver<io::Result<T>> {
        let (done, result) = channel();
        // The thread must not own the connection: dropping it there would close descriptors in the wrong table.
        let (calls, mount) = (
            Arc::clone(&self.running),
            self.connection.kernel().mount.clone(),
        );
        let (own, failed, places) = (Arc::clone(call), done.clone(), self.places.clone());
        let run = move || {
            let thread = own.thread.get_or_init(OwnThread::current).id;
            calls.lock().insert(thread, Arc::clone(&own));
            let root = leave_descriptors().and_then(|()| mount.open());
            let result = root.and_then(|root| work(root.as_fd()));
            let has_worked = result.is_ok();
            let _ = done.send(result);
            own.end(&places, has_worked);
            calls.lock().remove(&thread);
        };
        if let Err(error) = thread::Builder::new().name("mount-call".into()).spawn(run) {
            let _ = failed.send(Err(error));
            call.end(&self.places, false);
        }
        result
    }
}

/// Opens an inode that the kernel has cached. It uses the inode's number, because the inode's names may have changed.
fn open(root: BorrowedFd<'_>, inum: Inum, flags: OFlags) -> io::Result<OwnedFd> {
    /// FUSE's file handle type, which has the FUSE node id in two halves, and the generation.
    const INO64_GEN: u32 = 0x81;
    if inum.address == statx(root, "", CACHED_ONLY, StatxFlags::INO)?.stx_ino {
        return Ok(openat(root, ".", flags, Mode::empty())?);
    }
    let (high, low) = ((inum.address >> 32) as u32, inum.address as u32);
    let handle = [12, INO64_GEN, high, low, inum.formal as u32];
    let (call, at) = (libc::SYS_open_by_handle_at, root.as_raw_fd());
    // SAFETY: `handle` is a `struct file_handle` with the 12 bytes that it announces.
    match checked(unsafe { libc::syscall(call, at, handle.as_ptr(), flags.bits()) }) {
        // SAFETY: the descriptor is new.
        Ok(file) => Ok(unsafe { OwnedFd::from_raw_fd(file as i32) }),
        Err(error) if matches!(error.raw_os_error(), Some(libc::EPERM | libc::ENOSYS)) => {
            open_by_name(root, inum, flags)
        }
        Err(error) => Err(error),
    }
}

/// Opens a file without `CAP_DAC_READ_SEARCH`, through the daemon's own directory.
fn open_by_name(root: BorrowedFd<'_>, inum: Inum, flags: OFlags) -> io::Result<OwnedFd> {
    let directory = openat(root, &OWN_NAME[..], OFlags::PATH, Mode::empty())?;
    let name = format!("{} {}", inum.address, OwnThread::current().id);
    let open = |flags| openat(&directory, &name, flags | OFlags::NOFOLLOW, Mode::empty());
    let file = open(flags);
    // The daemon replies to a second lookup with no inode. The kernel then drops the dentry, which would otherwise pin
    // a removed file.
    let _ = open(OFlags::PATH);
    Ok(file?)
}

/// Makes `statx` send no request.
const CACHED_ONLY: AtFlags = AtFlags::EMPTY_PATH.union(AtFlags::STATX_DONT_SYNC);

/// Sets a file's times, only to make the kernel lock the file and send a SETATTR. The daemon ignores the times.
pub(crate) fn touch(root: BorrowedFd<'_>, inum: Inum) -> io::Result<()> {
    let file = open(root, inum, OFlags::PATH)?;
    let [last_access, last_modification] =
        [UTIME_NOW; 2].map(|tv_nsec| Timespec { tv_sec: 0, tv_nsec });
    let times = Timestamps {
        last_access,
        last_modification,
    };
    Ok(utimensat(&file, "", &times, AtFlags::EMPTY_PATH)?)
}

/// Makes the kernel ask for an inode's attributes without locking it. Returns what it has cached afterwards, or
/// `None` if `statx` has reported something else.
pub(crate) fn ask_for_attributes(root: BorrowedFd<'_>, inum: Inum) -> io::Result<Option<Statx>> {
    let file = open(root, inum, OFlags::PATH)?;
    let brief = |it: &Statx| (it.stx_size, it.stx_mode, it.stx_uid, it.stx_gid);
    let ask = |how| statx(&file, "", how, StatxFlags::BASIC_STATS);
    let reported = ask(AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC)?;
    Ok(Some(ask(CACHED_ONLY)?).filter(|cached| brief(cached) == brief(&reported)))
}

pub(crate) fn cached_size(root: BorrowedFd<'_>, inum: Inum) -> io::Result<u64> {
    let file = open(root, inum, OFlags::PATH)?;
    Ok(statx(&file, "", CACHED_ONLY, StatxFlags::SIZE)?.stx_size)
}

/// An access mode that allows neither reading nor writing. An `open` with it breaks read leases as well as write leases,
/// but unlike `O_WRONLY`, it does not make `execve` fail with `ETXTBSY`.
pub(crate) const NO_ACCESS: i32 = libc::O_ACCMODE;

/// Starts to break a file's leases, and returns whether it still has one.
pub(crate) fn break_leases(root: BorrowedFd<'_>, inum: Inum) -> bool {
    let errno = |access: i32| {
        let flags = OFlags::from_bits_retain(access.cast_unsigned()) | OFlags::NONBLOCK;
        open(root, inum, flags).err()?.raw_os_error()
    };
    match errno(NO_ACCESS) {
        // Without the permission to write, only write leases can be broken.
        Some(libc::EROFS | libc::EACCES) => errno(libc::O_RDONLY) == Some(libc::EAGAIN),
        errno => errno == Some(libc::EAGAIN),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PageState {
    /// The page is not cached, or all its write-backs have their replies.
    Clean,
    Dirty,
    BeingWritten,
}

/// Returns the state of the cached page at `offset`, without locking the page. This needs Linux 6.5.
pub(crate) fn page_state(root: BorrowedFd<'_>, inum: Inum, offset: u64) -> io::Result<PageState> {
    const SYS_CACHESTAT: libc::c_long = 451;
    let (file, range, mut counts) = (open(root, inum, OFlags::RDONLY)?, [offset, 1], [0_u64; 5]);
    let (fd, to) = (file.as_raw_fd(), counts.as_mut_ptr());
    // SAFETY: the arrays have the layouts of `struct cachestat_range` and `struct cachestat`.
    checked(unsafe { libc::syscall(SYS_CACHESTAT, fd, range.as_ptr(), to, 0) })?;
    Ok(match counts {
        [_, 0, 0, ..] => PageState::Clean,
        [_, _, 0, ..] => PageState::Dirty,
        _ => PageState::BeingWritten,
    })
}

/// Takes and releases a directory's lock, as any lookup does.
pub(crate) fn pass_lock(root: BorrowedFd<'_>, directory: Inum) -> io::Result<()> {
    open(root, directory, OFlags::PATH).map(|it| look_up_nothing(it.as_fd()))
}

/// Looks up a name that is too long to exist, which shows the daemon that this thread has got the directory's lock.
/// Each thread has its own name, because lookups of one name wait for each other.
fn look_up_nothing(directory: BorrowedFd<'_>) {
    let name = format!("{:x>1$}", OwnThread::current().id, NO_NAME.len());
    let _ = openat(directory, name, OFlags::PATH, Mode::empty());
}

/// Looks up a moved directory until the kernel has moved its dentry. Repeats the lookup if the counter `renames` has
/// changed meanwhile, because a rename may undo the move.
pub(crate) fn look_up(
    root: BorrowedFd<'_>,
    directory: Inum,
    name: &[u8],
    renames: impl Fn() -> u64,
    patience: Duration,
) -> io::Result<()> {
    let (directory, since) = (open(root, directory, OFlags::PATH)?, Instant::now());
    let flags = OFlags::PATH | OFlags::NOFOLLOW;
    loop {
        let before = renames();
        look_up_nothing(directory.as_fd());
        let found = match openat(&directory, name, flags, Mode::empty()) {
            Ok(_) if renames() != before => Err(Errno::STALE),
            found => found,
        };
        match found {
            Err(Errno::STALE) if since.elapsed() < patience => thread::sleep(POLL_INTERVAL),
            found => return Ok(found.map(drop)?),
        }
    }
}

/// Waits until no write-back of a file's first `bytes` is in flight, by making a direct read into a null buffer. The
/// kernel waits for the write-backs before it fails on the buffer, and locks the file only if there is a write-back.
pub(crate) fn await_write_backs(root: BorrowedFd<'_>, inum: Inum, bytes: u64) -> io::Result<()> {
    let file = open(root, inum, OFlags::RDONLY)?;
    for offset in (0..bytes).step_by(PROBE_BYTES as usize) {
        let (fd, len) = (file.as_raw_fd(), PROBE_BYTES.min(bytes - offset) as usize);
        // SAFETY: nothing is mapped at address 0, so the read fails before it stores a byte.
        let read = || unsafe { libc::pread(fd, ptr::null_mut(), len, offset.cast_signed()) };
        // The error of an earlier write-back is reported first, and only once. A failed mount keeps returning `EIO`.
        let mut has_seen_eio = false;
        while let Err(error) = checked(read() as libc::c_long) {
            match error.raw_os_error() {
                Some(libc::ENOSPC | libc::EDQUOT) => {}
                Some(libc::EIO) if !has_seen_eio => has_seen_eio = true,
                _ => break,
            }
        }
    }
    Ok(())
}

/// Starts the write-back of all dirty pages of a file, and waits for it. Returns the error of a write-back that no
/// program has seen yet, if there is one. Fails instead of waiting for a program's file lease.
pub(crate) fn write_back(root: BorrowedFd<'_>, inum: Inum) -> io::Result<Option<i32>> {
    // Without both waits, the kernel skips a dirty page whose previous write-back is still running.
    const FLAGS: u32 = libc::SYNC_FILE_RANGE_WAIT_BEFORE
        | libc::SYNC_FILE_RANGE_WRITE
        | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    let file = open(root, inum, OFlags::RDONLY | OFlags::NONBLOCK)?;
    // SAFETY: the arguments are numbers.
    let write = || checked(unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, FLAGS) }.into());
    // The error of an earlier write-back ends the first call before it has written anything.
    let error = write().inspect_err(|_| drop(write())).err();
    Ok(error.and_then(|it| it.raw_os_error()))
}

fn checked(status: libc::c_long) -> io::Result<libc::c_long> {
    match status {
        0.. => Ok(status),
        _ => Err(io::Error::last_os_error()),
    }
}
