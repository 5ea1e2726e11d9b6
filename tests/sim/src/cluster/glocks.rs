//! A simulated client's *glocks*, the cluster locks that a node caches for its tasks (*holders*). The real state
//! machines run on the real session. Their *hooks*, which write back, invalidate or read data, only take time here.
//!
//! A glock's lock operations go through the client's [`Records`], which adds them to the run's history for the
//! checkers. Glock holders are recorded as separate events (*facts*).
//!
//! A test can also run its own model of a cache on each session, to expose that model to the cluster's faults. The
//! model is called a [`Borrower`]. It queues its own holders on one glock, where they compete with the random tasks.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Debug;

use dlm_core::link::OperationKind;
use dlm_core::{LockId, Mode, Owner, StatusFlags, Tick, Token, ValueBlock};
use glock_core::glock::flags::HolderFlags;
use glock_core::glock::name::GlockName;
use glock_core::glock::state::State;
use glock_core::glock::value::VALUE_BYTES;
use glock_core::glock::{Glock, GlockValue, HoldTime, HolderId, Input, Message, Output, Release};
use glock_core::session::Request;
use glock_core::session::{Completion, Input as SessionInput, Ticket as SessionTicket};

use super::super::Random;
use super::coverage::{Counters, CoveragePoint};
use super::records::Records;
use crate::checkers::{Fact, Resource, Ticket};

/// The number of glocks. It is small, so that glocks move between clients.
const GLOCKS: u64 = 3;

/// The glock that a borrower gets.
const LENT: u64 = 0;

/// The maximum number of holders on a client, waiting or granted.
const HOLDERS_MAX: usize = 6;

/// How long a task holds a glock, how long a hook takes, and how long an impatient task waits.
const HOLD_US: (u64, u64) = (500, 60_000);
const HOOK_US_MAX: u64 = 6_000;
const PATIENCE_US: (u64, u64) = (100_000, 2_000_000);

/// The context of a step.
pub(super) struct Context<'a> {
    pub(super) now: Tick,
    pub(super) random: &'a mut Random,
    pub(super) records: &'a mut Records,
    pub(super) counters: &'a Counters,
    pub(super) facts: &'a mut Vec<Fact>,
    /// Inputs to pass to the session.
    pub(super) session_inputs: Vec<SessionInput>,
}

/// A session's glocks.
#[derive(Debug, Default)]
pub(super) struct Glocks {
    /// The glocks by number. In this file, `number` is always a glock's number.
    by_number: BTreeMap<u64, Cached>,
    holders: BTreeMap<HolderId, Holding>,
    /// Pending operations, each with its glock.
    sent: BTreeMap<SessionTicket, u64>,
    /// Pending cancels, each with its lock and glock.
    cancels: BTreeMap<SessionTicket, (LockId, u64)>,
    /// The operations that wait for a lock's cancel to be answered. The cancelled operation is answered first, and the
    /// glock may then send its next one. But the session allows only one operation and its cancel at a time.
    cancelling: BTreeMap<LockId, VecDeque<OperationKind>>,
    next_holder: u64,
    borrower: Option<Box<dyn Borrower>>,
    /// Holders below this number are the borrower's.
    first_holder: u64,
}

#[derive(Debug)]
struct Cached {
    glock: Glock,
    lock: LockId,
    /// When the running hook ends, and the input that then reports this to the glock.
    hook: Option<(Tick, Input)>,
    timer: Option<Tick>,
    /// The last holder's fencing token, or 0 if a lock operation has completed since. Only `use_cached` reads it.
    token: Token,
}

#[derive(Clone, Copy, Debug)]
struct Holding {
    glock: u64,
    state: State,
    ticket: Ticket,
    /// When the task releases the glock or gives up waiting. `None` if it waits indefinitely.
    until: Option<Tick>,
    granted: bool,
}

impl Glocks {
    pub(super) fn lent_to(borrower: Box<dyn Borrower>) -> Self {
        Self {
            borrower: Some(borrower),
            first_holder: 1 << 32,
            next_holder: 1 << 32,
            ..Self::default()
        }
    }

