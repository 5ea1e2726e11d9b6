//! The client's side of a session with the lock servers, as a state machine without I/O or a clock.
//!
//! The servers alone cannot guarantee mutual exclusion. They give a dead session's locks to other sessions, and they
//! keep locks only in memory. So the client must stop using its locks in time, and must help to rebuild them when a
//! server fails. The sections below describe these duties.
//!
//! Resources are sharded into *slots*. Each slot has one lock server as its master, and a new master starts a new
//! *epoch* of the slot. The session records its own locks in a table, the *lock book*. A *claim* reports one of these
//! locks to a new master.
//!
//! | file | topic |
//! |---|---|
//! | `event.rs` | the interface: requests with their tags, other inputs, and actions |
//! | `state.rs` | the state machine's fields |
//! | `compat.rs` | the same state machine with numbers as tags |
//! | `lease.rs` | the lease, measured by the client's clock |
//! | `calls.rs` | RPCs to the cluster, with retries |
//! | `map.rs` | the master of each slot |
//! | `streams.rs`, `links.rs` | one reliable stream to each master |
//! | `detour.rs` | relaying a stream through another server |
//! | `locks.rs`, `by_slot.rs` | the lock book and its index by slot |
//! | `operations.rs`, `bulk.rs` | pending operations on one lock and on many locks |
//! | `reassert.rs` | claims after a master has failed |
//! | `replays.rs` | requests to replay dead sessions' journals |
//! | `resume.rs` | continuing a session in another process |
//! | `invariants.rs` | the invariants |
//!
//! # The client's duties
//!
//! - The session ends before the cluster declares it dead, and reports its end exactly once.
//! - It ignores slot maps from before it joined.
//! - It numbers its messages, so that each message is applied only once.
//! - If a slot's master fails, the session sends its granted and waiting locks to the new master. From then on, it
//!   ignores events from the slot's earlier epochs.
//!
//! # Pausing
//!
//! With [`SessionMachine::allow_pause`], the session survives the expiry of its lease, and keeps its locks and
//! requests. The caller must not rely on any lock until the lease is renewed. The leader renews a lease only if the
//! session was never declared dead, so a renewal proves that none of its locks was granted to another session in
//! between.
//!
//! # Sending to a master
//!
//! The session sends only to the server process that the slot map names as master, and only once that process is known
//! to have the log entry that made it master. So [`link::Event::NotMaster`] always means that the slot has since moved
//! to another server. The session does not resend on that event, but when it learns of the slot's newer epoch. How it
//! resends depends on what happened to the slot's lock table:
//!
//! - If the table was handed over in a planned move, pending operations go to the new master with the same [`OpId`].
//!   Each operation either moved with the table or was never applied.
//! - If the table was lost, each pending operation is either included in a claim or resent. The documentation of
//!   [`Claim`](dlm_core::recovery::Claim) has the rules.
//!
//! # Blocking callbacks after a move
//!
//! A blocking callback can overtake the grant of its lock:
//!
//! 1. The old master grants a lock, but its stream to the client is slow.
//! 2. The slot moves, and the new master sends a blocking callback for that lock.
//! 3. The callback arrives before the grant.
//!
//! A lock gets its *listener*, which receives its callbacks, only with the grant. So the session delivers the callback
//! again after the grant.

mod bulk;
mod by_slot;
mod calls;
mod compat;
mod detour;
pub mod event;
pub mod invariants;
mod lease;
mod links;
mod locks;
mod map;
mod operations;
mod reassert;
mod replays;
mod resume;
mod state;
mod streams;
#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dlm_core::cluster::{CommandRefusal, Endpoint};
use dlm_core::{LogIndex, OpId, SessionId, Tick};

pub use calls::ENDPOINTS_MAX;
pub use compat::{Input, Output, Session, Ticket};
pub use event::{
    Action, Completion, Config, Failure, Incoming, LockNotice, Loss, Outcome, Request, StreamId,
    Tag,
};
pub use locks::LOCKS_MAX;
pub use reassert::{CLAIMED_SLOTS_MAX, CLAIMS_PER_MESSAGE_MAX};
pub use resume::{Grant, Identity, SavedLock, SavedSession};
pub use state::{EVERYWHERE_MAX, OPERATIONS_MAX, SessionMachine, SessionPhase};

pub use dlm_core::{call, link};

use by_slot::BySlot;
use call::{Call, CallAnswer, CallId};
use calls::{Calls, Job};
use lease::Lease;
use locks::Book;
use map::Map;
use state::{OpCounts, Ops, Replays, Space, fail, report_gone};

