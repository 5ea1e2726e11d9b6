//! Makes `sync` and `syncfs` wait until the mount's changes are durable.
//!
//! Linux 6.1 tells a FUSE daemon about neither call. However, both calls write back the page cache of block devices and
//! wait for it: `sync` does so for every open block device, and `syncfs` for the device of its own mount. So each mount
//! gets a *sync device*, a loop device whose only page is always dirty. A helper process (`process.rs`) serves the
//! loop device's backing file, and a `sync` proceeds as follows:
//!
//! 1. The kernel starts the write-backs of the mount's mapped pages, and then writes the sync device's page.
//! 2. The helper makes the page dirty again, so that a later `sync` causes another write.
//! 3. The helper asks the daemon to flush. The daemon waits for the write-backs, and commits the journal.
//! 4. The helper completes the write, and `sync` returns.
//!
//! A mount with [`super::MountOptions::syncfs`] has the type `fuseblk` and the sync device as its block device, so the
//! same steps serve `syncfs`. The kernel's periodic write-back causes them too, about twice a minute. That is harmless,
//! because a mount without changes does no I/O to flush. If such a mount cannot have a sync device, it flushes each
//! change before it acknowledges that change.
//!
//! The kernel reports a failed write to only one of the callers that wait for it. Since Linux 6.18, each caller first
//! sends a SYNCFS request to a `fuseblk` mount, and so gets its own error.
//!
//! Step 2 needs the page's lock. Memory compaction may hold that lock while it waits for the write, so step 4 must not
//! depend on step 2. If step 2 is late, the helper continues, and the daemon flushes each change until step 2 is done.
//!
//! The helper is a separate process, so that a daemon that is dead, or stopped with nothing to flush, does not block
//! `sync` on the whole host (`unflushed.rs`, `stand_in.rs`). This file is the daemon's side: it starts the helper and
//! replies to it.
//!
//! The page is always dirty because making it dirty at the mount's first change would add work to the request path, and
//! a race with a concurrent `sync`.
//!
//! # Kernel assumptions
//!
//! - `sync` writes back every open block device and waits for it, and `syncfs` does so for the device of its mount.
//!   Otherwise they would return before the changes are durable. Tests: `syncfs_makes_all_changes_durable`,
//!   `sync_flushes_and_waits_only_for_unflushed_changes_on_an_old_kernel`.
//! - Before Linux 6.16, both calls first queue the write-backs of the mount's dirty pages. Since Linux 6.18, they send
//!   SYNCFS to a `fuseblk` mount. Newer kernels only wake the flusher thread, so the daemon writes each mapped file
//!   back itself (`contents/write_backs.rs`). If a kernel did neither, `sync` would miss stores into mappings. Test:
//!   `another_users_sync_makes_stores_durable`.

pub(crate) mod cgroups;
pub(super) mod fuse_device;
pub(crate) mod loop_device;
pub(crate) mod process;
mod protocol;
mod stand_in;
mod unflushed;

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use rustix::fs::Dev;

use self::protocol::{
    Descriptors, FLUSH, FLUSH_FOR_SYNCFS, Greeting, Message, PAGE_IS_CLEAN, PAGE_IS_DIRTY,
};
use self::unflushed::Unflushed;

/// The longest time for which `syncfs` waits for a stopped daemon, however long the lease is.
const PATIENCE_MAX: Duration = Duration::from_secs(20);

/// What the daemon does for the helper.
pub(super) trait Server: Send + Sync {
    /// Flushes the mount, and returns whether that has succeeded. `replaces_syncfs` says that the helper has taken the
    /// caller's SYNCFS request.
    fn flush(&self, replaces_syncfs: bool) -> bool;

    /// Serves a FORGET request that the helper has taken.
    fn forget(&self, node: u64, lookups: u64);
}

/// The daemon's connection to the helper. Dropping it ends the helper, which removes the loop device.
pub(crate) struct SyncDevice {
    /// The loop device's number.
    pub(super) number: Dev,
    pub(super) unflushed: Unflushed,
    shared: Arc<Shared>,
    _namespace: File,
}

struct Shared {
    socket: UnixStream,
    /// Unset until the mount serves programs.
    server: OnceLock<Box<dyn Server>>,
    is_closed: AtomicBool,
    is_bypassed: AtomicBool,
}

