//! One node's side of one cluster lock, called a *site*, in the model checker for direct I/O. A site has the real glock
//! (the state machine that caches the lock on a node), the page that it protects, and the messages in transit. A file
//! has only one page, because more would repeat the same behaviour under the same lock.
//!
//! If another node wants the lock, the glock gets a *demand* to give up its mode. It may put that off for a minimum
//! hold time, so that its own node gets to use the page. Then it runs its *hooks*, which write back and invalidate the
//! page.
//!
//! States that differ only in the time must compare equal, or the search would never end. So the model passes the same
//! time, `NOW`, to every step of the glock. Time passes only in `Site::timer`, which then turns the clock back.

use std::collections::VecDeque;

use dlm_core::{Owner, Tick, Token};
use fs_core::direct_io::Access;
use glock_core::glock::{GlockPhase, HoldRule, Transition};
use glock_core::invariants;
use glock_core::{
    Demand, Failure, Glock, GlockName, HoldTime, HolderId, Input, Message, Output, State,
};

use crate::master::MasterMessage;

/// The minimum hold time, in ticks. Only the order of events matters to the model, so one tick stands for any duration.
const HOLD: u64 = 1;
/// The time of every step. It is above zero so that the glock can record a state change as a full hold time ago.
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
    /// Whether the glock has set a timer for the end of a hold time.
    armed: bool,
    /// Messages to the lock manager.
    pub(crate) to_master: VecDeque<Message>,
    /// Messages from the lock manager.
    pub(crate) from_master: VecDeque<MasterMessage>,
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
            to_master: VecDeque::new(),
            from_master: VecDeque::new(),
            violation: None,
        }
    }

    pub(crate) fn with_rule(mut self, rule: HoldRule) -> Self {
        self.glock = self.glock.with_rule(rule);
        self
    }

    /// Passes one input to the glock.
    pub(crate) fn step(&mut self, input: Input, answers: &mut Vec<HolderResult>) {
        self.step_at(NOW, input, answers);
    }

    /// Returns the time until which this node could keep the lock if another node wants it. A direct I/O that holds
    /// several locks keeps them all until the earliest of these times, since it has no use for only some of them.
    pub(crate) fn useful_until(&self) -> Tick {
        self.glock.useful_until(NOW)
    }

    /// Keeps the glock for one tick from now, in case another local operation follows. Each such operation may call
    /// this again, so a limit of two ticks bounds another node's total wait. The caller must hold the lock.
    pub(crate) fn linger(&mut self, answers: &mut Vec<HolderResult>) {
        self.glock.linger(NOW, HOLD, 2 * HOLD);
        self.step(Input::Timer, answers);
    }

    /// Fires the glock's timer: steps the glock at the deadline, and then shifts its stored times back to `NOW`.
    ///
    /// If the glock is waiting for its first grant, the deadline is the timeout of that wait (its *patience*).
    /// Otherwise it is the end of the hold time.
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
                // The glock asks its user to read in the protected object. There is nothing to read yet: the model has
                // no inode to load, and as on a real node, the page is read only when a task touches it.
                Output::Instantiate => {
                    let done = Input::Instantiated { ok: true };
                    self.glock.step(now, done, &mut outputs);
                }
                Output::Dlm(message) => self.to_master.push_back(anonymous(message)),
                // Only a hold time sets `armed`. `World::time_passes` decides when a wait for a first grant times out.
                Output::ArmTimer { at } => self.armed |= self.glock.patience_ends() != Some(at),
            }
        }
        if let Err(violation) = invariants::check(&self.glock) {
            self.violation = Some(violation.invariant);
        }
    }

    /// Delivers the lock manager's next message.
    pub(crate) fn deliver(&mut self, answers: &mut Vec<HolderResult>) {
        let input = match self.from_master.pop_front() {
            Some(MasterMessage::Reply { status, mode }) => Input::Reply {
                value: None,
                status,
                mode,
                token: Token(0),
            },
            Some(MasterMessage::Blocking(wanted)) => Input::Callback { wanted },
            None => return,
        };
        self.step(input, answers);
    }

    /// Returns whether another node's demand waits for the timer. A demand that is already due waits for the timer only
    /// if no task holds the lock; otherwise it waits for that task.
    pub(crate) fn waits_for_time(&self) -> bool {
        let held = || self.glock.holders().any(|holder| holder.granted);
        let delayed = |demand: Demand| !demand.is_due(NOW) || !held();
        self.armed && self.glock.demand().is_some_and(delayed)
    }

    /// Returns the transition whose write-back is running. A write-back flushes the log first.
    pub(crate) fn syncing(&self) -> Option<Transition> {
        match *self.glock.phase() {
            GlockPhase::Syncing(change) => Some(change),
            _ => None,
        }
    }

    /// Returns the transition whose invalidation is running. An invalidation waits for pins.
    pub(crate) fn invalidating(&self) -> Option<Transition> {
        match *self.glock.phase() {
            GlockPhase::Invalidating(change) => Some(change),
            _ => None,
        }
    }

    /// Completes the running hook. `keeps_pages` injects a bug: the invalidation leaves the page cached.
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

    /// Returns the lock state that the page needs: SH if it is cached, and EX if it is dirty. The checker compares this
    /// with the mode that the lock manager has granted.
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
