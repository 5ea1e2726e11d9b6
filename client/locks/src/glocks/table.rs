//! A lockspace's table of *glocks*, the cluster locks that this node caches. Each glock is a state machine. The table
//! steps it under the mutex of its shard, and executes its outputs. A *holder* is one task's request for a glock.
//!
//! Messages to the servers are queued for the session's event loop under the shard's mutex, so they leave in the order
//! of the steps. Tasks are woken and hooks (`hooks.rs`) are started after the mutex is released.

use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use dlm_core::{
    LockId, LockspaceId, Mode, Owner, RequestFlags, StatusFlags, Tick, Token, ValueBlock,
};
use glock_core::glock::GlockPhase;
use glock_core::session::{Completion, Request};
use glock_core::{
    Glock, GlockName, GlockValue, HolderFlags, HolderId, Input, Message, Output, Release, State,
    VALUE_BYTES, invariants,
};
use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

use super::config::{GlockConfig, Objects};
use super::error::{GlockError, from_failure};
use super::kept::KeptGlocks;
use super::shard::{
    Entry, GlockCounters, GrantResult, HolderLabel, HolderRequest, HolderSlot, Hook, Shard,
};
use crate::command::{Command, GlockListener, Listener, ReplyTo};
use crate::session::{Session, Shared};
use crate::{clock, traces};

/// The number of shards, each with its own mutex. It exceeds a node's number of CPUs.
pub(super) const SHARDS: usize = 64;

/// The work that a step leaves for after the shard is unlocked.
#[derive(Default)]
pub(super) struct Effects {
    answers: Vec<(oneshot::Sender<GrantResult>, GrantResult)>,
    pub(super) hooks: Vec<(GlockName, Hook)>,
    deferred: Vec<GlockName>,
    /// The result for the holder that this step enqueues. Its task gets it as a return value, not through `answers`.
    new_holder: Option<GrantResult>,
    recalled: Vec<GlockName>,
    freed: Vec<GlockName>,
    emptied: bool,
}

#[derive(Default)]
pub(super) struct Deferred {
    /// The glocks with a deferred hook. Each hook is stored in its glock's entry, unless a request has started it
    /// since.
    pub(super) names: VecDeque<GlockName>,
    pub(super) threads: usize,
}

pub(super) enum Enqueued {
    Answered(GrantResult),
    Waits(oneshot::Receiver<GrantResult>),
}

pub(crate) struct GlockTable {
    pub(super) session: Arc<Session>,
    pub(super) lockspace: LockspaceId,
    /// Whether the lockspace's values are long enough for those of glocks.
    pub(super) has_values: bool,
    pub(super) objects: Arc<dyn Objects>,
    pub(super) config: GlockConfig,
    pub(super) shards: [Mutex<Shard>; SHARDS],
    pub(super) runtime: Handle,
    pub(super) timers: mpsc::UnboundedSender<(Tick, GlockName)>,
    pub(super) tasks: Mutex<BTreeMap<Owner, String>>,
    /// The glocks that the node keeps together for operations that need several.
    pub(super) kept: KeptGlocks,
    pub(super) deferred: Mutex<Deferred>,
    pub(super) recorder: super::trace::Recorder,
    pub(super) interrupted: AtomicBool,
    pub(super) closed: AtomicBool,
    /// Each shard's share of [`super::Glocks::shrink_above`].
    pub(super) kept_per_shard: AtomicUsize,
    /// Signalled when a shard becomes empty.
    pub(super) emptied: (Mutex<()>, Condvar),
}

impl GlockListener for GlockTable {
    fn done(self: Arc<Self>, name: GlockName, done: Completion) {
        let reply = Input::Reply {
            status: done.status,
            mode: done.mode,
            token: done.token,
            value: done.value.and_then(|block| glock_value(&block, done.flags)),
        };
        self.step(name, reply);
    }

    fn blocking(self: Arc<Self>, name: GlockName, wanted: Mode) {
        let mut effects = Effects::default();
        let mut shard = self.shard(name);
        shard.counters.callbacks += 1;
        let entry = shard.glocks.get(&name);
        let conflicts = entry.is_some_and(|e| !e.glock.state().mode().compatible(wanted));
        let input = Input::Callback { wanted };
        self.step_locked(&mut shard, name, input, &mut effects);
        drop(shard);
        if conflicts {
            self.call_wanted(name, State::demote_for(wanted));
        }
        self.finish(effects);
    }

