//! Demotions between SH and DF as Linux's gfs2 does them. Only [`HoldRule::Gfs2`] uses this file.
//!
//! SH and DF are incompatible, so a change between them is not a downward conversion, and the lock manager may be
//! unable to grant it immediately. By default, Glockwork then drops the glock to UN and leaves it there. gfs2 instead
//! queues the conversion at the lock master (`do_xmote` and `finish_xmote` in `fs/gfs2/glock.c`). For example:
//!
//! 1. Node A has the glock in DF. Node B queues a conversion from UN to SH, so A gets a blocking callback.
//! 2. A queues its conversion from DF to SH behind B's conversion, which waits for A's DF. The master refuses A's
//!    conversion as a conversion deadlock.
//! 3. A converts to UN, and the master grants SH to B.
//! 4. A requests SH again, even if none of its tasks wants the glock.
//!
//! The replies in steps 2 and 3 both leave A without the state that it was aiming for, so each of them shortens A's
//! minimum hold time.
//!
//! A queued demotion can wait for a task on another node. A local trylock must never wait for such a task, so it fails
//! while the demotion is queued.

use dlm_core::Mode;

use super::event::{Message, Output};
use super::hold_time::HoldRule;
use super::parts::{Asking, GlockPhase, Transition, Why};
use super::state::State;
use super::{Glock, Outputs};

impl Glock {
    /// Returns whether `change` is a demotion that may wait in the lock master's queue.
    pub(crate) fn queues_demotion(&self, change: Transition) -> bool {
        let is_downward = self.state.mode().is_down_to(change.to.mode());
        self.rule == HoldRule::Gfs2 && change.why == Why::Demote && !is_downward
    }

    /// Returns the state that a callback for `wanted` demands.
    ///
    /// If no task has used the glock since step 4, the callback demands UN. Otherwise three idle nodes could alternate
    /// between SH and DF forever, because each node's repeated request would demote another node. In the kernel, such a
    /// callback demands UN if it arrives before the workqueue has handled the grant (`handle_callback`). We do not rely
    /// on that timing.
    pub(super) fn demanded_state(&self, wanted: Mode) -> State {
        if self.rule == HoldRule::Gfs2 && !self.instantiated {
            return State::Un;
        }
        State::demote_for(wanted)
    }

    /// Returns whether the glock is waiting for the reply to a queued demotion.
    pub(super) fn has_queued_demotion(&self) -> bool {
        matches!(self.phase, GlockPhase::Asking(asking) if self.queues_demotion(asking.change))
    }

    /// Returns the state to request in step 4, if `change` has just completed step 3.
    pub(super) fn state_to_request_again(&self, change: Transition) -> Option<State> {
        let has_dropped_to_un = change.why == Why::Demote && change.to == State::Un;
        let keeps_lock = self.linked && !self.wants_unlock;
        if self.rule != HoldRule::Gfs2 || !has_dropped_to_un || !keeps_lock {
            return None;
        }
        let demanded = self.demand.map(|demand| demand.to);
        demanded.filter(|&state| state != State::Un)
    }

    /// Cancels a queued demotion, so that a node that gives the glock up does not wait for other nodes' tasks.
    pub(super) fn cancel_queued_demotion(&mut self, out: &mut Outputs) {
        if let GlockPhase::Asking(asking) = self.phase
            && self.queues_demotion(asking.change)
            && !asking.cancelled
        {
            self.phase = GlockPhase::Asking(Asking {
                cancelled: true,
                ..asking
            });
            out.push(Output::Dlm(Message::Cancel));
        }
    }
}
