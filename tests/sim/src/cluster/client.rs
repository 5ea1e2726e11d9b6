//! A client in the cluster simulator. It runs one real [`Session`] after another, and records their events (*facts*)
//! for the checkers. Its `actor` chooses random lock operations, and its `records` track the resulting locks and
//! pending requests. Its `glocks` are cached locks. Its `injected_bug` can imitate a bug, to prove that the checkers
//! find it.
//!
//! A session may be allowed to *pause*: to outlive its lease and wait for a new one. The session then keeps running.
//! The actor and the glocks do nothing, and get no events until it resumes.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use dlm_core::call::{Call, CallAnswer, CallId};
use dlm_core::cluster::{Endpoint, Name, ReplayOrder, Timing, Versions};
use dlm_core::link::{Event, FromServer, OperationKind, ToServer};
use dlm_core::{Epoch, OpId, SessionId, SlotId, Tick};
use glock_core::session::{
    Config, Input as SessionInput, Loss, Outcome, Output as SessionOutput, Session, SessionPhase,
    StreamId,
};
use glock_core::session::{LockNotice, Request};

use super::super::process::Birth;
use super::super::{Input, Output, ProcessId, Random, StreamKey};
use super::actor::Actor;
use super::coverage::{CoveragePoint, Reply, Route};
use super::glocks::{Context, Glocks};
use super::injected_bug::ClientBug;
use super::records::Records;
use super::relay::address;
use super::setup::{In, Out};
use super::{Borrowers, Counters, Message, NewAddresses, Order, Setup, endpoint};
use crate::checkers::{ClientId, Fact, Lock, Ticket};

/// The longest time between two sessions.
const GAP_US_MAX: u64 = 300_000;

/// The longest time that a journal replay takes.
pub(super) const REPLAY_US_MAX: u64 = 400_000;

#[derive(Debug)]
pub struct Client {
    birth: Birth,
    servers: u32,
    timing: Timing,
    counters: Counters,
    /// The current addresses of the servers, which a fault can change.
    new_addresses: NewAddresses,
    random: Random,
    injected_bug: ClientBug,
    sessions: u64,
    session: Option<Session>,
    records: Records,
    actor: Actor,
    glocks: Glocks,
    /// Creates a user of the glocks for each session, such as a model of a mount.
    borrowers: Option<Rc<dyn Borrowers>>,
    /// The running journal replays, each with the time at which it ends.
    replays: Vec<(Tick, ReplayOrder)>,
    /// When the next session begins.
    next_session_at: Tick,
    streams: BTreeMap<StreamId, StreamKey>,
    /// Sent operations, each with the coverage point to count if its first reply is lost, and the ticket of the lock's
    /// pending request or conversion.
    sent: BTreeMap<OpId, (CoveragePoint, Option<Ticket>)>,
    /// If a slot (hash partition of the resources) loses its master, the session reports (*claims*) its locks to the
    /// next one, which has a higher epoch. This is the epoch of each slot's last claim. Older messages are stale.
    claim_epochs: BTreeMap<SlotId, Epoch>,
    alarm: Option<Tick>,
    /// The time limit for a pause. With 0, the session ends with its lease.
    pause_us_max: u64,
    /// When the lease ended, if the session is paused.
    paused_since: Option<Tick>,
    /// The session's outputs about locks and replays, held back during a pause.
    deferred: VecDeque<SessionOutput>,
}

impl Client {
    pub(super) fn start(now: Tick, birth: Birth, setup: &Setup, out: &mut Out) -> Self {
        let counters = setup.counters.clone();
        let mut client = Self {
            birth,
            servers: setup.servers,
            timing: setup.timing,
            new_addresses: setup.new_addresses.clone(),
            random: Random::new(birth.seed),
            injected_bug: ClientBug::new(setup.injected_bug, birth.id),
            sessions: 0,
            session: None,
            records: Records::new(ClientId(0), counters.clone()),
            counters,
            actor: Actor::new(now, setup.workload),
            glocks: Glocks::default(),
            borrowers: setup.borrowers.clone(),
            replays: Vec::new(),
            next_session_at: now,
            streams: BTreeMap::new(),
            sent: BTreeMap::new(),
            claim_epochs: BTreeMap::new(),
            alarm: None,
            pause_us_max: setup.pause_us_max,
            paused_since: None,
            deferred: VecDeque::new(),
        };
        client.begin(now, out);
        client.set_alarm(out);
        client
    }

