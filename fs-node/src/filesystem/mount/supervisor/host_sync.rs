//! Flushes the whole mount on behalf of `sync` and `syncfs`, which reach the daemon through the mount's sync device
//! (`sync_device/`).
//!
//! `sync` cannot be interrupted, and it waits for all mounts of the host. It should wait for a flush that is merely
//! long, but not for a mount that cannot flush. So the daemon extends the wait only while the mount can write.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use fs_core::internal::mount_life::{Input, MountLife};

use super::Supervisor;
use crate::filesystem::mount::tasks::Spawn;
use crate::filesystem::stop_points::stop_point;

/// How often the daemon checks on a running flush, and extends the wait for it.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// How long a flush waits for a glock in order to write a cached modification time.
const TIMES_WAIT_MAX: Duration = Duration::from_millis(250);

impl Supervisor {
    /// Makes all acknowledged changes durable, and returns whether no change is missing. Calls `keep_waiting`
    /// periodically for as long as the mount can write.
    pub(crate) fn flush_for_sync(self: &Arc<Self>, keep_waiting: &dyn Fn()) -> bool {
        let is_flushed = (self.sync_result_without_flush())
            .unwrap_or_else(|| self.flush_on_other_thread(keep_waiting));
        let reports_loss = self.life.take_unreported_loss();
        is_flushed && !reports_loss
    }

    fn flush_on_other_thread(self: &Arc<Self>, keep_waiting: &dyn Fn()) -> bool {
        let (done, result) = channel();
        self.spawn_apart(move |this, _| {
            let duties = &this.filesystem.retirement.duties;
            let _duty = duties.begin("flushing for sync or syncfs");
            this.contents.await_stores();
            if let Some(owner) = this.filesystem.glocks.housekeeper() {
                let _ = this.filesystem.flush_times_within(owner, TIMES_WAIT_MAX);
            }
            let is_flushed = this.life.save_changes().is_ok();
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
        let is_durable = || !self.contents.may_have_stores() && self.life.unsaved().is_none();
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
}
