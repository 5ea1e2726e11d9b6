//! Keeps other nodes from appending in the middle of a *record*, the data of one write(2) on the FUSE mount.
//!
//! For a cached append, the kernel takes the offset from its cached file size, copies the record into its cache there,
//! and sends it in parts. Another node could append in between. To avoid that, a handle that is opened with `O_APPEND`
//! bypasses the cache, even for reads. But if `fcntl` sets `O_APPEND` later, the writes still use the cache. The daemon
//! then holds the file's *loan*, which keeps the file's cluster lock on this node, until the last part has arrived.
//!
//! No request marks the last part, but the writer holds the kernel's inode lock until then. So the daemon queues for
//! that lock, with a system call on its own mount. A long wait may be a deadlock: the writer may need a file that
//! another node is holding for a stuck writer of its own. So the daemon then releases the loan. If another node appends
//! before the next part arrives, the daemon refuses that part, and the program sees a short write.

use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Instant;

use fs_core::gfs2::disk::Inum;

use super::caller::Caller;
use super::daemon::{ASLEEP_MAX, Daemon, POLL_INTERVAL};
use super::inodes::{Inode, Reply, Write};
use super::own_calls::{OwnCall, Purpose, touch};
use super::pages::JobGuard;

/// An append whose next part the daemon has stopped waiting for.
pub(super) struct Overdue {
    /// The end of its last part, as the kernel sees it and in the file.
    ends: (u64, u64),
    /// The daemon's call that waits for the inode lock. Once its request has arrived, the write(2) has ended.
    queued: Arc<OwnCall>,
}

impl Overdue {
    /// Returns whether `write` may be the record's next part, although the file no longer ends with the previous part.
    pub(super) fn is_torn_by(&self, write: &Write, size: u64) -> bool {
        let is_part = write.cached && write.offset == self.ends.0 && !self.queued.has_arrived();
        is_part && size != self.ends.1
    }
}

impl Daemon {
    /// Wraps `reply`, so that the loan lasts until the writer has sent the next part or has left its system call.
    pub(super) fn until_next_part(
        self: &Arc<Self>,
        (caller, ends): (Caller, (u64, u64)),
        inode: Arc<Inode>,
        loan: Option<JobGuard>,
        reply: Reply<u32>,
    ) -> Reply<u32> {
        let daemon = Arc::clone(self);
        Box::new(move |result| {
            reply(result);
            daemon.spawn(&daemon.helpers, move |daemon, _| {
                daemon.await_next_part(caller, ends, &inode);
                inode.state().end_append(caller);
                drop(loan);
            });
        })
    }

    fn await_next_part(self: &Arc<Self>, caller: Caller, ends: (u64, u64), inode: &Inode) {
        let (address, formal, since) = (inode.number, inode.state().formal, Instant::now());
        let lock = move |root: BorrowedFd<'_>| touch(root, Inum { formal, address });
        let (queued, _) = self.call_self(Purpose::AwaitLock, lock);
        while inode.state().append == Some(caller.request) && !queued.has_arrived() {
            if since.elapsed() > ASLEEP_MAX {
                inode.state().overdue = Some(Overdue { ends, queued });
                return;
            }
            sleep(POLL_INTERVAL);
        }
    }
}