    /// Returns the history's ID for the current or last session.
    #[must_use]
    pub const fn id(&self) -> ClientId {
        self.birth.client_id(self.sessions)
    }

    /// Returns the cluster's ID for the session, if it is live.
    #[must_use]
    pub fn session(&self) -> Option<SessionId> {
        let session = self.session.as_ref();
        let live = session.filter(|session| session.phase() == SessionPhase::Live);
        live.and_then(Session::id)
    }

    /// Returns when the session's lease ends, by the client's clock.
    #[must_use]
    pub fn lease_ends(&self) -> Option<Tick> {
        self.session.as_ref().and_then(Session::lease_ends)
    }

    /// Returns the fact to record if the lease expires.
    pub(super) const fn expiry(&self) -> Fact {
        let client = self.id();
        match self.pause_us_max {
            0 => Fact::Lost { client },
            _ => Fact::Paused { client },
        }
    }

    /// Returns the history's key for a lock of this session.
    #[must_use]
    pub const fn lock(&self, lock: dlm_core::LockId) -> Lock {
        Lock {
            client: self.id(),
            lock,
        }
    }

    /// Handles one input from the simulator: a timer, a server's message, a closed stream, or the order to finish.
    pub(super) fn step(&mut self, now: Tick, input: In, out: &mut Out) {
        self.watch_lease(now, out);
        match input {
            Input::Wake => {
                self.alarm = None;
                self.wake(now, out);
            }
            Input::Datagram {
                message: Message::Answer { of, call, answer },
                ..
            } if of == self.id().0 => {
                let answer = self.injected_bug.answer(answer);
                self.step_session(now, SessionInput::Answered { call, answer }, out);
            }
            Input::Message {
                stream,
                message: Message::Down(message),
            } => {
                if let Some(ours) = self.stream(stream) {
                    let message = self.injected_bug.incoming(message);
                    self.observe(stream, &message, out);
                    let stream = ours;
                    self.step_session(now, SessionInput::Received { stream, message }, out);
                }
            }
            Input::Closed { stream } => {
                if let Some(ours) = self.stream(stream) {
                    self.streams.remove(&ours);
                    self.step_session(now, SessionInput::Closed { stream: ours }, out);
                }
            }
            Input::Order(Order::Finish) => self.actor.finishing = true,
            _ => {}
        }
        while self.paused_since.is_none()
            && let Some(output) = self.deferred.pop_front()
        {
            self.carry_out(now, output, out);
        }
        self.set_alarm(out);
    }

    /// Begins or ends a pause.
    fn watch_lease(&mut self, now: Tick, out: &mut Out) {
        let Some(ends) = self.lease_ends().filter(|_| self.pause_us_max > 0) else {
            return;
        };
        let client = self.id();
        let since = (now >= ends).then_some(ends);
        match (std::mem::replace(&mut self.paused_since, since), since) {
            (None, Some(_)) => {
                self.counters.increment(CoveragePoint::Paused);
                out.push(Output::Fact(Fact::Paused { client }));
            }
            (Some(_), None) => {
                if !self.records.locks.is_empty() {
                    self.counters.increment(CoveragePoint::Resumed);
                }
                out.push(Output::Fact(Fact::Resumed { client }));
            }
            _ => {}
        }
    }

    /// Returns whether to hold an output back: during a pause, and afterwards until all earlier ones are delivered.
    fn defers(&self, output: &SessionOutput) -> bool {
        let concerns_locks = matches!(
            output,
            SessionOutput::Answer { .. }
                | SessionOutput::Notify { .. }
                | SessionOutput::ReplayWanted(_)
        );
        concerns_locks && (self.paused_since.is_some() || !self.deferred.is_empty())
    }

    fn stream(&self, key: StreamKey) -> Option<StreamId> {
        let mut streams = self.streams.iter();
        streams.find(|(_, its)| **its == key).map(|(&id, _)| id)
    }

    fn set_alarm(&mut self, out: &mut Out) {
        let wake = match &self.session {
            Some(session) if self.paused_since.is_some() => {
                session.wake_at().expect("the session has a renewal due")
            }
            Some(session) => {
                let replayed = self.replays.iter().map(|(at, _)| *at).min();
                let all = [
                    session.wake_at(),
                    session.lease_ends(),
                    self.glocks.next(),
                    replayed,
                ];
                let others = all.into_iter().flatten();
                others.fold(self.actor.next, Tick::min)
            }
            None => self.next_session_at,
        };
        if self.alarm != Some(wake) {
            self.alarm = Some(wake);
            out.push(Output::WakeAt(wake));
        }
    }

