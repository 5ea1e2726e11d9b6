//! Flushes the whole mount on behalf of `sync` and `syncfs`, which reach the daemon through the mount's sync device
//! (`sync_device/`).
//!
//! `sync` cannot be interrupted, and it waits for all mounts of the host. It should wait for a flush that is merely
//! long, but not for a mount that cannot flush. So the daemon extends the wait only while the mount can write.

use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use fs_core::internal::mount_life::{Input, MountLife};
use rustix::fs::syncfs;

use crate::filesystem::mount::connection::own_calls::Purpose;
use crate::filesystem::mount::daemon::Daemon;
use crate::filesystem::mount::tasks::Spawn;
use crate::filesystem::stop_points::stop_point;

/// How often the daemon checks on a running flush, and extends the wait for it.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// How long a flush waits for a glock in order to write a cached modification time.
const TIMES_WAIT_MAX: Duration = Duration::from_millis(250);

impl Daemon {
    /// Makes all acknowledged changes durable, and returns whether no change is missing. Calls `keep_waiting`
    /// periodically for as long as the mount can write.
    pub(crate) fn flush_for_sync(self: &Arc<Self>, keep_waiting: &dyn Fn()) -> bool {
        let is_flushed = (self.sync_result_without_flush())
            .unwrap_or_else(|| self.flush_on_other_thread(keep_waiting));
        // The daemon's own `syncfs` would only consume the error.
        let is_own = self.life.own_syncfs_calls.load(Ordering::SeqCst) > 0;
        let reports_loss = !is_own && self.life.has_unreported_loss.swap(false, Ordering::SeqCst);
        is_flushed && !reports_loss
    }

    fn flush_on_other_thread(self: &Arc<Self>, keep_waiting: &dyn Fn()) -> bool {
        let (done, result) = channel();
        self.spawn_apart(move |daemon, _| {
            let duties = &daemon.filesystem.retirement.duties;
            let _duty = duties.begin("flushing for sync or syncfs");
            daemon.await_stores();
            if let Some(owner) = daemon.filesystem.glocks.housekeeper() {
                let _ = daemon.filesystem.flush_times_within(owner, TIMES_WAIT_MAX);
            }
            let is_flushed = daemon.save_changes().is_ok();
            stop_point("after-sync");
            let _ = done.send(is_flushed);
        });
        loop {
            match result.recv_timeout(CHECK_EVERY) {
                Ok(is_flushed) => return is_flushed && self.life.failure().is_none(),
                Err(RecvTimeoutError::Disconnected) => return false,
                Err(RecvTimeoutError::Timeout) => {}
            }
            if let Some(is_flushed) = self.sync_result_without_flush() {
                return is_flushed;
            }
            let is_frozen = self.filesystem.volume.barriers().changes.is_closed();
            if !self.life.is_paused() && !is_frozen {
                keep_waiting();
            }
        }
    }

    /// Returns the result of a `sync` on a mount that has failed, or that is paused and has nothing to flush.
    fn sync_result_without_flush(&self) -> Option<bool> {
        self.life.step(Input::Look);
        let is_durable = || !self.may_have_stores() && self.unsaved().is_none();
        if self.life.ask(MountLife::has_failed) {
            // Only a mount that may rejoin keeps a list of the write-backs that have failed.
            let has_no_loss = self.life.ask(|life| life.loss(&[]).is_none());
            Some(self.options.may_rejoin && has_no_loss && is_durable())
        } else if self.life.is_paused() && is_durable() {
            Some(true)
        } else {
            None
        }
    }

    /// Calls `syncfs` on the daemon's own mount, which starts the write-backs of all mapped pages. Returns false if the
    /// call could not be made.
    ///
    /// An error of `syncfs` concerns an earlier change, and the kernel reports it only once. So the daemon passes the
    /// error on to the next `syncfs` of a program.
    pub(crate) fn own_syncfs(self: &Arc<Self>) -> bool {
        let call = |root: BorrowedFd<'_>| Ok(syncfs(root));
        let result = self.during_own_syncfs(|| self.own_calls.start(Purpose::Other, call).1.recv());
        if matches!(result, Ok(Ok(Err(_)))) {
            self.life.has_unreported_loss.store(true, Ordering::SeqCst);
        }
        matches!(result, Ok(Ok(_)))
    }

    /// Runs a call by which the daemon syncs its own mount. No loss is reported meanwhile.
    pub(crate) fn during_own_syncfs<T>(&self, call: impl FnOnce() -> T) -> T {
        self.life.own_syncfs_calls.fetch_add(1, Ordering::SeqCst);
        let result = call();
        self.life.own_syncfs_calls.fetch_sub(1, Ordering::SeqCst);
        result
    }
}