    /// Returns the next deadline of a hook, timer or holder.
    pub(super) fn next(&self) -> Option<Tick> {
        let cached = self.by_number.values();
        let hooks = cached.clone().filter_map(|entry| Some(entry.hook?.0));
        let timers = cached.filter_map(|entry| entry.timer);
        let holders = self.holders.values().filter_map(|entry| entry.until);
        let borrower = self.borrower.as_ref().and_then(|entry| entry.next());
        hooks.chain(timers).chain(holders).chain(borrower).min()
    }

    /// Handles the hooks, timers and holders that are due.
    pub(super) fn wake(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        for number in self.by_number.keys().copied().collect::<Vec<_>>() {
            let Some(entry) = self.by_number.get_mut(&number) else {
                continue;
            };
            if let Some((_, done)) = entry.hook.take_if(|(at, _)| *at <= now) {
                self.step(number, done, context);
            }
            let due = self.by_number.get_mut(&number);
            if due.is_some_and(|entry| entry.timer.take_if(|at| *at <= now).is_some()) {
                self.step(number, Input::Timer, context);
            }
        }
        let due = self.holders.iter();
        let due = due.filter(|(_, entry)| entry.until.is_some_and(|until| until <= now));
        for (holder, entry) in due.map(|(&id, &entry)| (id, entry)).collect::<Vec<_>>() {
            self.end_holder(holder, entry, context);
        }
        if let Some(borrower) = &mut self.borrower
            && borrower.next().is_some_and(|at| at <= now)
        {
            borrower.wake(now);
            // The borrower may now have an input for its glock, and `step` asks for it.
            self.step(LENT, Input::Timer, context);
        }
    }

    /// Releases a holder's glock, or cancels its wait.
    fn end_holder(&mut self, holder: HolderId, entry: Holding, context: &mut Context<'_>) {
        if !entry.granted {
            if let Some(waits) = self.holders.get_mut(&holder) {
                waits.until = None;
            }
            return self.step(entry.glock, Input::CancelWait { holder }, context);
        }
        self.holders.remove(&holder);
        context.records.record_release(entry.ticket, context.facts);
        let release = match context.random.per_mille(100) {
            true => Release::Yield,
            false => Release::Normal,
        };
        self.step(entry.glock, Input::Dequeue { holder, release }, context);
    }

    /// Starts a task that requests a glock, or demotes or frees an unused glock.
    pub(super) fn act(&mut self, context: &mut Context<'_>) {
        if let Some(borrower) = &mut self.borrower {
            borrower.act(context.now);
            // Usually start no task: tasks hold glocks for so long that the borrower would rarely get its own.
            if context.random.per_mille(700) {
                return;
            }
        }
        let number = context.random.below(GLOCKS);
        let held = self.holders.values().any(|entry| entry.glock == number);
        if !held && self.by_number.contains_key(&number) && context.random.per_mille(80) {
            let given_back = match context.random.per_mille(500) {
                true => Input::Demote,
                false => Input::Free,
            };
            return self.step(number, given_back, context);
        }
        if self.holders.len() >= HOLDERS_MAX {
            return;
        }
        let states = [State::Sh, State::Sh, State::Df, State::Ex];
        let state = context.random.pick(&states).unwrap_or(State::Ex);
        let flags = match context.random.below(10) {
            0..2 => HolderFlags::TRY,
            2..5 => HolderFlags::FAULT,
            _ => HolderFlags::empty(),
        };
        self.next_holder += 1;
        let holder = HolderId(self.next_holder);
        let patience_us = context.random.between(PATIENCE_US.0, PATIENCE_US.1);
        let gives_up = context.random.per_mille(100);
        let what = format!("holds glock {number} in {state:?}");
        let holding = Holding {
            glock: number,
            state,
            ticket: context.records.record_wait(what, context.facts),
            until: gives_up.then(|| context.now.plus(patience_us)),
            granted: false,
        };
        self.holders.insert(holder, holding);
        let owner = Owner(self.next_holder);
        let enqueue = Input::Enqueue {
            holder,
            state,
            flags,
            owner,
        };
        self.step(number, enqueue, context);
    }