    /// Does the work that is due: starts a session, runs its timers, and lets the actor and the glocks act.
    fn wake(&mut self, now: Tick, out: &mut Out) {
        if self.session.is_none() && self.next_session_at <= now {
            self.begin(now, out);
        }
        let wakes = self.session.as_ref().and_then(Session::wake_at);
        if wakes.is_some_and(|at| at <= now) {
            self.step_session(now, SessionInput::Clock, out);
        }
        if self.paused_since.is_some() {
            if let Some(state) = self.injected_bug.uses_in_pause() {
                self.with_glocks(now, out, |glocks, context| {
                    glocks.use_cached(state, context)
                });
            }
            return;
        }
        if self.session.is_some() && self.actor.next <= now {
            let mut facts = Vec::new();
            let (random, records) = (&mut self.random, &mut self.records);
            let input = self.actor.act(now, random, records, &mut facts);
            out.extend(facts.into_iter().map(Output::Fact));
            if let Some(input) = input {
                self.step_session(now, input, out);
            }
            if self.actor.has_glocks(&self.records) {
                self.with_glocks(now, out, Glocks::act);
            }
        }
        self.report_replays(now, out);
        if self.session.is_some() && self.glocks.next().is_some_and(|at| at <= now) {
            self.with_glocks(now, out, Glocks::wake);
        }
    }

    /// Reports the replays that have finished.
    fn report_replays(&mut self, now: Tick, out: &mut Out) {
        let is_done = |(at, _): &mut (Tick, ReplayOrder)| *at <= now;
        for (_, order) in self.replays.extract_if(.., is_done).collect::<Vec<_>>() {
            let (client, dead, lockspace) = (self.id(), order.dead, order.lockspace);
            let mut facts = vec![Fact::Replayed {
                client,
                dead,
                lockspace,
            }];
            let ticket = self
                .records
                .record_call(format!("replayed {}", dead.0), &mut facts);
            out.extend(facts.into_iter().map(Output::Fact));
            let report = SessionInput::Request(ticket, Request::Replayed { lockspace, dead });
            self.step_session(now, report, out);
        }
    }

