//! The lock server's event loop. It owns the pure state machine (`ServerMachine`): it waits for an input, steps the
//! state machine, and carries out the outputs.
//!
//! While the loop is idle, the task that has read a client's frame runs the loop's code inline, which avoids a wakeup
//! per lock.
//!
//! Sockets and timers share the loop's thread, so the loop yields after a time slice of [`TURN_US`]. Otherwise many
//! short steps in a row could delay lease renewals just as one long step does.

pub(super) mod inputs;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::iter;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use std::vec::Drain;

use dlm_core::call::{CallAnswer, CallId};
use dlm_core::cluster::{FenceOutcome, Fenced, Reason};
use dlm_core::link::{Event, FromServer, Hello, RequestId, ToServer};
use dlm_core::{LogIndex, ServerId, Tick};
use glockwork_net::loop_cell::Inline;
use glockwork_proto::internal::backup::BackupMessage;
use glockwork_proto::link::ToServerFrame;
use glockwork_proto::spare;
use prometheus_client::metrics::histogram::Histogram;
use tokio::sync::{oneshot, watch};
use tokio::task::{coop, yield_now};
use tokio::time::sleep;
use tracing::{info, trace, warn};

use self::inputs::{Cell, Command, FromPeer, LoopReceiver, Next};
use super::batching::Batching;
use super::clock::{self, Alarm};
use super::counting::MetricsUpdater;
use super::crowding::LeaseAdvice;
use super::disk::Disk;
use super::following::HistoryCursor;
use super::peers::{Others, Peers};
use super::sessions::{Flush, SessionOutbox, Sessions};
use super::spans::Spans;
use super::standing::StatusWarnings;
use super::troubles::TroubleReport;
use crate::error::EngineError;
use crate::fence::servers::Servers;
use crate::fence::{DeadSession, Fencer, Writes};
use crate::limits::STREAMS_MAX;
use crate::machine::Inquiry;
use crate::machine::{CALLS_MAX, Input, Notice, OrderId, Ordered, Output, ServerMachine, StreamId};
use crate::metrics::Metrics;
use crate::storage::{StorageError, retired};
use crate::view;

/// Operators' log filters name this target, so it does not follow the name of the module.
const LOG_TARGET: &str = "dlm_server::runtime::engine";

/// The interval of housekeeping (the *sweep*): updating gauges and connections, and dropping abandoned calls.
const SWEEP_US: u64 = 1_000_000;

/// A frame's messages are handled in batches of this size, so that their outputs are still in the CPU's
/// cache when they are sent.
const AT_ONCE: usize = 32;

/// The loop yields after this much work.
const TURN_US: u64 = 1_000;

/// How long a starting server waits for a recovery that was already in progress, before it signals readiness.
const EARLIER_RECOVERY_WAIT_US: u64 = 3_000_000;

type Fencing = (Arc<Fencer>, Arc<dyn Servers>);

/// Starts an inquiry to another server about unresponsive sessions.
type Inquire = Box<dyn Fn(ServerId, Inquiry) + Send>;

/// Sends a message about copies of locks to another server.
type SendBackup = Box<dyn FnMut(ServerId, BackupMessage) + Send>;

pub(super) struct ServerLoop {
    machine: ServerMachine,
    disk: Disk,
    data: Option<PathBuf>,
    /// A storage error, which ends the loop at its next tick. Until then the server sends nothing.
    failure: Option<StorageError>,
    /// Warns if the server has no leader or its disk lags.
    warnings: StatusWarnings,
    troubles: TroubleReport,
    inquire: Inquire,
    send_backup: SendBackup,
    peers: Peers,
    sessions: Sessions,
    metrics: MetricsUpdater,
    /// Turns lock events into metrics and log lines.
    history: HistoryCursor,
    spans: Spans,
    calls: BTreeMap<CallId, oneshot::Sender<CallAnswer>>,
    last_call: u64,
    orders: BTreeMap<OrderId, oneshot::Sender<Ordered>>,
    last_order: u64,
    swept: Tick,
    fence: Option<Fencing>,
    /// When the leases that this server granted before its restart have expired. Fence commands wait until then.
    serves_from: Tick,
    /// The cluster's number, for fence commands.
    cluster: u128,
    /// For fence commands, which may outlive the loop.
    cell: Arc<Cell<Self>>,
    /// The log index at which the peers' addresses were last updated.
    peers_index: LogIndex,
    others: watch::Sender<Others>,
    /// Whether this process is known to its cluster and serves.
    announced: watch::Sender<bool>,
    /// Whether this server leads and a lockspace wants its deadlocks broken.
    searches: watch::Sender<bool>,
    /// The log index and the leader that `searches` was derived from.
    searches_at: (LogIndex, Option<ServerId>),
    /// Fires when the next tick is due.
    alarm: Alarm,
    tick_us: u64,
    out: Vec<Output>,
    lease_advice: LeaseAdvice,
    batching: Batching,
    steps: Histogram,
    /// Time worked since the last yield.
    worked_us: u64,
    /// Wakes the loop if an inline run has left work.
    waker: Waker,
}

