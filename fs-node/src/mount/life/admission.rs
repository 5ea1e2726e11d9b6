//! Holds requests back while the mount has no lease, and *admits* them in their order once it has one again.

use std::thread::sleep;
use std::time::Duration;

use fs_core::mount_life::{Admission, Input, MountLife, Output};

use super::Life;
use crate::mount::reply::{EIO, Errno};

/// How often a paused mount checks its lease and the waiting programs.
pub(crate) const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The bit that keeps the daemon's own ids apart from those of the kernel's requests.
const OWN_ID: u64 = 1 << 63;

impl Life {
    /// Runs `work` now, or once admission has reached the level that it `needs`. `work` must not block. If the
    /// request's `id` is given, an early reply to the request cancels `work`.
    pub(crate) fn admit(
        &self,
        id: Option<u64>,
        needs: Admission,
        work: impl FnOnce() + Send + 'static,
    ) {
        let id = id.unwrap_or_else(|| OWN_ID | self.tasks.new_id());
        let mut state = self.state.lock();
        if self.step_locked(&mut state, Input::Arrived { id, needs }) == [Output::Proceed] {
            drop(state);
            work();
        } else {
            state.queued.insert(id, Box::new(work));
        }
    }

    /// Waits while the files' state machines are paused. Returns `EIO` if the mount has failed meanwhile.
    pub(crate) fn await_resume(&self) -> Result<(), Errno> {
        self.step(Input::Look);
        if !self.is_paused() {
            return Ok(());
        }
        while self.is_paused() {
            sleep(PAUSE_POLL_INTERVAL);
        }
        self.failure().map_or(Ok(()), |_| Err(EIO))
    }

    /// Begins a request for which the state machine has emitted [`Output::Admit`].
    pub(crate) fn begin_admitted(&self, id: u64) {
        let work = self.state.lock().queued.remove(&id);
        if let Some(work) = work {
            work();
        }
    }

    /// Takes a request out of the queue, if it is there.
    pub(crate) fn cancel(&self, id: u64) {
        let mut state = self.state.lock();
        self.step_locked(&mut state, Input::Cancelled(id));
        // Dropping `work` ends the request, which steps the state machine again. So release the mutex first.
        let work = state.queued.remove(&id);
        drop(state);
        drop(work);
    }

    pub(crate) fn check_serving(&self) -> Result<(), Errno> {
        let has_stopped = self.ask(MountLife::has_stopped);
        if has_stopped { Err(EIO) } else { Ok(()) }
    }
}