    /// Steps the glocks and passes their operations to the session.
    fn with_glocks(
        &mut self,
        now: Tick,
        out: &mut Out,
        step: impl FnOnce(&mut Glocks, &mut Context<'_>),
    ) {
        let mut facts = Vec::new();
        let mut context = Context {
            now,
            random: &mut self.random,
            records: &mut self.records,
            counters: &self.counters,
            facts: &mut facts,
            session_inputs: Vec::new(),
        };
        step(&mut self.glocks, &mut context);
        let session_inputs = context.session_inputs;
        out.extend(facts.into_iter().map(Output::Fact));
        for input in session_inputs {
            self.step_session(now, input, out);
        }
    }

    fn begin(&mut self, now: Tick, out: &mut Out) {
        self.sessions += 1;
        self.streams.clear();
        self.sent.clear();
        self.claim_epochs.clear();
        self.replays.clear();
        self.records = Records::new(self.id(), self.counters.clone());
        self.actor.reset(now);
        if let Some(borrowers) = &self.borrowers {
            self.glocks = Glocks::lent_to(borrowers.begin(Random::new(self.random.draw())));
        }
        let mut facts = Vec::new();
        self.records.record_call("joins".to_owned(), &mut facts);
        out.extend(facts.into_iter().map(Output::Fact));
        let config = Config {
            name: Name::new(format!("client {}", self.birth.id.0)).expect("a name"),
            nonce: self.random.draw().into(),
            versions: Versions { min: 1, max: 1 },
            attests: None,
            endpoints: (0..self.servers)
                .map(|one| endpoint(ProcessId(one)))
                .collect(),
            timing: self.timing,
            seed: self.random.draw(),
        };
        let session = self.session.insert(Session::new(now, config));
        session.allow_pause(self.pause_us_max);
        self.step_session(now, SessionInput::Clock, out);
    }

    /// Steps the session with one input and handles its outputs. Calls and streams to an outdated address fail at once.
    fn step_session(&mut self, now: Tick, input: SessionInput, out: &mut Out) {
        let Some(session) = &mut self.session else {
            return;
        };
        let mut outputs = Vec::new();
        session.step(now, input, &mut outputs);
        self.watch_lease(now, out);
        let mut refused = Vec::new();
        for output in outputs {
            match output {
                SessionOutput::Call { call, endpoint, .. }
                    if !self.new_addresses.client_reaches(&endpoint) =>
                {
                    let answer = CallAnswer::Failed;
                    refused.push(SessionInput::Answered { call, answer });
                }
                SessionOutput::Open {
                    stream, endpoint, ..
                } if !self.new_addresses.client_reaches(&endpoint) => {
                    refused.push(SessionInput::Closed { stream });
                }
                output if self.defers(&output) => self.deferred.push_back(output),
                output => self.carry_out(now, output, out),
            }
        }
        for input in refused {
            self.step_session(now, input, out);
        }
    }

    /// Records facts and coverage from a server's message, before the session receives it.
    fn observe(&mut self, stream: StreamKey, message: &FromServer, out: &mut Out) {
        let Some(session) = self.session.as_ref().and_then(Session::id) else {
            return;
        };
        let FromServer::Event { slot, event, .. } = message else {
            return;
        };
        // Whether the session accepts a message with this slot and epoch, rather than dropping it as stale.
        let is_current = |of: Option<(SlotId, Epoch)>| {
            let floor = |slot| self.claim_epochs.get(&slot).copied().unwrap_or_default();
            of.is_none_or(|(slot, epoch)| epoch >= floor(slot))
        };
        // Whether an earlier copy of the reply, sent on the stream `first`, may still arrive and be accepted.
        let may_arrive =
            |(first, of): Route| is_current(of) && self.streams.values().any(|open| *open == first);
        match event {
            Event::Done(done) => {
                if let Some(&(kind, _)) = self.sent.get(&done.op) {
                    let what = Reply::Op(session, done.op);
                    self.counters.reply_received(what, stream, kind, may_arrive);
                }
            }
            Event::ClaimsTaken { slot, epoch } => {
                let what = Reply::Claims(session, *slot, *epoch);
                let kind = CoveragePoint::LostClaimsReply;
                self.counters.reply_received(what, stream, kind, may_arrive);
            }
            Event::Queued { op, lock, serial } => {
                if let (Some(&(_, Some(ticket))), true) = (self.sent.get(op), is_current(*slot)) {
                    let mut facts = Vec::new();
                    self.records.queued(*lock, ticket, *serial, &mut facts);
                    out.extend(facts.into_iter().map(Output::Fact));
                }
            }
            _ => {}
        }
    }

    /// Carries out one output of the session: sends a message, or passes an event to the records and the glocks.
    fn carry_out(&mut self, now: Tick, output: SessionOutput, out: &mut Out) {
        let mut facts = Vec::new();
        match output {
            SessionOutput::Call {
                call,
                endpoint,
                request,
            } => self.call(call, endpoint, *request, out),
            SessionOutput::Open {
                stream,
                endpoint,
                hello,
            } => self.open(stream, endpoint, hello, out),
            SessionOutput::Send { stream, message } => self.send(stream, message, out),
            SessionOutput::Close { stream } => {
                if let Some(stream) = self.streams.remove(&stream) {
                    out.push(Output::Close { stream });
                }
            }
            SessionOutput::Joined { session, .. } => {
                let client = self.id();
                facts.push(Fact::Joined { client, session });
                self.records.record_join(&mut facts);
            }
            SessionOutput::Answer {
                tag: ticket,
                answer,
            } => {
                self.records.answered(ticket, answer.clone(), &mut facts);
                out.extend(facts.drain(..).map(Output::Fact));
                if let Outcome::Lock(completion) = &answer {
                    self.with_glocks(now, out, |glocks, context| {
                        glocks.answered(ticket, completion, context);
                    });
                }
            }
            SessionOutput::Notify { lock, notice, .. } => match notice {
                LockNotice::Blocking(mode) => {
                    self.records.blocked(lock, mode, &mut facts);
                    out.extend(facts.drain(..).map(Output::Fact));
                    self.with_glocks(now, out, |glocks, context| {
                        glocks.blocked(lock, mode, context);
                    });
                }
                // This client never ends individual tasks.
                LockNotice::Orphaned(_) => {}
                LockNotice::Weakened(mode) => self.records.weakened(lock, mode, &mut facts),
            },
            SessionOutput::Gone(_) => {}
            SessionOutput::ReplayWanted(order) => {
                let (client, dead, lockspace) = (self.id(), order.dead, order.lockspace);
                facts.push(Fact::ReplayWanted {
                    client,
                    dead,
                    lockspace,
                });
                let done = now.plus(self.random.below(REPLAY_US_MAX));
                self.replays.push((done, order));
            }
            SessionOutput::Lost { why } => {
                self.lost(now, &why, &mut facts);
                out.extend(facts.drain(..).map(Output::Fact));
                self.with_glocks(now, out, Glocks::lost);
            }
            SessionOutput::Ended => {
                self.counters.increment(CoveragePoint::Goodbye);
                facts.push(Fact::Left { client: self.id() });
                self.end_session(now);
            }
        }
        out.extend(facts.into_iter().map(Output::Fact));
    }

    fn lost(&mut self, now: Tick, why: &Loss, facts: &mut Vec<Fact>) {
        self.counters.increment(CoveragePoint::SessionLost);
        facts.push(Fact::Lost { client: self.id() });
        let paused_us = self.paused_since.map(|since| now.since(since));
        if paused_us.is_some_and(|us| us >= self.pause_us_max) {
            self.counters.increment(CoveragePoint::PauseRanOut);
        } else if self.pause_us_max > 0 && self.records.joined {
            // The session may pause and has not reached the limit, so only a notice of its death can have ended it.
            facts.push(Fact::HeardDead { client: self.id() });
            if paused_us.is_some() {
                self.counters.increment(CoveragePoint::DeadInPause);
            }
        }
        if *why == Loss::Numbers {
            facts.push(Fact::Miscounted { client: self.id() });
        }
        self.end_session(now);
    }

    /// Drops the ended session and schedules the next one.
    fn end_session(&mut self, now: Tick) {
        (self.session, self.paused_since) = (None, None);
        self.deferred.clear();
        self.next_session_at = now.plus(self.random.below(GAP_US_MAX));
    }

    fn call(&self, call: CallId, target: Endpoint, asked: Call, out: &mut Out) {
        let (of, pauses) = (self.id().0, self.pause_us_max > 0);
        let relay = self.session.as_ref().and_then(|it| it.relay_of_call(call));
        let (to, message) = address(
            target,
            relay,
            Message::Call {
                of,
                call,
                asked,
                pauses,
            },
        );
        out.push(Output::Datagram { to, message });
    }

    fn open(
        &mut self,
        id: StreamId,
        target: Endpoint,
        hello: dlm_core::link::Hello,
        out: &mut Out,
    ) {
        let number = (self.sessions << 32) + id.0;
        self.streams.insert(id, self.birth.stream_key(number));
        let relay = self.session.as_ref().and_then(|it| it.relay_of_stream(id));
        let (to, message) = address(target, relay, Message::Hello(hello));
        out.push(Output::Open {
            to,
            number,
            message,
        });
    }

    fn send(&mut self, stream: StreamId, message: ToServer, out: &mut Out) {
        let Some(&stream) = self.streams.get(&stream) else {
            return;
        };
        match &message {
            ToServer::Operation { op, kind, .. } => {
                let lock = kind.lock();
                let kind = match kind {
                    OperationKind::Request { .. } => CoveragePoint::LostRequestReply,
                    OperationKind::Convert { .. } => CoveragePoint::LostConvertReply,
                    OperationKind::Unlock { .. } => CoveragePoint::LostUnlockReply,
                    OperationKind::Cancel { .. } => CoveragePoint::LostCancelReply,
                };
                let ticket = self.records.pending_acquire(lock);
                self.sent.insert(*op, (kind, ticket));
            }
            ToServer::Claims { slot, epoch, .. } => self.claims((*slot, *epoch), out),
            _ => {}
        }
        let message = Message::Up(self.injected_bug.outgoing(message));
        out.push(Output::Message { stream, message });
    }

    /// Records a claim once per slot and epoch, even if it spans several messages or is resent on another stream.
    fn claims(&mut self, (slot, epoch): (SlotId, Epoch), out: &mut Out) {
        if self.claim_epochs.insert(slot, epoch) != Some(epoch) {
            let (client, slot) = (self.id(), slot.number());
            out.push(Output::Fact(Fact::Claimed { client, slot }));
        }
    }
}
