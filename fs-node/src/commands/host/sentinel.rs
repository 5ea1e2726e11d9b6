//! The *sentinel*: a helper process that keeps programs from using stale data, or from hanging, when a mount's daemon is
//! killed or stopped.
//!
//! The kernel serves cached pages and attributes without the daemon, even after the FUSE connection has ended, and it
//! accepts no invalidation from then on. So the sentinel keeps the connection open. When the daemon ends, the sentinel
//! invalidates every inode in the daemon's list (`inodes/published.rs` in the library), and only then aborts the
//! connection.
//!
//! The abort is necessary for another reason too. A thread that invalidates a page waits uninterruptibly for the pending
//! request on that page. If the daemon is killed during that wait, the request never gets a reply, and both the thread
//! and the mount would hang forever. The sentinel's own invalidations can block in the same way, but one that has begun
//! continues after the abort.
//!
//! If the daemon is unresponsive when its lease is about to end, the sentinel invalidates the inodes too. Programs then
//! wait for the daemon, as in a pause. But a dirty or locked page blocks the invalidation, and leaves the rest of its
//! file cached. If the daemon is stopped, only the abort can end that.
//!
//! # Kernel assumptions
//!
//! An invalidation that is blocked on a page continues after the connection has been aborted. Otherwise the rest of
//! that file would stay readable after its daemon's death. Test: `nothing_stays_cached_after_the_daemon_is_killed`.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::thread::{self, JoinHandle, sleep};
use std::time::{Duration, Instant};

use fs_node::internal::{
    InodeList, ListedInode, SENTINEL_TIME, hold_namespace, move_to_root_cgroups,
};
use rustix::fs::{Mode, OFlags, fcntl_setfl, open, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};

use super::{directory, kernel};

/// The sentinel's process name. It differs from the program's, so that `killall -9 fs-node` spares the sentinel.
const NAME: &std::ffi::CStr = c"glockwork-abort";

/// How often the sentinel reads the deadline, which a new session can bring forward.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// If an invalidation takes this long, another thread goes on with the next file.
const BLOCKED: Duration = Duration::from_millis(1);
const THREADS_MAX: usize = 4096;

/// More than the largest request, without which the kernel refuses a read.
const REQUEST_BYTES_MAX: usize = 2 << 20;

/// Starts the sentinel of a mount, with a FUSE device for the mount's connection and with its list of inodes. The
/// sentinel acts when the calling thread ends, so call this on the main thread.
pub(crate) fn start(identity: &str, (device, inodes): (File, File)) -> io::Result<Child> {
    // Without the abort file, the connection ends when the sentinel exits, unless a thread of the daemon is stuck.
    let abort = abort_file(identity).inspect_err(|error| {
        tracing::warn!(%error, "the mount may hang if its daemon is killed; mount fusectl on /sys/fs/fuse/connections");
    });
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0(&*NAME.to_string_lossy())
        .arg("sentinel")
        .current_dir("/")
        .stdin(device)
        .stdout(abort.map_or_else(|_| Stdio::null(), Stdio::from))
        .stderr(inodes);
    kernel::outlive_this_thread(&mut command).spawn()
}

/// Runs the sentinel, whose standard streams are the three files of [`start`].
pub(crate) fn run() -> io::Result<()> {
    kernel::close_inherited();
    std::mem::forget(hold_namespace()?);
    rustix::thread::set_name(NAME)?;
    // A freezer or a kill of the daemon's cgroup must spare the sentinel. That needs root.
    let _ = move_to_root_cgroups();
    let watched = watch();
    rustix::io::write(io::stdout(), b"1")?;
    watched
}

/// Returns when the connection is to be aborted.
fn watch() -> io::Result<()> {
    let open = |stream: BorrowedFd<'_>| stream.try_clone_to_owned().map(File::from);
    let device = Arc::new(open(io::stdin().as_fd())?);
    let list = InodeList(open(io::stderr().as_fd())?);
    let is_overdue = || list.time_left().map(|left| left == Some(Duration::ZERO));
    let mut invalidations = None;
    loop {
        let left = list.time_left()?.filter(|left| !left.is_zero());
        let is_due = is_overdue()? && invalidations.is_none();
        let pause = left.map_or(POLL_INTERVAL, |left| left.min(POLL_INTERVAL));
        if kernel::await_parents_end(if is_due { Duration::ZERO } else { pause }) {
            break;
        }
        if !is_overdue()? {
            invalidations = None;
            continue;
        }
        let threads = match &invalidations {
            Some(threads) => threads,
            None => invalidations.insert(invalidate(&device, list.inodes()?)),
        };
        if !threads.iter().all(JoinHandle::is_finished) && is_overdue()? && is_daemon_stopped() {
            return Ok(());
        }
    }
    let refuser = Arc::clone(&device);
    thread::Builder::new().spawn(move || refuse_requests(&refuser))?;
    invalidate(&device, list.inodes()?);
    Ok(())
}