/// The arguments of [`ServerLoop::new`].
pub(super) struct LoopParts {
    pub(super) machine: ServerMachine,
    /// The state machine's initial outputs.
    pub(super) first: Vec<Output>,
    pub(super) disk: Disk,
    pub(super) data: Option<PathBuf>,
    pub(super) troubles: TroubleReport,
    pub(super) inquire: Inquire,
    pub(super) send_backup: SendBackup,
    pub(super) peers: Peers,
    pub(super) metrics: Metrics,
    pub(super) spans: Spans,
    pub(super) fence: Option<Fencing>,
    pub(super) serves_from: Tick,
    pub(super) cluster: u128,
    pub(super) cell: Arc<Cell<ServerLoop>>,
    pub(super) others: watch::Sender<Others>,
    pub(super) announced: watch::Sender<bool>,
    pub(super) searches: watch::Sender<bool>,
    pub(super) alarm: Alarm,
}

impl ServerLoop {
    pub(super) fn new(parts: LoopParts) -> Self {
        Self {
            tick_us: parts.machine.timing().tick_us,
            machine: parts.machine,
            disk: parts.disk,
            data: parts.data,
            failure: None,
            warnings: StatusWarnings::default(),
            troubles: parts.troubles,
            inquire: parts.inquire,
            send_backup: parts.send_backup,
            peers: parts.peers,
            sessions: Sessions::default(),
            history: HistoryCursor::new(parts.metrics.locks.clone()),
            steps: parts.metrics.steps.clone(),
            lease_advice: LeaseAdvice::default(),
            batching: Batching::new(clock::now()),
            worked_us: 0,
            waker: Waker::noop().clone(),
            metrics: MetricsUpdater::new(parts.metrics),
            spans: parts.spans,
            calls: BTreeMap::new(),
            last_call: 0,
            orders: BTreeMap::new(),
            last_order: 0,
            swept: clock::now(),
            fence: parts.fence,
            serves_from: parts.serves_from,
            cluster: parts.cluster,
            cell: parts.cell,
            peers_index: LogIndex(0),
            others: parts.others,
            announced: parts.announced,
            searches: parts.searches,
            searches_at: (LogIndex(0), None),
            alarm: parts.alarm,
            out: parts.first,
        }
    }

    /// Runs until it is stopped or the disk fails.
    pub(super) async fn run(
        self: Box<Self>,
        receiver: LoopReceiver<Self>,
    ) -> Result<(), EngineError> {
        let cell = receiver.cell();
        let _running = cell.start(self);
        cell.with(Self::apply_outputs);
        let ended = loop {
            match poll_fn(|context| cell.with(|this| this.poll_turn(&receiver, context))).await {
                Some(ended) => break ended,
                None => yield_now().await,
            }
        };
        cell.with(|this| this.sessions.stop());
        ended
    }