    fn session_lost(self: Arc<Self>) {
        self.step_all(Input::SessionLost);
    }
}

impl GlockTable {
    /// Returns the tables of a session.
    pub(crate) fn all(shared: &Shared) -> Vec<Arc<Self>> {
        let table = |listener: Arc<dyn GlockListener>| {
            let any: Arc<dyn Any + Send + Sync> = listener;
            any.downcast().ok()
        };
        shared.glocks().into_iter().filter_map(table).collect()
    }

    /// Returns the summed counters and the number of glocks.
    pub(super) fn counters(&self) -> (GlockCounters, usize) {
        let (mut sum, mut glocks) = (GlockCounters::default(), 0);
        for shard in self.shards() {
            sum += shard.counters;
            glocks += shard.glocks.len();
        }
        (sum, glocks)
    }

    pub(super) fn interrupted(&self) -> bool {
        self.interrupted.load(Ordering::SeqCst)
    }

    pub(super) fn closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }

    /// Returns whether the table belongs to this lockspace and is not released.
    pub(crate) fn uses(&self, lockspace: LockspaceId) -> bool {
        let empty = || self.shards().all(|shard| shard.glocks.is_empty());
        self.lockspace == lockspace && !(self.closed() && empty())
    }

    pub(super) fn cached(&self, name: GlockName) -> State {
        let shard = self.shard(name);
        shard
            .glocks
            .get(&name)
            .map_or(State::Un, |entry| entry.glock.state())
    }

    pub(super) fn is_idle(&self, name: GlockName) -> bool {
        let shard = self.shard(name);
        let entry = shard.glocks.get(&name);
        entry.is_none_or(|it| *it.glock.phase() == GlockPhase::Idle)
    }

    pub(super) fn tasks(&self) -> MutexGuard<'_, BTreeMap<Owner, String>> {
        self.tasks.lock()
    }

    pub(super) fn shards(&self) -> impl Iterator<Item = MutexGuard<'_, Shard>> {
        self.shards.iter().map(|shard| shard.lock())
    }

    pub(super) fn shard(&self, name: GlockName) -> MutexGuard<'_, Shard> {
        // Numbers of one filesystem are dense or strided; the multiplication spreads them.
        let spread = (name.number ^ ((name.kind as u64) << 56)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let at = (spread >> 32) as usize % SHARDS;
        self.shards[at].lock()
    }

    pub(super) fn time_slice_us(&self) -> u64 {
        let hold = self.kept.hold();
        self.kept.slice().micros(hold)
    }

    /// Returns the time until which an operation on several glocks can expect to keep this glock, given the current
    /// time slice.
    pub(super) fn useful_until(&self, name: GlockName) -> Option<Tick> {
        let hold = self.kept.hold_of(name);
        let slice_us = self.kept.slice().micros(hold);
        let mut shard = self.shard(name);
        let glock = &mut shard.glocks.get_mut(&name)?.glock;
        glock.set_time_slice(slice_us);
        Some(glock.useful_until(clock::now()))
    }

    /// Steps one glock. Does nothing if it is not in the table.
    pub(super) fn step(self: &Arc<Self>, name: GlockName, input: Input) {
        let mut effects = Effects::default();
        self.step_locked(&mut self.shard(name), name, input, &mut effects);
        self.finish(effects);
    }

    /// Applies `change` to a glock, and then steps it. The change moves the glock's deadlines, or lends the glock to a
    /// cache such as the kernel's, so that the glock keeps its state until that cache has been emptied.
    pub(super) fn adjust(self: &Arc<Self>, name: GlockName, change: &dyn Fn(&mut Glock)) {
        let mut effects = Effects::default();
        let mut shard = self.shard(name);
        if let Some(entry) = shard.glocks.get_mut(&name) {
            change(&mut entry.glock);
        }
        self.step_locked(&mut shard, name, Input::Timer, &mut effects);
        drop(shard);
        self.finish(effects);
    }

    /// Grants a holder if the cached state is sufficient and the glock is uncontended.
    pub(super) fn hold_at_once(&self, request: &HolderRequest) -> Option<(HolderId, Token)> {
        let mut shard = self.shard(request.name);
        let now = clock::now();
        self.admit(&shard, request.name, now).ok()?;
        let id = shard.new_holder(&self.session);
        Some((id, shard.hold_at_once(now, id, request)?))
    }

    /// Adds a holder, which is granted or refused at once, or waits. Adds `round_trips` to the count if the holder has
    /// to wait for a server. The lock graph counts no wait that `is_timed` as part of a deadlock.
    pub(super) fn enqueue(
        self: &Arc<Self>,
        request: HolderRequest,
        is_timed: bool,
        round_trips: u64,
    ) -> (HolderId, Enqueued) {
        let HolderRequest {
            name,
            state,
            flags,
            owner,
            role,
        } = request;
        let mut shard = self.shard(name);
        let now = clock::now();
        let id = shard.new_holder(&self.session);
        if let Err(error) = self.admit(&shard, name, now) {
            return (id, Enqueued::Answered(Err(error)));
        }
        if let Some(token) = shard.hold_at_once(now, id, &request) {
            return (id, Enqueued::Answered(Ok(token)));
        }
        let mut effects = Effects::default();
        shard.counters.requests += 1;
        let entry = shard.glocks.entry(name).or_insert_with(|| {
            Box::new(Entry {
                glock: Glock::new(name, self.kept.hold_of(name)).with_rule(self.kept.rule()),
                lock: LockId(0),
                slots: Vec::with_capacity(1),
                last_holder: id,
                aged: (id, 0),
                is_unwanted: false,
                deferred: None,
            })
        });
        entry.last_holder = id;
        entry.slots.push(HolderSlot {
            trace: traces::current(),
            is_timed,
            ..HolderSlot::new(id, role)
        });
        let sent = shard.counters.messages;
        let input = Input::Enqueue {
            holder: id,
            state,
            flags,
            owner,
        };
        self.step_at(now, &mut shard, name, input, None, &mut effects);
        let interruptible = !flags.contains(HolderFlags::FAULT);
        if effects.new_holder.is_none() && interruptible && self.interrupted() {
            let input = Input::CancelWait { holder: id };
            self.step_locked(&mut shard, name, input, &mut effects);
        }
        let enqueued = match effects.new_holder.take() {
            Some(answer) => {
                let cached = answer.is_ok() && shard.counters.messages == sent;
                shard.counters.cached += u64::from(cached);
                Enqueued::Answered(answer)
            }
            None => {
                shard.counters.waits += 1;
                let entry = shard.glocks.get(&name);
                if entry.is_some_and(|entry| !entry.glock.state().covers(state)) {
                    shard.round_trips += round_trips;
                }
                Enqueued::Waits(shard.wait_for(name, id))
            }
        };
        self.shrink(&mut shard, &mut effects);
        drop(shard);
        self.finish(effects);
        (id, enqueued)
    }

    /// Releases a holder or withdraws a waiter.
    pub(super) fn dequeue(self: &Arc<Self>, name: GlockName, holder: HolderId, release: Release) {
        let mut shard = self.shard(name);
        if release == Release::Normal && shard.let_go_at_once(name, holder) {
            return;
        }
        let mut effects = Effects::default();
        let input = Input::Dequeue { holder, release };
        self.step_locked(&mut shard, name, input, &mut effects);
        drop(shard);
        self.finish(effects);
    }

    /// Ends a holder's wait. Does nothing if the holder has been granted or is gone.
    pub(super) fn cancel_wait(self: &Arc<Self>, name: GlockName, holder: HolderId) {
        let mut shard = self.shard(name);
        if shard.slot_mut(name, holder).is_none() {
            return;
        }
        let mut effects = Effects::default();
        self.step_locked(&mut shard, name, Input::CancelWait { holder }, &mut effects);
        drop(shard);
        self.finish(effects);
    }

    /// Attaches `label` to a holder. The lock graph then reads the holder's role and its count of pinned pages there.
    pub(super) fn label(&self, name: GlockName, id: HolderId, label: Arc<HolderLabel>) {
        if let Some(slot) = self.shard(name).slot_mut(name, id) {
            slot.label = Some(label);
        }
    }

    /// Refuses a new holder if the table is closed or full, or if the session accepts no request now.
    fn admit(&self, shard: &Shard, name: GlockName, now: Tick) -> Result<(), GlockError> {
        if self.closed() {
            return Err(GlockError::Closed);
        }
        self.session.check_room_at(now)?;
        // Each shard enforces its share. Names spread evenly, so the total is close to the limit.
        let max = self.config.glocks_max;
        if shard.glocks.len() >= max.div_ceil(SHARDS) && !shard.glocks.contains_key(&name) {
            return Err(GlockError::Limit {
                what: "glocks cached",
                max,
            });
        }
        Ok(())
    }

    /// Steps a glock whose shard is already locked.
    pub(super) fn step_locked(
        self: &Arc<Self>,
        shard: &mut Shard,
        name: GlockName,
        input: Input,
        effects: &mut Effects,
    ) {
        self.step_at(clock::now(), shard, name, input, None, effects);
    }

    /// Like [`Self::step_locked`]. `now` must have been read after locking, so that a state machine's time never goes
    /// back. `io` is the error of a failed instantiate hook.
    pub(super) fn step_at(
        self: &Arc<Self>,
        now: Tick,
        shard: &mut Shard,
        name: GlockName,
        input: Input,
        io: Option<&str>,
        effects: &mut Effects,
    ) {
        let Shard {
            glocks,
            counters,
            outputs,
            ..
        } = shard;
        let Some(entry) = glocks.get_mut(&name) else {
            return;
        };
        if let Input::Dequeue { holder, .. } = input {
            entry.take_slot(holder);
        }
        (entry.glock).adopt_rule(self.kept.rule(), || self.kept.hold_of(name));
        let was_handing_over = entry.glock.is_handing_over();
        entry.step(now, input, outputs, effects);
        let mut at = 0;
        while let Some(&output) = outputs.get(at) {
            at += 1;
            match output {
                Output::Granted { holder, token } => {
                    counters.granted += 1;
                    effects.answer(entry.waiting(holder), Ok(token));
                    if (entry.slots.iter()).any(|slot| slot.id == holder && slot.is_prefetch) {
                        entry.take_slot(holder);
                        let release = Release::Normal;
                        entry
                            .glock
                            .step(now, Input::Dequeue { holder, release }, outputs);
                    }
                }
                Output::Failed { holder, why } => {
                    counters.failed(why);
                    let slot = entry.take_slot(holder);
                    let owner = input_owner(input);
                    let lost = || self.session.shared.lost_error();
                    let error = from_failure(why, name, owner, lost, io);
                    effects.answer(slot.and_then(|slot| slot.waiting), Err(error));
                }
                Output::Sync | Output::Invalidate { .. } if !self.objects.caches(name) => {
                    entry.glock.step(now, Input::HookDone, outputs);
                }
                Output::Sync => effects.start(entry, Hook::Sync),
                Output::Invalidate { to } => effects.start(entry, Hook::Invalidate(to)),
                Output::Instantiate if self.config.instantiate => {
                    effects.hooks.push((name, Hook::Instantiate));
                }
                Output::Instantiate => {
                    entry
                        .glock
                        .step(now, Input::Instantiated { ok: true }, outputs);
                }
                Output::Dlm(message) => {
                    counters.sent(entry.glock.phase());
                    self.send(entry, message);
                }
                Output::ArmTimer { at } => self.arm(at, name),
            }
        }
        outputs.clear();
        self.check(entry);
        self.time_hand_over(now, &entry.glock, was_handing_over);
        if entry.glock.take_recall() {
            effects.recalled.push(name);
        }
        if entry.glock.is_free() {
            glocks.remove(&name);
            effects.freed.push(name);
            effects.emptied |= glocks.is_empty();
        }
    }

    /// Measures the demotions from which the time slice is derived.
    fn time_hand_over(&self, now: Tick, glock: &Glock, was_handing_over: bool) {
        match (was_handing_over, glock.is_handing_over()) {
            (false, true) => self.kept.slice().demotion_began(glock.name(), now),
            (true, false) => self.kept.slice().demotion_ended(glock.name(), now),
            _ => {}
        }
    }

    /// Aborts the session if a server has sent the glock an impossible reply. The table cannot just drop that glock,
    /// because the server would keep its lock.
    fn check(&self, entry: &Entry) {
        if cfg!(debug_assertions)
            && let Err(violation) = invariants::check(&entry.glock)
        {
            panic!("{violation}: {:?}", entry.glock);
        }
        if entry.glock.is_lost() && self.session.shared.lost().is_none() {
            let why = format!(
                "the server's reply for glock {} is invalid",
                entry.glock.name()
            );
            self.session.send(Command::Abort { why });
        }
    }

    fn send(self: &Arc<Self>, entry: &mut Entry, mut message: Message) {
        let name = entry.glock.name();
        let value = self.value_to_store(&entry.glock);
        match &mut message {
            Message::Request { flags, .. } => {
                (entry.lock, *flags) = (self.session.new_lock(), self.value_flags(*flags));
            }
            Message::Convert { flags, .. } => *flags = self.value_flags(*flags),
            Message::Unlock => {}
            Message::Cancel => return self.session.send(Command::cancel(entry.lock)),
        }
        let resource = || (self.lockspace, self.objects.resource(name));
        let kind = message.operation(entry.lock, value, resource);
        let reply_to = ReplyTo::Lock(Listener::Glock(Arc::<Self>::downgrade(self), name));
        let request = Request::Lock(kind);
        let trace = traces::current().or_else(|| entry.trace());
        self.session
            .send_for(Command::Submit { request, reply_to }, trace);
    }

    /// Executes a step's effects. No shard may be locked.
    pub(super) fn finish(self: &Arc<Self>, effects: Effects) {
        for (waiting, answer) in effects.answers {
            // If the task has stopped waiting, dropping its holder dequeues it.
            let _ = waiting.send(answer);
        }
        for (name, hook) in effects.hooks {
            self.spawn_hook(name, hook);
        }
        for name in effects.deferred {
            self.defer(name);
        }
        for name in effects.recalled {
            self.objects.recall(name);
        }
        for name in effects.freed {
            self.objects.freed(name);
        }
        if effects.emptied {
            self.emptied();
        }
    }

    /// Returns the value block that this node has set and not yet stored, to send with the glock's next message.
    fn value_to_store(&self, glock: &Glock) -> Option<ValueBlock> {
        let bytes = glock.unstored_value()?;
        Some(ValueBlock::new(bytes).expect("32 bytes are a value"))
    }

    /// Removes `VALBLK` if the lockspace's values are too short for glocks.
    pub(super) const fn value_flags(&self, flags: RequestFlags) -> RequestFlags {
        if self.has_values {
            flags
        } else {
            flags.difference(RequestFlags::VALBLK)
        }
    }

    pub(super) fn value(&self, name: GlockName) -> GlockValue {
        let shard = self.shard(name);
        let entry = shard.glocks.get(&name).filter(|_| self.has_values);
        entry.map_or(GlockValue::NONE, |entry| entry.glock.value())
    }

    /// Returns whether the value was set.
    pub(super) fn set_value(&self, name: GlockName, bytes: [u8; VALUE_BYTES]) -> bool {
        let mut shard = self.shard(name);
        let entry = shard.glocks.get_mut(&name).filter(|_| self.has_values);
        entry.is_some_and(|entry| entry.glock.set_value(bytes))
    }
}

impl Effects {
    fn start(&mut self, entry: &mut Entry, hook: Hook) {
        let name = entry.glock.name();
        if entry.is_unwanted {
            entry.deferred = Some(hook);
            self.deferred.push(name);
        } else {
            self.hooks.push((name, hook));
        }
    }

    /// Records the result for a waiting task, or for the holder being enqueued.
    fn answer(&mut self, waiting: Option<oneshot::Sender<GrantResult>>, answer: GrantResult) {
        match waiting {
            Some(waiting) => self.answers.push((waiting, answer)),
            None => self.new_holder = Some(answer),
        }
    }
}

/// Returns the task of a new holder, or 0 for other inputs: only a new holder's errors name a task.
fn input_owner(input: Input) -> Owner {
    match input {
        Input::Enqueue { owner, .. } => owner,
        _ => Owner(0),
    }
}

/// Returns `None` if the block is too short for a glock's value.
fn glock_value(block: &ValueBlock, flags: StatusFlags) -> Option<GlockValue> {
    Some(GlockValue {
        bytes: *block.as_bytes().first_chunk()?,
        valid: !flags.contains(StatusFlags::VALNOTVALID),
    })
}