fn is_daemon_stopped() -> bool {
    let field = |process: &str, name: &str| {
        let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
        let value = status.lines().find_map(|line| line.strip_prefix(name))?;
        Some(value.trim().to_owned())
    };
    let state = field("self", "PPid:").and_then(|daemon| field(&daemon, "State:"));
    state.is_some_and(|state| state.starts_with(['T', 't']))
}

/// Makes the kernel drop the attributes of all inodes, and the pages of the open files. Waits for that for about
/// [`SENTINEL_TIME`], and returns the threads that do it.
fn invalidate(device: &Arc<File>, inodes: Vec<ListedInode>) -> Vec<JoinHandle<()>> {
    let (open, closed): (Vec<_>, Vec<_>) = inodes.into_iter().partition(|it| it.is_open);
    let (open, taken, since) = (
        Arc::new(open),
        Arc::new(AtomicUsize::new(0)),
        Instant::now(),
    );
    let (mut threads, mut seen) = (Vec::new(), 0);
    while seen < open.len() && threads.len() < THREADS_MAX {
        if taken.load(SeqCst) == seen {
            let (device, open, taken) = (Arc::clone(device), Arc::clone(&open), Arc::clone(&taken));
            let Ok(thread) = thread::Builder::new().spawn(move || {
                while let Some(&inode) = open.get(taken.fetch_add(1, SeqCst)) {
                    notify(&device, inode);
                }
            }) else {
                break;
            };
            threads.push(thread);
        }
        seen = taken.load(SeqCst);
        sleep(BLOCKED);
    }
    closed.into_iter().for_each(|inode| notify(device, inode));
    while !threads.iter().all(JoinHandle::is_finished) && since.elapsed() < SENTINEL_TIME {
        sleep(BLOCKED);
    }
    threads
}

/// Sends `FUSE_NOTIFY_INVAL_INODE`. It fails only if the kernel has forgotten the inode, or the connection has ended.
fn notify(mut device: &File, inode: ListedInode) {
    const INVAL_INODE: i32 = 2;
    // A negative offset leaves the pages alone, and a length of 0 means up to EOF.
    let (offset, len) = (if inode.is_open { 0_i64 } else { -1 }, 0_i64);
    let body = [
        inode.node.to_ne_bytes(),
        offset.to_ne_bytes(),
        len.to_ne_bytes(),
    ];
    let _ = device.write(&message(INVAL_INODE, [0; 8], body.as_flattened()));
}

/// Fails the requests that arrive until the abort, with the error that later requests get.
fn refuse_requests(mut device: &File) -> io::Result<()> {
    let mut request = vec![0; REQUEST_BYTES_MAX];
    fcntl_setfl(device, OFlags::empty())?;
    while device.read(&mut request)? > 0 {
        let id = *request[8..].first_chunk().expect("a header");
        // Some requests take no reply.
        let _ = device.write(&message(-libc::ENOTCONN, id, &[]));
    }
    Ok(())
}

/// Puts a `fuse_out_header` before `body`.
fn message(code: i32, request: [u8; 8], body: &[u8]) -> Vec<u8> {
    let len = 16 + body.len() as u32;
    [&len.to_ne_bytes()[..], &code.to_ne_bytes(), &request, body].concat()
}

/// Opens the file that aborts a mount's connection when it is written to. The open file does not keep the mount busy,
/// and never affects a later connection with the same number.
pub(super) fn abort_file(identity: &str) -> io::Result<File> {
    // The connection's name is the device number as the kernel stores it, with 20 bits for the minor number.
    let (major, minor) = directory::device_number(identity).ok_or(io::ErrorKind::NotFound)?;
    let connection = major << 20 | minor;
    let (name, flags) = (
        format!("{connection}/abort"),
        OFlags::WRONLY | OFlags::CLOEXEC,
    );
    let path = format!("/sys/fs/fuse/connections/{name}");
    if let Ok(file) = open(path, flags, Mode::empty()) {
        return Ok(file.into());
    }
    // Containers do not have that directory, so use a detached mount of FUSE's control filesystem.
    let context = fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    let root = fsmount(
        &context,
        FsMountFlags::FSMOUNT_CLOEXEC,
        MountAttrFlags::empty(),
    )?;
    Ok(openat(root, name, flags, Mode::empty())?.into())
}