/// The most calls in progress at once. Opening and leaving lockspaces is rare.
pub const CALLS_MAX: usize = 256;

/// With debug assertions, sessions of up to this many locks check their invariants at every step.
const CHECKED_LOCKS_MAX: usize = 256;

impl<T: Tag> SessionMachine<T> {
    /// Creates a session that joins at its first step.
    #[must_use]
    pub fn new(now: Tick, config: Config) -> Self {
        let mut calls = Calls::new(config.endpoints.clone(), config.seed);
        calls.begin(now, Job::Join, join_call(&config));
        Self {
            timing: config.timing,
            phase: SessionPhase::Joining,
            id: SessionId(0),
            join_started: now,
            unconfirmed: None,
            lease: None,
            pause_us_max: 0,
            keepalive_at: now,
            calls,
            callers: BTreeMap::new(),
            next_job: 0,
            map: Map::new(LogIndex(0)),
            streams: BTreeMap::new(),
            spaces: BTreeMap::new(),
            book: Book::default(),
            ops: Ops::default(),
            op_counts: OpCounts::default(),
            by_slot: BySlot::default(),
            unsent: BTreeSet::new(),
            bulk: BTreeMap::new(),
            replays: Replays::default(),
            next_op: 1,
            next_stream: 1,
            retry_pending: false,
            advanced_at: None,
            config,
        }
    }

    /// Lets the session wait up to `us_max` after its lease expires for a leader to renew the lease. The caller must
    /// then check [`Self::lease_ends`] before it acts on a lock.
    pub const fn allow_pause(&mut self, us_max: u64) {
        self.pause_us_max = us_max;
    }

    /// Handles one input. `now` must never go back, and must keep counting while the computer is suspended.
    pub fn handle(&mut self, now: Tick, input: Incoming, out: &mut Vec<Action<T>>) {
        if self.is_over(now, out) {
            return;
        }
        match input {
            Incoming::Clock => {}
            Incoming::Answered { call, answer } => {
                if matches!(answer, CallAnswer::Alive { .. }) {
                    self.probe_answered(now, call, out);
                }
                let ended = self.calls.answered(now, &self.timing, call, answer);
                if let Some((job, sent, answer)) = ended {
                    self.call_ended(now, job, sent, answer, out);
                }
            }
            Incoming::Received { stream, message } => self.received(now, stream, message, out),
            Incoming::Closed { stream } => self.closed(now, stream),
            Incoming::Goodbye => self.goodbye(now, out),
        }
        self.finish_step(now, out);
    }

    /// Starts a request. `tag` comes back in an [`Action::Answer`]. For `now`, see [`Self::handle`].
    pub fn submit(&mut self, now: Tick, request: Request, tag: T, out: &mut Vec<Action<T>>) {
        let is_full = match request {
            Request::Lock(_) => self.ops.len() >= OPERATIONS_MAX,
            Request::Bulk(_) => self.bulk.len() >= EVERYWHERE_MAX,
            Request::Open { .. } | Request::Replayed { .. } => self.calls.len() >= CALLS_MAX,
        };
        if self.is_over(now, out) || self.phase == SessionPhase::Leaving {
            fail(tag, Failure::Over, out);
        } else if self.phase == SessionPhase::Joining {
            fail(tag, Failure::NotJoined, out);
        } else if is_full {
            fail(tag, Failure::Operations, out);
        } else {
            match request {
                Request::Lock(kind) => self.operate(tag, kind, out),
                Request::Bulk(kind) => self.bulk(tag, kind, out),
                Request::Open { name, options } => {
                    let call = Call::OpenLockspace {
                        session: self.id,
                        nonce: self.config.nonce,
                        name,
                        options,
                    };
                    self.call_for(now, tag, Job::Open(self.next_job), call);
                }
                Request::Replayed { lockspace, dead } => {
                    self.report_replay(now, tag, lockspace, dead)
                }
            }
        }
        self.finish_step(now, out);
    }

    /// Ends the session without notifying the cluster, and returns all tags and listeners through `out`. The cluster
    /// keeps the locks until it has declared the session dead.
    pub fn abort(&mut self, out: &mut Vec<Action<T>>) {
        self.end(Action::Ended, out);
    }

    fn finish_step(&mut self, now: Tick, out: &mut Vec<Action<T>>) {
        self.advance(now, out);
        // Checking a large session at every step would take longer than its lease.
        if self.book.len() <= CHECKED_LOCKS_MAX {
            debug_assert_eq!(invariants::check(self), Ok(()));
        }
    }