    /// Briefly uses each idle glock that is cached in `state`, bypassing the glock's state machine. Only a deliberately
    /// injected bug does this.
    pub(super) fn use_cached(&self, state: State, context: &mut Context<'_>) {
        for (&number, entry) in &self.by_number {
            let is_asking = self.sent.values().any(|&glock| glock == number);
            let is_held = self.holders.values().any(|holder| holder.glock == number);
            if entry.glock.state() == state && entry.token != Token(0) && !is_asking && !is_held {
                let what = format!("uses glock {number} in {state:?}");
                let ticket = context.records.record_wait(what, context.facts);
                let resource = Resource {
                    lockspace: context.records.lockspaces[0],
                    name: GlockName::inode(number).resource(),
                };
                let held = (resource, state.mode(), entry.token);
                context.records.record_hold(ticket, held, context.facts);
                context.records.record_release(ticket, context.facts);
            }
        }
    }

    /// Passes a completion to its glock, if any. After a cancel, sends the operations queued behind it.
    pub(super) fn answered(
        &mut self,
        ticket: SessionTicket,
        completion: &Completion,
        context: &mut Context<'_>,
    ) {
        if let Some(number) = self.sent.remove(&ticket) {
            if let Some(entry) = self.by_number.get_mut(&number) {
                entry.token = Token(0);
            }
            let reply = Input::Reply {
                status: completion.status,
                mode: completion.mode,
                token: completion.token,
                value: completion.value.as_ref().map(|value| GlockValue {
                    bytes: value.as_bytes().try_into().expect("32 bytes"),
                    valid: !completion.flags.contains(StatusFlags::VALNOTVALID),
                }),
            };
            self.step(number, reply, context);
        }
        if let Some((lock, number)) = self.cancels.remove(&ticket) {
            for kind in self.cancelling.remove(&lock).unwrap_or_default() {
                self.submit(number, kind, context);
            }
        }
    }

    /// Passes a blocking callback to the lock's glock.
    pub(super) fn blocked(&mut self, lock: LockId, wanted: Mode, context: &mut Context<'_>) {
        let mut by_number = self.by_number.iter();
        if let Some((&number, _)) = by_number.find(|(_, entry)| entry.lock == lock) {
            context.counters.increment(CoveragePoint::GlockWanted);
            self.step(number, Input::Callback { wanted }, context);
        }
    }

    /// Reports the loss of the session to every glock, which fails all waiters.
    pub(super) fn lost(&mut self, context: &mut Context<'_>) {
        self.borrower = None;
        for number in self.by_number.keys().copied().collect::<Vec<_>>() {
            self.step(number, Input::SessionLost, context);
        }
        let waits = self.holders.values().find(|entry| !entry.granted);
        assert!(waits.is_none(), "{waits:?} still waits after the loss");
        *self = Self::default();
        context.session_inputs.clear();
    }

    /// Steps a glock, creating it if necessary, and carries out its outputs. Then lets the borrower give it an input.
    fn step(&mut self, number: u64, input: Input, context: &mut Context<'_>) {
        let entry = self.by_number.entry(number).or_insert_with(|| Cached {
            glock: Glock::new(GlockName::inode(number), HoldTime::GLOCKWORK),
            lock: LockId(0),
            hook: None,
            timer: None,
            token: Token(0),
        });
        let mut outputs = Vec::new();
        entry.glock.step(context.now, input, &mut outputs);
        // A glock also considers itself lost if it gets a reply that it finds impossible. That would be a bug.
        let is_loss = input == Input::SessionLost;
        assert!(
            is_loss || !entry.glock.is_lost(),
            "{input:?}: {:?}",
            entry.glock
        );
        if let Err(violation) = glock_core::invariants::check(&entry.glock) {
            panic!("{violation}: {:?}", entry.glock);
        }
        for output in outputs {
            self.carry_out(number, output, context);
        }
        if let (LENT, Some(borrower), Some(entry)) =
            (number, &mut self.borrower, self.by_number.get_mut(&number))
            && let Some(input) = borrower.call(context.now, &mut entry.glock)
        {
            return self.step(number, input, context);
        }
        if self
            .by_number
            .get(&number)
            .is_some_and(|entry| entry.glock.is_free())
        {
            self.by_number.remove(&number);
        }
    }