impl SyncDevice {
    /// Starts the helper by `command`, and waits until the helper has set up the loop device.
    pub(super) fn start(mut command: Command, lease: Duration, uuid: [u8; 16]) -> io::Result<Self> {
        let (unflushed, namespace) = (Unflushed::new()?, loop_device::hold_namespace()?);
        let (socket, helpers_end) = UnixStream::pair()?;
        command.stdin(OwnedFd::from(helpers_end));
        let spawned = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        // The command owns a copy of the helper's end, which would hide the helper's exit.
        drop(command);
        let mut helper = spawned?;
        let shared = Arc::new(Shared {
            socket,
            server: OnceLock::new(),
            is_closed: AtomicBool::new(false),
            is_bypassed: AtomicBool::new(false),
        });
        let mut requests = BufReader::new(shared.socket.try_clone()?);
        let greeting = Greeting {
            patience: lease.min(PATIENCE_MAX),
            volume: uuid.into_iter().fold(0, u8::wrapping_add),
        };
        let number = greet(&mut requests, &greeting);
        let served = Arc::clone(&shared);
        let thread = thread::Builder::new().name("mount-sync".into());
        thread.spawn(move || {
            served.serve(requests);
            let _ = helper.wait();
        })?;
        Ok(Self {
            number: number?,
            unflushed,
            shared,
            _namespace: namespace,
        })
    }

    /// Makes all further writes to the device wait for `server`, and shows the helper the mount's `connection`.
    pub(super) fn serve(&self, connection: impl AsFd, server: Box<dyn Server>) -> io::Result<()> {
        let _ = self.shared.server.set(server);
        let (clone, (pings, helpers_end)) = (fuse_device::clone(connection)?, UnixStream::pair()?);
        let descriptors = Descriptors {
            connection: clone.as_fd(),
            unflushed: self.unflushed.as_fd(),
            pings: helpers_end.as_fd(),
        };
        descriptors.send(&self.shared.socket)?;
        let shared = Arc::clone(&self.shared);
        let thread = thread::Builder::new().name("mount-ping".into());
        thread
            .spawn(move || shared.reply_to_pings(&pings))
            .map(drop)
    }

    /// Sets whether a write to the device fails if the flush has failed. Only `syncfs` on a mount of the device can
    /// report that error. Without such a mount, the error would merely fill the kernel's log.
    pub(super) fn set_reports_errors(&self, reports: bool) {
        self.shared.send(match reports {
            true => Message::ReportErrors,
            false => Message::IgnoreErrors,
        });
    }

    /// Returns whether a `sync` may return without a flush, because the page is clean or the helper has ended.
    pub(super) fn is_bypassed(&self) -> bool {
        self.shared.is_bypassed.load(Ordering::SeqCst)
    }

    /// Ends the helper.
    pub(super) fn close(&self) {
        self.shared.is_closed.store(true, Ordering::SeqCst);
        let _ = self.shared.socket.shutdown(Shutdown::Write);
    }
}

impl Drop for SyncDevice {
    fn drop(&mut self) {
        self.close();
    }
}

/// Greets a new helper, and returns the number of the loop device that it has set up.
fn greet(helper: &mut BufReader<UnixStream>, greeting: &Greeting) -> io::Result<Dev> {
    greeting.send(helper.get_ref())?;
    let mut line = String::new();
    helper.read_line(&mut line)?;
    match line.trim_end() {
        "" => Err(io::Error::other("the helper process has exited")),
        reply => reply.parse().map_err(|_| io::Error::other(reply)),
    }
}

impl Shared {
    fn send(&self, message: Message) {
        // If the helper has ended, `serve` notices that.
        let _ = (&self.socket).write_all(&[message as u8]);
    }

    /// Replies to the helper's pings until the helper has ended.
    fn reply_to_pings(&self, mut pings: &UnixStream) -> io::Result<()> {
        let server = self.server.get().expect("set before the first ping");
        for line in BufReader::new(pings).lines() {
            let numbers = Vec::from_iter(line?.split(' ').flat_map(str::parse::<u64>));
            pings.write_all(&[0])?;
            for &[node, lookups] in numbers.as_chunks().0 {
                server.forget(node, lookups);
            }
        }
        Ok(())
    }

    fn reply_to_flush(&self, replaces_syncfs: bool) {
        let is_flushed = self.server.get().is_none_or(|it| it.flush(replaces_syncfs));
        self.send(match is_flushed {
            true => Message::Flushed,
            false => Message::Failed,
        });
    }

    /// Replies to the helper's requests until the helper has ended.
    fn serve(&self, mut requests: impl Read) {
        let mut request = [0];
        while requests.read_exact(&mut request).is_ok() {
            match request[0] {
                FLUSH => self.reply_to_flush(false),
                FLUSH_FOR_SYNCFS => self.reply_to_flush(true),
                PAGE_IS_CLEAN => self.is_bypassed.store(true, Ordering::SeqCst),
                PAGE_IS_DIRTY => self.is_bypassed.store(false, Ordering::SeqCst),
                _ => break,
            }
        }
        if self.is_closed.load(Ordering::SeqCst) {
            return;
        }
        self.is_bypassed.store(true, Ordering::SeqCst);
        if let Some(server) = self.server.get() {
            server.flush(true);
            tracing::warn!(
                "the process glockwork-sync has ended, so sync and syncfs no longer wait for this mount; it now \
                 flushes each change before it replies, which is slow; unmount it and mount it again"
            );
        }
    }
}