    /// Returns whether a request of any kind would be within the session's limits.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.ops.len() < OPERATIONS_MAX
            && self.bulk.len() < EVERYWHERE_MAX
            && self.calls.len() < CALLS_MAX
    }

    /// Returns when [`Incoming::Clock`] is due, unless another input comes first.
    #[must_use]
    pub fn wake_at(&self) -> Option<Tick> {
        let live = matches!(self.phase, SessionPhase::Live).then_some(self.keepalive_at);
        let ends = self.ends_at();
        let calls = self.calls.wake_at(&self.timing);
        let streams = self.streams_wake_at();
        let times = [live, ends, calls, streams].into_iter().flatten();
        times.min().filter(|_| self.phase != SessionPhase::Over)
    }

    #[must_use]
    pub const fn phase(&self) -> SessionPhase {
        self.phase
    }

    /// Returns the session's id while it has a lease.
    #[must_use]
    pub fn id(&self) -> Option<SessionId> {
        self.lease.is_some().then_some(self.id)
    }

    /// Returns the server that should relay an [`Action::Call`]. A caller may ignore the relay.
    #[must_use]
    pub fn relay_of_call(&self, call: CallId) -> Option<&Endpoint> {
        self.calls.relay_of(call)
    }

    /// Returns whether some slot is being recovered or moved, as far as the session knows.
    #[must_use]
    pub const fn has_unserved_slots(&self) -> bool {
        self.map.any_unserved
    }

    /// Returns the id that the next operation will get.
    #[must_use]
    pub const fn next_op(&self) -> OpId {
        OpId(self.next_op)
    }

    /// Returns when the lease ends unless another keepalive is acknowledged; `None` before the session has joined. In a
    /// pause, that time has passed.
    #[must_use]
    pub fn lease_ends(&self) -> Option<Tick> {
        self.lease.map(|lease| lease.ends)
    }

    /// Returns when the session ends: with its lease, or after the longest pause.
    #[must_use]
    pub fn ends_at(&self) -> Option<Tick> {
        self.lease.map(|lease| lease.ends.plus(self.pause_us_max))
    }

    /// Returns the time from sending the last acknowledged renewal to [`Self::lease_ends`]; `None` before joining.
    #[must_use]
    pub fn lease_held_us(&self) -> Option<u64> {
        self.lease.map(|lease| lease.ends.since(lease.renewed))
    }

    /// Returns the number of held or requested locks, and the number of operations in progress.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        (self.book.len(), self.ops.len())
    }

    /// Ends the session if its lease and any pause have run out, and returns whether it is over. Every step starts with
    /// this: after the process was stopped, other sessions may hold the locks.
    fn is_over(&mut self, now: Tick, out: &mut Vec<Action<T>>) -> bool {
        if self.ends_at().is_some_and(|at| now >= at) {
            match self.phase {
                SessionPhase::Leaving => self.end(Action::Ended, out),
                _ => self.lose(Loss::Lease, out),
            }
        }
        self.phase == SessionPhase::Over
    }

    fn lose(&mut self, why: Loss, out: &mut Vec<Action<T>>) {
        self.end(Action::Lost { why }, out);
    }

    /// Ends the session: fails all requests and emits `last`. Nothing is sent afterwards.
    fn end(&mut self, last: Action<T>, out: &mut Vec<Action<T>>) {
        if self.phase == SessionPhase::Over {
            return;
        }
        self.phase = SessionPhase::Over;
        self.lease = None;
        // This step's own messages are dropped too.
        out.retain(|output| {
            !matches!(
                output,
                Action::Send { .. } | Action::Call { .. } | Action::Open { .. }
            )
        });
        self.drop_waiters(out);
        out.push(last);
    }

    fn drop_waiters(&mut self, out: &mut Vec<Action<T>>) {
        report_gone(
            core::mem::take(&mut self.book).take_listeners(|_, _| true),
            out,
        );
        let mut ops = Vec::from_iter(core::mem::take(&mut self.ops));
        ops.sort_unstable_by_key(|&(op, _)| op);
        let tags = ops.into_iter().map(|(_, op)| op.tag);
        let tags = tags.chain(
            core::mem::take(&mut self.bulk)
                .into_values()
                .map(|op| op.tag),
        );
        for tag in tags.chain(core::mem::take(&mut self.callers).into_values()) {
            fail(tag, Failure::Over, out);
        }
        self.calls.clear();
        self.op_counts = OpCounts::default();
        self.by_slot = BySlot::default();
        self.unsent.clear();
        for (_, stream) in core::mem::take(&mut self.streams) {
            out.extend(stream.id().map(|stream| Action::Close { stream }));
        }
    }

    fn call_for(&mut self, now: Tick, tag: T, job: Job, call: Call) {
        self.next_job += 1;
        self.callers.insert(job, tag);
        self.calls.begin(now, job, call);
    }

    fn answer_caller(&mut self, job: Job, answer: Outcome, out: &mut Vec<Action<T>>) {
        if let Some(tag) = self.callers.remove(&job) {
            out.push(Action::Answer { tag, answer });
        }
    }

    fn refuse_caller(&mut self, job: Job, why: CommandRefusal, out: &mut Vec<Action<T>>) {
        self.answer_caller(job, Outcome::Failed(Failure::Refused(why)), out);
    }

    fn goodbye(&mut self, now: Tick, out: &mut Vec<Action<T>>) {
        match self.phase {
            SessionPhase::Live => {
                self.phase = SessionPhase::Leaving;
                self.drop_waiters(out);
                let goodbye = Call::Goodbye {
                    session: self.id,
                    nonce: self.config.nonce,
                };
                self.calls.begin(now, Job::Goodbye, goodbye);
            }
            // If the cluster has admitted the session, its lease there will expire.
            SessionPhase::Joining => self.end(Action::Ended, out),
            SessionPhase::Leaving | SessionPhase::Over => {}
        }
    }

    /// Handles the reply to `Join`. If the reply was slow, a keepalive must first confirm that the session is still
    /// alive.
    fn joined(&mut self, now: Tick, joined: LogIndex, out: &mut Vec<Action<T>>) {
        self.map = Map::new(joined);
        if now.since(self.join_started) < self.timing.keepalive_us {
            self.become_live(now, self.join_started, joined, out);
        } else {
            self.unconfirmed = Some(joined);
            self.keep_alive(now);
        }
    }

    fn call_ended(
        &mut self,
        now: Tick,
        job: Job,
        sent: Tick,
        answer: CallAnswer,
        out: &mut Vec<Action<T>>,
    ) {
        match (job, answer) {
            (
                Job::Join,
                CallAnswer::Joined {
                    session,
                    joined,
                    lease_us,
                    ..
                },
            ) => {
                self.timing = lease::with_lease(self.timing, lease_us);
                self.id = session;
                self.joined(now, joined, out);
            }
            (Job::KeepAlive, CallAnswer::Alive { .. }) if self.phase == SessionPhase::Joining => {
                if let Some(joined) = self.unconfirmed.take() {
                    self.become_live(now, sent, joined, out);
                }
            }
            (Job::KeepAlive, CallAnswer::Alive { map_index, replays }) => {
                if let Some(lease) = &mut self.lease {
                    lease.renewed(&self.timing, sent);
                }
                // The next keepalive may have been skipped while this keepalive was pending.
                self.keepalive_at = self.keepalive_at.min(sent.plus(self.timing.keepalive_us));
                if map_index > self.map.index {
                    self.calls.begin(now, Job::Map, Call::Map);
                }
                self.take_replays(now, replays, out);
            }
            (Job::Map, CallAnswer::Map(map)) => self.take_map(now, map, out),
            (Job::Goodbye, _) => self.end(Action::Ended, out),
            (
                Job::Open(_),
                CallAnswer::Opened {
                    lockspace,
                    options,
                    replays,
                },
            ) => {
                let value_length = options.locks.value_length;
                let space = Space {
                    value_length,
                    leaving: false,
                };
                self.spaces.insert(lockspace, space);
                if !replays.is_empty() {
                    self.keep_alive_soon(now);
                }
                let answer = Outcome::Opened {
                    lockspace,
                    options,
                    replays,
                };
                self.answer_caller(job, answer, out);
            }
            (Job::Leave(_, lockspace, locks), CallAnswer::Done) => {
                self.spaces.remove(&lockspace);
                let answer = Outcome::Purged { locks };
                self.answer_caller(job, answer, out);
            }
            (Job::Replayed(_, lockspace, dead), CallAnswer::Done) => {
                self.replay_reported(job, (lockspace, dead), out);
            }
            (job, CallAnswer::Refused(why)) => self.call_refused(now, job, why, out),
            // Nothing else ends a call.
            _ => {}
        }
    }

    /// Makes the session live, with a lease counted from `since`.
    ///
    /// The cluster counts the first lease from the first `Join` that it executes; repeats do not renew it. The client
    /// only knows that this `Join` was sent after `join_started`. So the client counts from `join_started` if the reply
    /// was quick. Otherwise it counts from a keepalive, and does not use the session until that keepalive is
    /// acknowledged.
    fn become_live(&mut self, now: Tick, since: Tick, joined: LogIndex, out: &mut Vec<Action<T>>) {
        self.lease = Some(Lease::new(&self.timing, since));
        self.phase = SessionPhase::Live;
        self.keepalive_at = since.plus(self.timing.keepalive_us);
        // The reply may have taken longer than the lease.
        if self.is_over(now, out) {
            return;
        }
        let session = self.id;
        out.push(Action::Joined { session, joined });
        self.calls.begin(now, Job::Map, Call::Map);
    }

    fn call_refused(&mut self, now: Tick, job: Job, why: CommandRefusal, out: &mut Vec<Action<T>>) {
        let gone = matches!(
            why,
            CommandRefusal::NoSuchSession | CommandRefusal::SessionDead
        );
        match job {
            // The cluster has too many sessions, and may have room later.
            Job::Join if why == CommandRefusal::Sessions => self.call_again(now, job),
            Job::Join => self.lose(Loss::Join(why), out),
            // The nonce or the session belongs to another client.
            _ if why == CommandRefusal::NotYours => self.lose(Loss::Join(why), out),
            // The session was declared dead before it became live.
            _ if gone && self.phase == SessionPhase::Joining => self.lose(Loss::Join(why), out),
            _ if gone => self.lose(Loss::Dead, out),
            Job::Open(_) => self.refuse_caller(job, why, out),
            // Only this session can make itself leave the lockspace, so an earlier attempt succeeded and its reply was
            // lost.
            Job::Leave(_, lockspace, locks) if why == CommandRefusal::LockspaceNotOpen => {
                self.spaces.remove(&lockspace);
                let answer = Outcome::Purged { locks };
                self.answer_caller(job, answer, out);
            }
            Job::Leave(_, lockspace, _) => {
                if let Some(space) = self.spaces.get_mut(&lockspace) {
                    space.leaving = false;
                }
                self.refuse_caller(job, why, out);
            }
            Job::Replayed(_, lockspace, dead) => {
                self.replay_refused(job, (lockspace, dead), why, out);
            }
            Job::KeepAlive | Job::Map | Job::Goodbye => self.call_again(now, job),
        }
    }

    fn call_again(&mut self, now: Tick, job: Job) {
        let (session, nonce) = (self.id, self.config.nonce);
        let request = match job {
            Job::KeepAlive => Call::KeepAlive { session, nonce },
            Job::Goodbye => Call::Goodbye { session, nonce },
            Job::Map => Call::Map,
            Job::Join => join_call(&self.config),
            // A refusal of these calls goes to the caller and is not retried.
            Job::Open(_) | Job::Leave(..) | Job::Replayed(..) => return,
        };
        self.calls.begin(now, job, request);
        self.calls.failed(now, &self.timing, job);
    }

    fn keep_alive(&mut self, now: Tick) {
        let (session, nonce) = (self.id, self.config.nonce);
        let call = Call::KeepAlive { session, nonce };
        self.calls.begin(now, Job::KeepAlive, call);
    }

    /// Runs the timers, and sends whatever the last input has unblocked.
    fn advance(&mut self, now: Tick, out: &mut Vec<Action<T>>) {
        if self.phase == SessionPhase::Over {
            return;
        }
        // Most steps run at the same tick as the previous step, and then there is nothing to do.
        let same_tick = self.advanced_at.replace(now) == Some(now);
        if same_tick && !self.retry_pending && self.calls.is_empty() && self.keepalive_at > now {
            return;
        }
        if self.phase == SessionPhase::Live {
            if self.keepalive_at <= now {
                // A keepalive that is still pending after one period is ended by the call's own timeout.
                self.keep_alive(now);
                self.probe_masters(now, out);
                self.keepalive_at = now.plus(self.timing.keepalive_us);
            }
            self.maintain_streams(now, out);
            if core::mem::take(&mut self.retry_pending) {
                self.claim_all(out);
                self.send_unsent(out);
                self.send_bulk(now, out);
            }
        }
        self.calls.tick(now, &self.timing, out);
    }
}

fn join_call(config: &Config) -> Call {
    Call::Join {
        nonce: config.nonce,
        name: config.name.clone(),
        versions: config.versions,
        attests: config.attests,
    }
}
