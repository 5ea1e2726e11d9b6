//! Publishes the statfs and quota changes that dead nodes left with their journals: adds them to the volume's totals.
//!
//! That needs the journal's glock (a cluster lock). A node uses only a trylock, because a live node that owns the
//! journal never releases the glock, and publishes the changes itself. But a failed trylock does not prove that there
//! is an owner: the lock's master may not have purged the dead session yet, or a mounting node may be checking the
//! journal. So the node keeps trying for a while.
//!
//! Another dead node may hold the glocks of the totals until its fence. Waiting for them would stop the freeing of
//! removed files, the unmount, and `df` on all nodes. So that wait has a timeout, and the node tries again later.

use std::time::{Duration, Instant};

use crate::error::IoError;
use crate::stop_points::stop_point;
use crate::vfs::Filesystem;
use crate::vfs::numbers::Left;

/// The pause between attempts doubles from `PAUSE_FIRST` up to `PAUSE_MAX`, which makes about a minute in all. After
/// that, the next node to mount the volume publishes the remaining changes.
const PAUSE_FIRST: Duration = Duration::from_millis(4);
const PAUSE_MAX: Duration = Duration::from_secs(40);
/// The longest pause of a node that is leaving.
const PAUSE_MAX_LEAVING: Duration = Duration::from_millis(256);

/// How long an attempt waits for a glock of the totals. Programs queue behind this wait.
const TOTALS_WAIT_MAX: Duration = Duration::from_millis(500);
/// The shortest pause after such a wait has timed out.
const PAUSE_AFTER_TIMEOUT: Duration = Duration::from_secs(2);

/// The journals whose changes this node still has to publish after a replay, and the schedule of its attempts.
pub(super) struct Inheritance {
    journals: Vec<usize>,
    due: Instant,
    /// The pause after the next attempt.
    pause: Duration,
}

impl Inheritance {
    /// Plans an immediate attempt at the first `journals` journals.
    pub(super) fn new(journals: usize) -> Self {
        Self {
            journals: (0..journals).collect(),
            due: Instant::now(),
            pause: PAUSE_FIRST,
        }
    }

    /// Returns the time of the next attempt, if there is one.
    pub(super) fn due(&self) -> Option<Instant> {
        (!self.journals.is_empty()).then_some(self.due)
    }

    /// Makes an attempt if one is due.
    pub(super) fn publish(&mut self, filesystem: &Filesystem) {
        if self.due().is_some_and(|due| due <= Instant::now()) {
            if !self.attempt(filesystem) {
                // The journal has no owner who would publish its changes, so this node does not give up.
                self.pause = self.pause.clamp(PAUSE_AFTER_TIMEOUT, PAUSE_MAX);
            }
            self.schedule(PAUSE_MAX);
        }
    }

    /// Makes the last attempts before the node leaves.
    pub(super) fn finish(&mut self, filesystem: &Filesystem) {
        while self.attempt(filesystem) {
            self.schedule(PAUSE_MAX_LEAVING);
            let Some(due) = self.due() else { return };
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
        }
        self.journals.clear();
    }

    /// Tries each remaining journal. Returns false if it has stopped because another node holds the totals.
    fn attempt(&mut self, filesystem: &Filesystem) -> bool {
        let mut is_blocked = false;
        self.journals.retain(|&journal| {
            if is_blocked {
                return true;
            }
            match filesystem.publish_left(journal, TOTALS_WAIT_MAX) {
                Ok(left) => {
                    is_blocked = left == Left::TotalsHeld;
                    left != Left::Published
                }
                Err(IoError::Interrupted) => true,
                Err(error) => {
                    tracing::warn!(journal, %error, "cannot publish a dead node's statfs and quota changes");
                    false
                }
            }
        });
        stop_point("journals-tried");
        !is_blocked
    }

    /// Plans the next attempt, or gives up if the pause has grown beyond `pause_max`.
    fn schedule(&mut self, pause_max: Duration) {
        if self.pause > pause_max {
            self.journals.clear();
            return;
        }
        self.due = Instant::now() + self.pause;
        self.pause *= 2;
    }
}
