//! Replies for a stopped daemon to the two requests that would otherwise block `sync` on the whole host.
//!
//! - An unmount of a `fuseblk` mount waits for the reply to DESTROY, and holds a lock that `sync` needs. If the mount
//!   has no unflushed change, the helper aborts the connection, which no program uses any more.
//! - Since Linux 6.18, `sync` and `syncfs` send SYNCFS. If the mount has no unflushed change, the helper replies with
//!   success. Otherwise it replies with `EIO` after a timeout. That ends `syncfs`, whereas `sync` ignores the error,
//!   and goes on to wait for the sync device.
//!
//! The helper cannot look at a request without taking it from the daemon for good. So it reads a request only if the
//! kernel's counts show that every waiting request is a SYNCFS. If other requests wait too, so does `sync`. Should the
//! helper take another request nevertheless, it aborts the connection, like `umount -f`.
//!
//! There are two simpler ways. If the mount refused SYNCFS, only one of several callers of `syncfs` would get an error.
//! If the helper aborted the connection, it would end a mount that can still continue.
//!
//! # Kernel assumptions
//!
//! A thread in `sync` or `syncfs` sleeps interruptibly only while it waits for the reply to SYNCFS. The helper counts
//! such threads. If the count were too high, the helper could take another request, and would then abort the mount.
//! Test: `the_helper_leaves_other_requests_to_the_daemon`.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::event::PollFlags;
use rustix::fs::{Dev, major, minor};

use super::fuse_device::{has_event, is_unmounted};
use super::loop_device::detached_mount;
use super::unflushed::UnflushedView;
use crate::mount::callers::caller::{Status, numbers_in, threads};
use crate::mount::callers::system_call::SystemCall;

/// How long the helper waits for a daemon that has nothing to flush. Also the interval of its pings.
pub(super) const GRACE: Duration = Duration::from_secs(1);

/// The kernel refuses a buffer that cannot hold the largest WRITE request.
const REQUEST_BYTES_MAX: usize = 2 << 20;
const HEADER_BYTES: usize = 40;
const FORGET: u32 = 2;
const INTERRUPT: u32 = 36;
const BATCH_FORGET: u32 = 42;
const SYNCFS: u32 = 50;

/// The bits of the minor number in a connection's name, which is the device number of its mount.
const MINOR_BITS: u32 = 20;

/// The helper's view of the daemon's mount.
pub(super) struct MountView {
    pub(super) connection: File,
    pub(super) unflushed: UnflushedView,
    /// Whether a SYNCFS request has failed since the helper last asked the daemon for a flush.
    pub(super) has_failed_syncfs: AtomicBool,
}

pub(super) struct StandIn {
    mount: Arc<MountView>,
    pings: UnixStream,
    patience: Duration,
    /// The name of the mount's connection in the filesystem `fusectl`, if the mount has the type `fuseblk`.
    name: u32,
    /// The inodes and lookup counts of the FORGET requests that the helper had to read. The kernel's inodes bound them.
    forgotten: Vec<u64>,
}

impl StandIn {
    pub(super) fn new(
        mount: Arc<MountView>,
        pings: OwnedFd,
        device: Dev,
        patience: Duration,
    ) -> Self {
        Self {
            mount,
            pings: pings.into(),
            patience,
            name: major(device) << MINOR_BITS | minor(device),
            forgotten: Vec::new(),
        }
    }

    /// Pings the daemon until it has ended, and acts for it while a ping has no reply.
    pub(super) fn run(mut self) -> io::Result<()> {
        self.pings.set_read_timeout(Some(GRACE))?;
        loop {
            let numbers = Vec::from_iter(self.forgotten.drain(..).map(|it| it.to_string()));
            (self.pings).write_all((numbers.join(" ") + "\n").as_bytes())?;
            let since = Instant::now();
            while let Err(error) = self.pings.read_exact(&mut [0]) {
                if error.kind() != ErrorKind::WouldBlock {
                    return Err(error);
                }
                // After an error, such as for a mount of the type `fuse`, the callers simply keep waiting.
                let _ = self.act(since);
            }
            sleep(GRACE);
        }
    }