    /// Spends one time slice on new inputs and one on the state machine's deferred work. Returns `Ready(None)` if the
    /// loop must yield and then continue.
    fn poll_turn(
        &mut self,
        receiver: &LoopReceiver<Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<(), EngineError>>> {
        self.waker.clone_from(context.waker());
        self.worked_us = 0;
        let mut must_yield = false;
        while !must_yield && let Poll::Ready(next) = self.poll_next(receiver, context) {
            let began = clock::now();
            match next {
                Next::Written(number) => {
                    let number = number?;
                    self.disk.written(number);
                    self.step(Input::Persisted { number });
                }
                Next::Peer(received) => self.peer(received),
                Next::Tick => self.tick(began)?,
                Next::Command(Command::Stop) => return Poll::Ready(Some(Ok(()))),
                Next::Command(command) => self.command(command),
            }
            self.alarm.ring_by(self.tick_due(began));
            must_yield = self.count_work(began);
        }
        while self.machine.is_behind() {
            let began = clock::now();
            self.machine.resume(began, &mut self.out);
            self.after_step(began);
            if self.count_work(began) {
                return Poll::Ready(None);
            }
        }
        if must_yield {
            Poll::Ready(None)
        } else {
            Poll::Pending
        }
    }

    fn tick(&mut self, now: Tick) -> Result<(), StorageError> {
        self.step(Input::Tick);
        if let Some((inquiry, masters)) = self.machine.take_inquiry() {
            masters
                .into_iter()
                .for_each(|master| (self.inquire)(master, inquiry.clone()));
        }
        self.sessions.flush_lazy();
        self.batching.tick(now);
        self.sweep()?;
        self.alarm.set(self.tick_due(now));
        Ok(())
    }

    /// Returns when the state machine or the loop next needs a tick.
    fn tick_due(&self, now: Tick) -> Tick {
        let due = self.machine.tick_due();
        if self.sessions.has_lazy() || self.failure.is_some() {
            return due.min(now.plus(self.tick_us));
        }
        due
    }

    /// Adds the duration of a step that ends now to the time slice. Returns whether the time slice is used up.
    fn count_work(&mut self, began: Tick) -> bool {
        let took_us = clock::now().since(began);
        self.steps.observe(took_us as f64 / 1e6);
        self.worked_us += took_us;
        let is_over = self.worked_us >= TURN_US;
        if is_over {
            self.worked_us = 0;
        }
        is_over
    }

    /// Handles a frame on the caller's task while the loop is idle.
    pub(super) fn run_inline(
        &mut self,
        stream: StreamId,
        frame: ToServerFrame,
    ) -> Inline<ToServerFrame> {
        let (began, was_behind) = (clock::now(), self.machine.is_behind());
        if began.since(self.alarm.at()) > self.tick_us {
            // Let the loop handle the overdue tick first, because that tick may have to renew the lease.
            return Inline::Queue(frame);
        }
        self.frame(stream, frame);
        // Computing the state machine's next deadline for every lock would cost more than a possibly needless tick.
        let is_sooner = self.alarm.ring_by(began.plus(self.tick_us));
        if is_sooner || self.machine.is_behind() && !was_behind {
            self.waker.wake_by_ref();
        }
        if self.count_work(began) {
            Inline::Yield
        } else {
            Inline::Done
        }
    }

    /// Takes the next input. The disk and other servers go first, then the clock, because leases depend on them.
    fn poll_next(
        &mut self,
        receiver: &LoopReceiver<Self>,
        context: &mut Context<'_>,
    ) -> Poll<Next> {
        // A busy loop must not starve other tasks.
        let turn = ready!(coop::poll_proceed(context));
        let next = match receiver.urgent() {
            Some(urgent) => urgent,
            None if self.alarm.poll_rings(context).is_ready() => Next::Tick,
            None => ready!(receiver.poll_next(context)),
        };
        turn.made_progress();
        Poll::Ready(next)
    }

    fn peer(&mut self, received: FromPeer) {
        match received {
            FromPeer::Hello(hello) => self.peers.greeted(*hello, &self.machine),
            FromPeer::Backup(from, message) => {
                let now = clock::now();
                self.machine.step_backup(now, from, *message, &mut self.out);
                self.after_step(now);
            }
            FromPeer::Messages { from, messages } => {
                let received = messages.into_iter();
                self.step_all(received.map(|message| Input::Peer {
                    from,
                    message: Box::new(message),
                }));
            }
        }
    }

    fn command(&mut self, command: Command) {
        match command {
            Command::Call {
                asked,
                terms,
                answer,
            } => {
                let Some(call) = self.admit(answer) else {
                    return;
                };
                let (now, call) = (clock::now(), Input::Call { call, asked });
                self.machine.step_on_terms(now, call, terms, &mut self.out);
                self.after_step(now);
            }
            Command::Opened {
                stream,
                hello,
                outbox,
            } => self.opened(stream, hello, outbox),
            Command::Frame { stream, frame } => self.frame(stream, frame),
            Command::Closed { stream } => self.close(stream),
            Command::AskHolders { session, answer } => {
                self.sessions.ask_holders(session, answer);
            }
            Command::AskGlocks {
                session,
                after,
                answer,
            } => self.sessions.ask_glocks(session, after, answer),
            Command::Fenced { session, outcome } => {
                self.step(Input::FenceEnded { session, outcome });
            }
            Command::HandOver(to) => {
                let now = clock::now();
                self.machine.hand_over(now, to, &mut self.out);
                self.after_step(now);
            }
            Command::Volumes { table, answer } => {
                if let Some(call) = self.admit(answer) {
                    self.machine
                        .propose_volumes(clock::now(), call, *table, &mut self.out);
                }
            }
            Command::Look(look) => look(&mut self.machine, clock::now()),
            Command::Order { order, answer } => {
                self.last_order += 1;
                let number = OrderId(self.last_order);
                self.orders.insert(number, answer);
                self.step(order(number));
            }
            Command::Stop => {}
        }
    }

    /// Assigns an id to a call, or redirects its client to another server if too many calls are waiting.
    fn admit(&mut self, answer: oneshot::Sender<CallAnswer>) -> Option<CallId> {
        if self.calls.len() >= CALLS_MAX {
            let _ = answer.send(CallAnswer::NotLeader(None));
            return None;
        }
        self.last_call += 1;
        self.calls.insert(CallId(self.last_call), answer);
        Some(CallId(self.last_call))
    }

    fn opened(&mut self, stream: StreamId, hello: Hello, outbox: Arc<SessionOutbox>) {
        if self.sessions.len() >= STREAMS_MAX {
            outbox.put(|queue| {
                queue.fail(tonic::Status::resource_exhausted(
                    "the server has reached its limit of streams; try another one, or again later",
                ));
            });
            return outbox.end();
        }
        self.sessions.opened(stream, hello.session, outbox);
        self.step(Input::StreamOpened { stream, hello });
    }

    fn frame(&mut self, stream: StreamId, frame: ToServerFrame) {
        self.spans
            .begin(self.sessions.session_of(stream), &frame.traces);
        self.metrics.frame(&frame.messages);
        self.batching.frame(stream);
        self.operations(stream, frame.messages);
        self.sessions.reported(frame.holders, frame.glocks);
    }

    fn operations(&mut self, stream: StreamId, mut messages: Vec<ToServer>) {
        let session = self.sessions.session_of(stream);
        let mut inputs = messages.drain(..).map(|message| {
            if let (Some(session), Some(op)) = (session, message.op()) {
                let request = RequestId { session, op };
                trace!(target: LOG_TARGET, %request, ?message, "taken");
            }
            Input::StreamMessage { stream, message }
        });
        while inputs.len() > 0 {
            self.step_all(inputs.by_ref().take(AT_ONCE));
        }
        drop(inputs);
        spare::give(messages);
    }

    fn close(&mut self, stream: StreamId) {
        self.sessions.closed(stream);
        self.step(Input::StreamClosed { stream });
    }

    fn sweep(&mut self) -> Result<(), StorageError> {
        let now = clock::now();
        self.metrics.tick(&self.machine, now);
        self.announce(now);
        self.publish_searches();
        self.warnings.report(
            now,
            &self.machine,
            self.disk.name(),
            self.peers.our_endpoint(),
        );
        if now.since(self.swept) >= SWEEP_US {
            self.swept = now;
            self.metrics.sweep(&self.machine, now);
            self.troubles.update(&self.machine, now);
            let sessions = self.machine.state().sessions();
            self.spans.retain(|session| sessions.contains_key(&session));
            let lease_us = self.machine.timing().session_lease_us;
            self.lease_advice.report(sessions.len(), lease_us);
            self.calls.retain(|_, answer| !answer.is_closed());
            self.peers.update(&self.machine);
            self.disk.count_second()?;
        }
        self.failure.take().map_or(Ok(()), Err)
    }

    /// Signals readiness once the server is announced, holds its lease, and all slots of the cluster are served.
    ///
    /// A recovery that began before the announcement is awaited only briefly. After this server's host has rebooted,
    /// that recovery lasts until the host's old sessions are dead, and their successors may be waiting for this signal.
    fn announce(&self, now: Tick) {
        let Some(incarnation) = self.machine.incarnation() else {
            return;
        };
        if *self.announced.borrow() {
            return;
        }
        let has_waited = now.since(self.machine.started()) >= EARLIER_RECOVERY_WAIT_US;
        let mut slots = self.machine.state().slots();
        if self.machine.holds_lease(now)
            && slots.all(|(_, slot)| slot.serving || has_waited && slot.since.0 < incarnation.0)
        {
            self.announced.send_replace(true);
        }
    }

    fn publish_searches(&mut self) {
        let at = (self.machine.state().applied(), self.machine.leader());
        if std::mem::replace(&mut self.searches_at, at) != at {
            let wanted = view::graph::searches(&self.machine);
            self.searches
                .send_if_modified(|was| std::mem::replace(was, wanted) != wanted);
        }
    }

    /// Publishes the other servers' addresses for inspection and fault injection.
    fn publish(&self) {
        let us = self.machine.server();
        let servers = self.machine.state().servers().iter();
        let others = servers.filter(|(server, _)| **server != us);
        let others = others.map(|(&server, known)| (server, known.peer_endpoint.clone()));
        let others: Others = others.collect();
        self.others.send_if_modified(|known| {
            let modified = *known != others;
            *known = others;
            modified
        });
    }

    fn step(&mut self, input: Input) {
        self.step_all([input]);
    }

    fn step_all(&mut self, inputs: impl IntoIterator<Item = Input>) {
        let now = clock::now();
        self.machine.step_all(now, inputs, &mut self.out);
        self.after_step(now);
    }

    /// Records a step of the state machine and carries out its outputs.
    fn after_step(&mut self, now: Tick) {
        if let Err(error) = self.disk.record(now, self.machine.state()) {
            self.failure = Some(error);
        }
        if let (Some(rollback), None) = (self.machine.replica().rollback(), &self.failure) {
            self.failure = Some(retired::retire(self.data.as_deref(), rollback));
        }
        if self.failure.is_some() {
            return self.out.clear();
        }
        self.history.follow(&self.machine, &mut self.spans);
        self.machine.drop_unwatched_events();
        self.apply_outputs();
        for (to, message) in self.machine.take_backup_messages() {
            (self.send_backup)(to, message);
        }
        if self.machine.state().applied() != self.peers_index {
            self.peers_index = self.machine.state().applied();
            self.peers.update(&self.machine);
            self.publish();
        }
    }

    /// Carries out the state machine's outputs in order.
    fn apply_outputs(&mut self) {
        let mut overflowed = Vec::new();
        self.metrics.outputs(&self.out);
        let mut lazy = self.machine.lazy_replies().iter().copied().peekable();
        let mut outputs = self.out.drain(..);
        let count = outputs.len();
        while let Some(output) = outputs.next() {
            match output {
                Output::Persist(write) => self.disk.write(*write),
                Output::Send { to, message } => self.peers.send(to, *message, &self.machine),
                Output::Answer { call, answer } => {
                    if let Some(asked) = self.calls.remove(&call) {
                        // The caller may have gone.
                        let _ = asked.send(answer);
                    }
                }
                Output::StreamSend { stream, message } => {
                    let first = count - outputs.len() - 1;
                    // Consecutive messages for one stream lock its outbox only once.
                    let more = iter::from_fn(|| next_for(stream, &mut outputs));
                    let session = self.sessions.session_of(stream);
                    let messages = iter::once(message).chain(more).zip(first..);
                    let messages = messages.map(|(message, position)| {
                        if let FromServer::Event { event, .. } = &message
                            && let (Some(session), Some(op)) = (session, event.op())
                        {
                            let request = RequestId { session, op };
                            trace!(target: LOG_TARGET, %request, ?event, "answered");
                            self.spans.answered(request, event);
                        }
                        // Skip the positions of earlier messages that a closed stream did not take.
                        while lazy.next_if(|&at| at < position).is_some() {}
                        let flush = flush(&message, lazy.peek() == Some(&position));
                        (message, flush)
                    });
                    if !self.sessions.send(stream, messages) {
                        overflowed.push(stream);
                    }
                }
                Output::StreamEnd { stream, why } => self.sessions.end(stream, why),
                Output::Fence { session, name, age } => {
                    let cluster = self.cluster;
                    let dead = DeadSession {
                        session,
                        name,
                        age,
                        cluster,
                    };
                    let writes = Writes::of(self.machine.state(), session);
                    fence(&self.fence, &self.cell, (dead, writes), self.serves_from);
                }
                Output::Ordered { order, outcome } => {
                    if let Some(asked) = self.orders.remove(&order) {
                        let _ = asked.send(outcome);
                    }
                }
                Output::Log(notice) => log(&notice, &self.machine, &self.announced),
            }
        }
        drop(outputs);
        for stream in overflowed {
            self.close(stream);
        }
    }
}

/// Takes the next output if it is a message for this stream.
fn next_for(stream: StreamId, outputs: &mut Drain<'_, Output>) -> Option<FromServer> {
    if matches!(outputs.as_slice(), [Output::StreamSend { stream: to, .. }, ..] if *to == stream)
        && let Some(Output::StreamSend { message, .. }) = outputs.next()
    {
        return Some(message);
    }
    None
}

const fn flush(message: &FromServer, lazy_reply: bool) -> Flush {
    match message {
        // `Queued` matters only for recovery, and recovery works without it, so it may be delayed.
        FromServer::Event {
            event: Event::Queued { .. },
            ..
        } => Flush::Piggyback,
        _ if lazy_reply => Flush::Piggyback,
        _ => Flush::Now,
    }
}

// The spawned future is large and is built on the stack. Keep it out of the hot path's stack frame.
#[inline(never)]
fn fence(
    fencer: &Option<Fencing>,
    cell: &Arc<Cell<ServerLoop>>,
    (dead, writes): (DeadSession, Writes),
    from: Tick,
) {
    let (session, node) = (dead.session, dead.name.as_str());
    let Some((fencer, servers)) = fencer.clone() else {
        warn!(target: LOG_TARGET, session = session.0, node, "there is no fence command to run");
        return;
    };
    let attempt = async move {
        match servers.is_attested(session).await {
            Ok(false) => {}
            Ok(true) => return FenceOutcome::Done(Fenced::Attested),
            Err(why) => return FenceOutcome::Failed(Reason::lossy(&why)),
        }
        let node = dead.name.as_str();
        match fencer.command() {
            Some(command) if fencer.machines().next().is_none() => {
                info!(target: LOG_TARGET, session = session.0, node, "fencing: {command}");
            }
            _ => info!(target: LOG_TARGET, session = session.0, node, "fencing"),
        }
        sleep(Duration::from_micros(from.since(clock::now()))).await;
        fencer.run(&dead, writes, &*servers).await
    };
    let cell = Arc::clone(cell);
    tokio::spawn(async move {
        // The leader retries only after an outcome, so a panic must give one too.
        let attempt = tokio::spawn(attempt).await;
        let outcome =
            attempt.unwrap_or_else(|error| FenceOutcome::Failed(Reason::lossy(&error.to_string())));
        // If the loop has ended, another leader runs the command.
        let _ = inputs::send(&cell, Command::Fenced { session, outcome }).await;
    });
}

fn log(notice: &Notice, machine: &ServerMachine, announced: &watch::Sender<bool>) {
    if matches!(notice, Notice::Lost { .. }) {
        announced.send_replace(false);
    }
    let session = notice.session();
    let name = session.map(|session| view::history::session_name(machine, session));
    let session = session.map(|session| session.0);
    if notice.is_bad() {
        warn!(target: LOG_TARGET, session, node = name, "{notice}");
    } else {
        info!(target: LOG_TARGET, "{notice}");
    }
}
