//! Helpers for scripted tests of the client's session state machine. A test plays the lock servers: it feeds inputs to
//! a session through `TestClient`, and checks the outputs.

mod broken;
mod bulk;
mod cluster;
mod joining;
mod life;
mod random;
mod recovery;
mod replays;

use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;

use dlm_core::cluster::{Endpoint, Name, Timing, Versions};
use dlm_core::recovery::Claim;
use dlm_core::{Epoch, Incarnation, LockId, LockspaceId, LogIndex, Mode, OpId, Owner};
use dlm_core::{RequestFlags, ResourceName, ServerId, SessionId, SlotId, Status};
use dlm_core::{Tick, Token};

use super::call::{Call, CallAnswer, CallId};
use super::link::{Done, Event, FromServer, MasterPlace, OperationKind, PlaceOrigin, SlotMap};
use super::link::{SlotPlace, ToServer, Welcome};
use super::*;

const SPACE: LockspaceId = LockspaceId(1);
const NONE: RequestFlags = RequestFlags::empty();

fn name(text: &str) -> ResourceName {
    ResourceName::new(text.as_bytes()).expect("a name")
}

fn endpoint(server: u64) -> Endpoint {
    Endpoint::new(server.to_string()).expect("an endpoint")
}

fn config(seed: u64) -> Config {
    Config {
        name: Name::new("node").expect("a name"),
        nonce: 7,
        versions: Versions { min: 1, max: 1 },
        attests: None,
        endpoints: vec![endpoint(1), endpoint(2)],
        timing: Timing::DEFAULT,
        seed,
    }
}

fn request(lock: u64, resource: &str, mode: Mode, flags: RequestFlags) -> OperationKind {
    OperationKind::Request {
        lockspace: SPACE,
        lock: LockId(lock),
        name: name(resource),
        mode,
        flags,
        owner: Owner(1),
    }
}

fn convert(lock: u64, mode: Mode, flags: RequestFlags) -> OperationKind {
    OperationKind::Convert {
        lock: LockId(lock),
        mode,
        flags,
        owner: Owner(1),
        value: None,
    }
}

const fn unlock(lock: u64) -> OperationKind {
    OperationKind::Unlock {
        lock: LockId(lock),
        flags: NONE,
        value: None,
        quiet: false,
    }
}

fn done(op: u64, lock: u64, status: Status, mode: Option<Mode>, token: u64) -> Event {
    let held = mode.map(|mode| (mode, Token(token)));
    Event::Done(Done::plain(OpId(op), LockId(lock), status, held))
}

fn granted(op: u64, lock: u64, mode: Mode, token: u64) -> Event {
    done(op, lock, Status::Granted, Some(mode), token)
}

fn joined() -> CallAnswer {
    CallAnswer::Joined {
        session: SessionId(5),
        joined: LogIndex(10),
        version: 1,
        lease_us: Timing::DEFAULT.session_lease_us,
    }
}

fn open_space(ticket: u64) -> Input {
    Input::Request(
        Ticket(ticket),
        Request::Open {
            name: Name::new("space").expect("a name"),
            options: None,
        },
    )
}

const fn notified(lock: LockId, notice: LockNotice) -> Output {
    Output::Notify {
        listener: None,
        lock,
        notice,
    }
}

fn opened() -> CallAnswer {
    CallAnswer::Opened {
        lockspace: SPACE,
        options: dlm_core::cluster::ClusterOptions::default(),
        replays: vec![],
    }
}

fn alive(index: u64) -> CallAnswer {
    CallAnswer::Alive {
        map_index: LogIndex(index),
        replays: vec![],
    }
}

/// Builds a map that assigns all slots to one server process.
fn map(index: u64, epoch: u32, origin: PlaceOrigin, server: u64) -> SlotMap {
    let place = |slot| SlotPlace {
        slot,
        epoch: Epoch(epoch),
        since: LogIndex(index),
        origin,
        serving: true,
        master: Some(MasterPlace {
            server: ServerId(server),
            incarnation: Incarnation(100 + server),
            endpoint: endpoint(server),
        }),
    };
    SlotMap {
        index: LogIndex(index),
        slots: SlotId::all().map(place).collect(),
    }
}

/// A session under test, with its clock and its outputs.
struct TestClient {
    now: Tick,
    session: Session,
    out: Vec<Output>,
    /// All outputs so far. `out` has only those of the last step.
    log: Vec<Output>,
    sequence: u64,
}

impl TestClient {
    fn new() -> Self {
        let now = Tick(0);
        let mut client = Self {
            now,
            session: Session::new(now, config(1)),
            out: Vec::new(),
            log: Vec::new(),
            sequence: 0,
        };
        client.input(Input::Clock);
        client
    }

    /// Sets the clock.
    fn at(&mut self, ms: u64) -> &mut Self {
        self.now = Tick(ms * 1000);
        self
    }

    /// Sets the clock, and runs the session's timers.
    fn tick(&mut self, ms: u64) -> &mut Self {
        self.at(ms).input(Input::Clock)
    }

    fn input(&mut self, input: Input) -> &mut Self {
        self.out.clear();
        self.session.step(self.now, input, &mut self.out);
        self.log.extend(self.out.iter().cloned());
        self
    }