    /// Carries out one output of a glock.
    fn carry_out(&mut self, number: u64, output: Output, context: &mut Context<'_>) {
        let Some(entry) = self.by_number.get_mut(&number) else {
            return;
        };
        let mut hook = |done, context: &mut Context<'_>| {
            assert!(entry.hook.is_none(), "two hooks of glock {number}");
            let ends = context.now.plus(context.random.below(HOOK_US_MAX));
            entry.hook = Some((ends, done));
        };
        match output {
            Output::Granted { holder, .. } if holder.0 < self.first_holder => {
                let borrower = self.borrower.as_mut().expect("the client has a borrower");
                borrower.granted(context.now, holder);
            }
            Output::Failed { holder, why } if holder.0 < self.first_holder => {
                assert!(self.borrower.is_none(), "the borrower failed: {why}");
            }
            Output::Granted { holder, token } => {
                let holding = self
                    .holders
                    .get_mut(&holder)
                    .expect("the holder is waiting");
                entry.token = token;
                let held_us = context.random.between(HOLD_US.0, HOLD_US.1);
                (holding.granted, holding.until) = (true, Some(context.now.plus(held_us)));
                let resource = Resource {
                    lockspace: context.records.lockspaces[0],
                    name: GlockName::inode(number).resource(),
                };
                let (ticket, mode) = (holding.ticket, holding.state.mode());
                context.counters.increment(CoveragePoint::GlockHeld);
                // Set a unique value. The glock refuses it if its state does not allow that.
                let mut bytes = [0; VALUE_BYTES];
                bytes[..8].copy_from_slice(&token.0.to_le_bytes());
                bytes[8..16].copy_from_slice(&holder.0.to_le_bytes());
                let _ = entry.glock.set_value(bytes);
                context
                    .records
                    .record_hold(ticket, (resource, mode, token), context.facts);
            }
            Output::Failed { holder, why } => {
                let holding = self.holders.remove(&holder).expect("the holder is waiting");
                context.counters.increment(CoveragePoint::GlockFailed);
                let why = why.to_string();
                context
                    .records
                    .record_answer(holding.ticket, why, context.facts);
            }
            Output::Sync => hook(Input::HookDone, context),
            Output::Invalidate { .. } => hook(Input::HookDone, context),
            Output::Instantiate => hook(Input::Instantiated { ok: true }, context),
            Output::Dlm(message) => self.send_message(number, message, context),
            Output::ArmTimer { at } => entry.timer = Some(at),
        }
    }

    /// Translates a glock's message for the lock manager into an operation of the session, and submits it.
    fn send_message(&mut self, number: u64, message: Message, context: &mut Context<'_>) {
        let Some(entry) = self.by_number.get_mut(&number) else {
            return;
        };
        let value = entry.glock.unstored_value();
        let value =
            value.map(|bytes| ValueBlock::new(bytes).expect("the value fits a value block"));
        if let Message::Request { .. } = message {
            entry.lock = context.records.new_lock();
        }
        let resource = || (context.records.lockspaces[0], entry.glock.name().resource());
        let kind = message.operation(entry.lock, value, resource);
        self.submit(number, kind, context);
    }

    /// Records an operation and passes it to the session, or queues it while a cancel of its lock is pending.
    fn submit(&mut self, number: u64, kind: OperationKind, context: &mut Context<'_>) {
        let lock = kind.lock();
        if let Some(waiting) = self.cancelling.get_mut(&lock) {
            return waiting.push_back(kind);
        }
        let ticket = context
            .records
            .record_operation(context.now, &kind, 0, context.facts);
        if let OperationKind::Cancel { .. } = kind {
            self.cancels.insert(ticket, (lock, number));
            self.cancelling.insert(lock, VecDeque::new());
        } else {
            self.sent.insert(ticket, number);
        }
        context
            .session_inputs
            .push(SessionInput::Request(ticket, Request::Lock(kind)));
    }
}

/// The caches of a whole run.
pub trait Borrowers: Debug {
    /// Makes the cache of a new session. The client drops it when it dies or loses the session.
    fn begin(&self, random: Random) -> Box<dyn Borrower>;

    /// Checks the caches at the end of the run. The error describes the first violation.
    fn check(&self) -> Result<(), String>;
}

/// The cache of one session. The numbers of its holders must fit 32 bits.
pub trait Borrower: Debug {
    /// Starts new work.
    fn act(&mut self, now: Tick);

    /// Returns when to call [`Self::wake`].
    fn next(&self) -> Option<Tick>;

    fn wake(&mut self, now: Tick);

    fn granted(&mut self, now: Tick, holder: HolderId);

    /// Returns the next input for the glock. The client asks after each step of the glock or the cache.
    fn call(&mut self, now: Tick, glock: &mut Glock) -> Option<Input>;
}
