//! A *site* in the model checker for direct I/O is one node's side of one lock: the real glock (cached cluster lock),
//! the page that it protects, and the messages in transit. Before a glock gives up a mode, its *hooks* write back and
//! invalidate the page. Its timer ends the minimum hold time, or its *patience* in waiting for a first grant.
//!
//! Each file has one page. More pages would only repeat the same behaviour under the same lock.

use std::collections::VecDeque;

use dlm_core::{Owner, Tick, Token};
use fs_core::direct_io::Access;
use glock_core::glock::{Phase, Transition};
use glock_core::invariants;
use glock_core::{
    Demand, Failure, Glock, GlockName, HoldTime, HolderId, Input, Message, Output, State,
};

use crate::master::News;

/// The minimum hold time, in ticks. A glock's clock is frozen between two of its timers, so one tick represents any
/// duration.
const HOLD: u64 = 1;
/// The frozen clock's value. It leaves room for an earlier state change whose hold time has expired.
const NOW: Tick = Tick(HOLD);

/// The glock's answer to a task: a grant, or the reason for the failure.
pub(crate) type HolderResult = (HolderId, Result<(), Failure>);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Site {
    pub(crate) glock: Glock,
    /// Whether the page is in the cache, mapped and readable.
    pub(crate) resident: bool,
    /// Whether the page is dirty, and writable by a store.
    pub(crate) dirty: bool,
    /// How many times direct I/O has pinned the page.
    pub(crate) pins: u8,
    /// Whether the glock's timer is running.
    armed: bool,
    /// Messages to the lock manager.
    pub(crate) up: VecDeque<Message>,
    /// Messages from the lock manager.
    pub(crate) down: VecDeque<News>,
    /// The glock invariant that was violated, if any.
    pub(crate) violation: Option<&'static str>,
}

impl Site {
    /// Creates a site with nothing cached.
    pub(crate) fn new(name: GlockName, hold_time: bool) -> Self {
        let hold = if hold_time {
            HoldTime::fixed(HOLD)
        } else {
            HoldTime::NONE
        };
        Self {
            glock: Glock::new(name, hold),
            resident: false,
            dirty: false,
            pins: 0,
            armed: false,
            up: VecDeque::new(),
            down: VecDeque::new(),
            violation: None,
        }
    }

    /// Passes one input to the glock.
    pub(crate) fn step(&mut self, input: Input, answers: &mut Vec<HolderResult>) {
        self.step_at(NOW, input, answers);
    }

    /// Returns until when the lock is usable by an operation that also needs other locks.
    pub(crate) fn useful_until(&self) -> Tick {
        self.glock.useful_until(NOW)
    }

    /// Keeps the glock for one more tick, which delays another node by at most two. The caller must have a holder.
    pub(crate) fn linger(&mut self, answers: &mut Vec<HolderResult>) {
        self.glock.linger(NOW, HOLD, 2 * HOLD);
        self.step(Input::Timer, answers);
    }

    /// Fires the glock's timer.
    pub(crate) fn timer(&mut self, answers: &mut Vec<HolderResult>) {
        let patience = self.glock.patience_ends();
        self.armed &= patience.is_some();
        let then = patience.unwrap_or(NOW.plus(HOLD));
        self.step_at(then, Input::Timer, answers);
        self.glock.rebase(then, NOW);
    }

    fn step_at(&mut self, now: Tick, input: Input, answers: &mut Vec<HolderResult>) {
        let mut outputs = Vec::new();
        self.glock.step(now, input, &mut outputs);
        let mut at = 0;
        while let Some(&output) = outputs.get(at) {
            at += 1;
            match output {
                Output::Granted { holder, .. } => answers.push((holder, Ok(()))),
                Output::Failed { holder, why } => answers.push((holder, Err(why))),
                // The glock's phase already records which hook is running.
                Output::Sync | Output::Invalidate { .. } => {}
                // As on a real node, only pages are read in, and only on demand.
                Output::Instantiate => {
                    let done = Input::Instantiated { ok: true };
                    self.glock.step(now, done, &mut outputs);
                }
                Output::Dlm(message) => self.up.push_back(anonymous(message)),
                // `World::time_passes` decides separately whether the patience timer expires.
                Output::ArmTimer { at } => self.armed |= self.glock.patience_ends() != Some(at),
            }
        }
        if let Err(violation) = invariants::check(&self.glock) {
            self.violation = Some(violation.invariant);
        }
    }

    /// Delivers the lock manager's next message.
    pub(crate) fn hear(&mut self, answers: &mut Vec<HolderResult>) {
        let input = match self.down.pop_front() {
            Some(News::Reply { status, mode }) => Input::Reply {
                value: None,
                status,
                mode,
                token: Token(0),
            },
            Some(News::Blocking(wanted)) => Input::Callback { wanted },
            None => return,
        };
        self.step(input, answers);
    }

    /// Returns whether the timer is running and a demotion is waiting for it.
    pub(crate) fn waits_for_time(&self) -> bool {
        let held = || self.glock.holders().any(|holder| holder.granted);
        let delayed = |demand: Demand| !demand.is_due(NOW) || !held();
        self.armed && self.glock.demand().is_some_and(delayed)
    }

    /// Returns the transition whose write-back is running. A write-back flushes the log first.
    pub(crate) fn syncing(&self) -> Option<Transition> {
        match *self.glock.phase() {
            Phase::Syncing(change) => Some(change),
            _ => None,
        }
    }

    /// Returns the transition whose invalidation is running. An invalidation waits for pins.
    pub(crate) fn invalidating(&self) -> Option<Transition> {
        match *self.glock.phase() {
            Phase::Invalidating(change) => Some(change),
            _ => None,
        }
    }

    /// Completes the running hook.
    pub(crate) fn hook_done(&mut self, keeps_pages: bool, answers: &mut Vec<HolderResult>) {
        self.dirty = false;
        if self.invalidating().is_some() && !keeps_pages {
            self.resident = false;
        }
        self.step(Input::HookDone, answers);
    }

    /// Brings the page in. The caller holds the lock in a state that covers `access`.
    pub(crate) const fn touch(&mut self, access: Access) {
        self.resident = true;
        self.dirty |= matches!(access, Access::Write);
    }

    /// Returns whether a load or store succeeds without a fault.
    pub(crate) const fn is_mapped(&self, access: Access) -> bool {
        match access {
            Access::Read => self.resident,
            Access::Write => self.resident && self.dirty,
        }
    }

    /// Returns the state that the cached page requires. This comes from the page, because the glock's own state is only
    /// what the lock manager last confirmed.
    pub(crate) fn caches(&self) -> State {
        match (self.resident, self.dirty) {
            (false, _) => State::Un,
            (true, false) => State::Sh,
            (true, true) => State::Ex,
        }
    }
}

/// Clears the task's number, which the lock manager uses only for display.
const fn anonymous(message: Message) -> Message {
    let nobody = Owner(0);
    match message {
        Message::Request { mode, flags, .. } => Message::Request {
            mode,
            flags,
            owner: nobody,
        },
        Message::Convert { mode, flags, .. } => Message::Convert {
            mode,
            flags,
            owner: nobody,
        },
        other => other,
    }
}