    /// Returns the id and endpoint of the first matching call of the last step.
    fn call(&self, is_match: impl Fn(&Call) -> bool) -> (CallId, Endpoint) {
        let mut calls = self.out.iter().filter_map(|output| match output {
            Output::Call {
                call,
                endpoint,
                request,
            } if is_match(request) => Some((*call, endpoint.clone())),
            _ => None,
        });
        calls
            .next()
            .unwrap_or_else(|| panic!("no call in {:?}", self.out))
    }

    /// Returns the id of the keepalive that the last step sent.
    fn keepalive(&self) -> CallId {
        self.call(|call| matches!(call, Call::KeepAlive { .. })).0
    }

    fn answer(&mut self, call: CallId, answer: CallAnswer) -> &mut Self {
        self.input(Input::Answered { call, answer })
    }

    fn joined(&mut self) -> &mut Self {
        let (call, _) = self.call(|call| matches!(call, Call::Join { .. }));
        self.answer(call, joined())
    }

    /// Creates a session that has joined and opened a lockspace, with all slots at server 1.
    fn ready() -> Self {
        let mut client = Self::new();
        client.joined();
        let (call, _) = client.call(|call| *call == Call::Map);
        client.answer(call, CallAnswer::Map(map(10, 1, PlaceOrigin::Lost, 1)));
        client.welcome(1, 0, map(10, 1, PlaceOrigin::Lost, 1));
        client.input(open_space(99));
        let (call, _) = client.call(|call| matches!(call, Call::OpenLockspace { .. }));
        client.answer(call, opened());
        client
    }

    /// Sends the server's welcome on the stream that the last step opened.
    fn welcome(&mut self, server: u64, last_number: u64, map: SlotMap) -> &mut Self {
        let opened = self.out.iter().rev().find_map(|output| match output {
            Output::Open { stream, .. } => Some(*stream),
            _ => None,
        });
        let stream = opened.unwrap_or_else(|| panic!("no stream in {:?}", self.out));
        let welcome = Welcome {
            version: 1,
            incarnation: Incarnation(100 + server),
            last_number,
            map,
        };
        self.receive(stream, FromServer::Welcome(welcome))
    }

    fn receive(&mut self, stream: StreamId, message: FromServer) -> &mut Self {
        self.input(Input::Received { stream, message })
    }

    /// Delivers an event for a resource's slot, with the next sequence number.
    fn event(&mut self, stream: u64, at: (&str, u32), event: Event) -> &mut Self {
        self.sequence += 1;
        let sequence = self.sequence;
        self.numbered(stream, sequence, at, event)
    }

    fn numbered(
        &mut self,
        stream: u64,
        sequence: u64,
        (resource, epoch): (&str, u32),
        event: Event,
    ) -> &mut Self {
        let slot = Some((SlotId::of(SPACE, &name(resource)), Epoch(epoch)));
        self.receive_event(stream, sequence, slot, event)
    }

    fn receive_event(
        &mut self,
        stream: u64,
        sequence: u64,
        slot: Option<(SlotId, Epoch)>,
        event: Event,
    ) -> &mut Self {
        let message = FromServer::Event {
            sequence,
            slot,
            event,
        };
        self.receive(StreamId(stream), message)
    }

    /// Delivers a map from server 1 that moves all slots to server 2.
    fn receive_move(&mut self, origin: PlaceOrigin) {
        self.receive(StreamId(1), FromServer::Map(map(20, 2, origin, 2)));
    }

    fn operate(&mut self, ticket: u64, kind: OperationKind) -> &mut Self {
        let ticket = Ticket(ticket);
        self.input(Input::Request(ticket, Request::Lock(kind)))
    }

    /// Requests a lock on "a", which server 1 grants. Lock, operation and ticket have the same number.
    fn hold(&mut self, lock: u64, mode: Mode, flags: RequestFlags) {
        self.operate(lock, request(lock, "a", mode, flags));
        self.event(1, ("a", 1), granted(lock, lock, mode, 9));
    }

    /// Builds the claims (the locks to report to a new master) for the slot that resource "a" belongs to.
    fn claims(&mut self) -> Vec<Claim> {
        let slot = SlotId::of(SPACE, &name("a"));
        self.session.claims_of(slot, &mut Vec::new())
    }

    /// Returns the messages that the last step sent, without acknowledgements.
    fn sent(&self) -> Vec<ToServer> {
        let sent = self.out.iter().filter_map(|output| match output {
            Output::Send { message, .. } => Some(message.clone()),
            _ => None,
        });
        sent.filter(|message| !matches!(message, ToServer::Acknowledge { .. }))
            .collect()
    }

    /// Returns the message number and operation id of each operation that the last step sent.
    fn operations(&self) -> Vec<(u64, u64)> {
        let sent = self.sent();
        let operations = sent.iter().filter_map(|message| match message {
            ToServer::Operation { number, op, .. } => Some((*number, op.0)),
            _ => None,
        });
        operations.collect()
    }

    /// Returns the answers of the last step, with their tickets.
    fn answers(&self) -> Vec<(u64, Outcome)> {
        let answers = self.out.iter().filter_map(|output| match output {
            Output::Answer {
                tag: ticket,
                answer,
            } => Some((ticket.0, answer.clone())),
            _ => None,
        });
        answers.collect()
    }

    /// Returns the ticket and status of each lock operation that the last step answered.
    fn statuses(&self) -> Vec<(u64, Status)> {
        let answers = self.answers().into_iter();
        let statuses = answers.filter_map(|(ticket, answer)| match answer {
            Outcome::Lock(completion) => Some((ticket, completion.status)),
            _ => None,
        });
        statuses.collect()
    }
}
