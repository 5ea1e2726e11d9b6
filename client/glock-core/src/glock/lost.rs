//! Cleans up a glock after the node has lost its session with the lock manager, like gfs2's withdraw: the glock sends
//! no message, writes nothing back, and drops its cache.

use super::event::{Failure, Output};
use super::parts::{GlockPhase, Lost};
use super::state::State;
use super::{Glock, Outputs};

impl Glock {
    /// Fails all waiters. Once the last holder is gone, the cache is dropped without a write-back.
    pub(super) fn session_lost(&mut self, out: &mut Outputs) {
        let hook_runs = match self.phase {
            GlockPhase::Syncing(_)
            | GlockPhase::Invalidating(_)
            | GlockPhase::Instantiating { .. } => true,
            GlockPhase::Idle | GlockPhase::Asking(_) => false,
            GlockPhase::Lost(_) => return,
        };
        self.fail_waiters(Failure::Lost, |_| true, out);
        self.demand = None;
        self.loan = None;
        self.timer = None;
        self.linked = false;
        self.wants_unlock = false;
        self.phase = GlockPhase::Lost(if hook_runs {
            Lost::HookRuns
        } else {
            Lost::Held
        });
        self.run_lost(out);
    }

    /// Drops the cache of a lost glock once no hook or holder remains.
    pub(super) fn run_lost(&mut self, out: &mut Outputs) {
        if self.phase != GlockPhase::Lost(Lost::Held) || self.queue.any_granted() {
            return;
        }
        if self.state == State::Un {
            self.phase = GlockPhase::Lost(Lost::Done);
        } else {
            self.phase = GlockPhase::Lost(Lost::Dropping);
            out.push(Output::Invalidate { to: State::Un });
        }
    }

    /// Handles a hook that returns after the session was lost.
    pub(super) fn lost_hook_done(&mut self, out: &mut Outputs) {
        match self.phase {
            GlockPhase::Lost(Lost::HookRuns) => {
                self.phase = GlockPhase::Lost(Lost::Held);
                self.run_lost(out);
            }
            GlockPhase::Lost(Lost::Dropping) => {
                self.state = State::Un;
                self.instantiated = false;
                self.phase = GlockPhase::Lost(Lost::Done);
            }
            _ => {}
        }
    }
}