    fn act(&mut self, stopped_since: Instant) -> io::Result<()> {
        let mount = Arc::clone(&self.mount);
        if !mount.unflushed.is_set() && is_unmounted(&mount.connection) {
            return Control::open()?.abort(self.name);
        }
        let is_overdue = stopped_since.elapsed() >= self.patience;
        while (is_overdue || !mount.unflushed.is_set())
            && has_event(&mount.connection, PollFlags::IN)
        {
            let control = Control::open()?;
            let has_continued = || has_event(&self.pings, PollFlags::IN);
            if !control.has_only_syncs(self.name) || has_continued() {
                break;
            }
            self.serve_request(&control)?;
        }
        Ok(())
    }

    fn serve_request(&mut self, control: &Control) -> io::Result<()> {
        let (mut connection, mut request) = (&self.mount.connection, vec![0; REQUEST_BYTES_MAX]);
        let len = connection.read(&mut request)?;
        let (words, _) = request[..len].as_chunks();
        let words = Vec::from_iter(words.iter().copied().map(u64::from_ne_bytes));
        let opcode = u32::from_ne_bytes(request.as_chunks().0[1]);
        let (unique, node, arguments) = (words[1], words[2], &words[HEADER_BYTES / 8..]);
        match opcode {
            SYNCFS => {
                let fails = self.mount.unflushed.is_set();
                (self.mount.has_failed_syncfs).fetch_or(fails, Ordering::SeqCst);
                let [len, error] = [16, if fails { -libc::EIO } else { 0 }].map(i32::to_ne_bytes);
                connection.write_all(&[&len[..], &error, &unique.to_ne_bytes()].concat())?;
            }
            // The kernel's counts leave these requests out.
            FORGET => self.forgotten.extend([node, arguments[0]]),
            BATCH_FORGET => self.forgotten.extend(&arguments[1..]),
            INTERRUPT => {}
            _ => control.abort(self.name)?,
        }
        Ok(())
    }
}

/// A mount of `fusectl`, which has a directory for each FUSE connection of the host.
struct Control {
    path: PathBuf,
    _root: OwnedFd,
}

impl Control {
    fn open() -> io::Result<Self> {
        let root = detached_mount("fusectl")?;
        let path = format!("/proc/self/fd/{}", root.as_raw_fd()).into();
        Ok(Self { path, _root: root })
    }

    fn abort(&self, name: u32) -> io::Result<()> {
        let path = self.path.join(format!("{name}/abort"));
        File::options().write(true).open(path)?.write_all(b"1")
    }

    /// Returns whether requests wait on the connection `name`, and all of them are SYNCFS.
    ///
    /// Nothing shows for which mount a `sync` is waiting. So this compares the callers of the whole host with the
    /// requests of all `fuseblk` mounts.
    fn has_only_syncs(&self, name: u32) -> bool {
        let requests = self.requests_of_block_mounts();
        self.requests(name) > 0
            && sync_callers() == requests
            && self.requests_of_block_mounts() == requests
    }

    fn requests_of_block_mounts(&self) -> usize {
        let names = numbers_in(&self.path).filter(|name| name >> MINOR_BITS != 0);
        names.map(|name| self.requests(name)).sum()
    }

    /// Counts a connection's requests that have no reply. A connection that has ended has none.
    fn requests(&self, name: u32) -> usize {
        let count = fs::read_to_string(self.path.join(format!("{name}/waiting")));
        count.map_or(0, |it| it.trim().parse().unwrap_or(0))
    }
}

/// Counts the threads that wait for the reply to a SYNCFS request. No other wait of `sync` or `syncfs` is
/// interruptible.
fn sync_callers() -> usize {
    let is_interruptible = |thread| Status::of(thread).and_then(|it| it.state()) == Some('S');
    let is_sync = |call: SystemCall| [libc::SYS_sync, libc::SYS_syncfs].contains(&call.number);
    let waits = |&it: &u32| is_interruptible(it) && SystemCall::of(it).is_some_and(is_sync);
    threads().filter(waits).count()
}
