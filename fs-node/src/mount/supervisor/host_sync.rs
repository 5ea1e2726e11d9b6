//! Flushes the whole mount on behalf of `sync`, `syncfs` and an unmount. `sync_device/` explains how these calls reach
//! the daemon.
//!
//! A caller waits until the changes are durable or the mount has failed, as on a hard NFS mount. A flush can hang in
//! the device, so it runs on a thread of its own, while the caller's thread watches for a failure.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use fs_core::mount_life::{Input, MountLife};
use fs_node_filesystem::for_mount::stop_point;

use super::Supervisor;
use crate::mount::callers::caller::Caller;
use crate::mount::contents::write_backs::Stores;
use crate::mount::reply::{EINTR, EIO, Errno, Reply};
use crate::mount::tasks::Spawn;

/// How often the daemon checks on a running flush.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// How long a flush waits for a glock in order to write a cached modification time.
const TIMES_WAIT_MAX: Duration = Duration::from_millis(250);

impl Supervisor {
    /// Serves a SYNCFS request.
    pub(crate) fn syncfs(self: &Arc<Self>, caller: Caller, reply: Reply<()>) {
        self.spawn_apart(move |this, _| reply(this.flush(Stores::Dirty, caller)));
    }

    /// Flushes for a write to the sync device, and returns whether no change is missing. `is_only_flush` says that the
    /// daemon has served no SYNCFS request for the caller.
    pub(crate) fn flush_for_device(self: &Arc<Self>, is_only_flush: bool) -> bool {
        // Before Linux 6.16, the kernel has queued all write-backs by the time that it writes to the device.
        let stores = match is_only_flush && self.connection.abilities().awaits_write_backs {
            true => Stores::Dirty,
            false => Stores::Queued,
        };
        let is_flushed = self.flush(stores, Caller::default()).is_ok();
        // The kernel keeps a device's error for the next `syncfs`, whereas `sync` would discard an error of SYNCFS.
        let reports_loss = self.life.take_unreported_loss();
        is_flushed && !reports_loss
    }

    /// Flushes before the reply to DESTROY. The kernel ignores an error, so `fs-node umount` gets it from the daemon's
    /// exit instead.
    pub(crate) fn flush_for_unmount(self: &Arc<Self>) {
        let _ = self.flush(Stores::Arrived, Caller::default());
    }

    /// Makes all acknowledged changes durable. Gives up if `caller` is killed.
    fn flush(self: &Arc<Self>, stores: Stores, caller: Caller) -> Result<(), Errno> {
        if let Some(result) = self.result_without_flush() {
            return result;
        }
        let (done, result) = channel();
        self.spawn_apart(move |this, _| {
            let duties = &this.filesystem.retirement.duties;
            let _duty = duties.begin("flushing for sync, syncfs or an unmount");
            this.contents.await_stores(stores);
            let owner = this.filesystem.glocks.housekeeper();
            let _ = this.filesystem.flush_times_within(owner, TIMES_WAIT_MAX);
            let flushed = this.life.save_changes();
            this.life.note_if_saved();
            stop_point("after-sync");
            let _ = done.send(flushed);
        });
        loop {
            match result.recv_timeout(CHECK_EVERY) {
                Ok(flushed) if self.life.failure().is_none() => return flushed,
                Ok(_) | Err(RecvTimeoutError::Disconnected) => return Err(EIO),
                Err(RecvTimeoutError::Timeout) if caller.is_killed() => return Err(EINTR),
                Err(RecvTimeoutError::Timeout) => {}
            }
            if let Some(result) = self.result_without_flush() {
                return result;
            }
        }
    }

    /// Returns the result of a `sync` on a mount that has failed, or that is paused and has nothing to flush.
    fn result_without_flush(&self) -> Option<Result<(), Errno>> {
        self.life.step(Input::Look);
        let is_durable = || !self.contents.may_have_stores() && self.life.unsaved().is_none();
        if self.life.ask(MountLife::has_failed) {
            // Only a mount that may rejoin keeps a list of the write-backs that have failed.
            let has_no_loss = self.life.ask(|life| life.loss(&[]).is_none());
            let is_whole = self.options.may_rejoin && has_no_loss && is_durable();
            Some(if is_whole { Ok(()) } else { Err(EIO) })
        } else if self.life.is_paused() && is_durable() {
            Some(Ok(()))
        } else {
            None
        }
    }
}
