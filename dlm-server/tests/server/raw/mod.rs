//! `Raw`, a minimal client for tests of the lock server. It joins (creates a session) with a unary call, and lets a
//! test open any streams and send any frames (batches of messages), also invalid ones.
//!
//! Each lock operation names its *slot*, the hash partition of its resource, and the slot's *epoch*, which grows
//! whenever another server takes the slot over.

mod link;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};

use dlm_core::cluster::{ClusterOptions, CommandRefusal, Versions};
use dlm_core::link::{
    BulkOperation, Done, Event, FromServer, Hello, OperationKind, SlotMap, ToServer, Welcome,
};
use dlm_core::{
    Epoch, Incarnation, LockId, LockspaceId, LockspaceOptions, Mode, OpId, Owner, RequestFlags,
    ResourceName, SessionId, SlotId, Status, Token,
};
use dlm_server::embedded::Server;
use glockwork_proto::cluster::CallOutcome;
use glockwork_proto::glocks::GlocksQuery;
use glockwork_proto::holders::{HoldersReport, QueryId};
use glockwork_proto::link::{FromServerFrame, ToServerFrame};
use glockwork_proto::wire::cluster_client::ClusterClient;
use glockwork_proto::{VersionRange, convert, render, wire};
use tonic::transport::Channel;

use link::Keepalives;
pub(crate) use link::{
    ANY_PORT, Ended, Link, PATIENCE, SessionCalls, channel, connect, fails_with, greet, plain,
    serve,
};

/// The protocol versions that this build supports.
pub(crate) const VERSIONS: Versions = Versions {
    min: VersionRange::OURS.min,
    max: VersionRange::OURS.max,
};

/// Returns default cluster options with the given lock table options.
pub(crate) fn cluster_options(locks: LockspaceOptions) -> ClusterOptions {
    ClusterOptions {
        locks,
        ..ClusterOptions::default()
    }
}

/// An event in a form that tests can compare: a completion or a blocking callback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Received {
    Done(u64, Status, Option<Mode>),
    Blocking(u64, Mode),
}

/// Returns a nonce, the secret that identifies a session's client. No other session of the test has it.
pub(crate) fn nonce() -> u128 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed).into()
}

/// Builds a valid join request.
pub(crate) fn join_request(nonce: u128, name: &str) -> wire::JoinRequest {
    wire::JoinRequest {
        nonce: render::identity(nonce),
        name: name.into(),
        version_min: VERSIONS.min,
        version_max: VERSIONS.max,
        attests: None,
        lease_us: 0,
    }
}

/// A session with one lockspace and one stream open.
pub(crate) struct Raw {
    pub(crate) session: SessionId,
    pub(crate) nonce: u128,
    pub(crate) lockspace: LockspaceId,
    pub(crate) calls: ClusterClient<Channel>,
    pub(crate) link: Link,
    /// Counts the session's streams. A stream with a higher generation replaces the older one.
    pub(crate) generation: u64,
    /// Identifies the server's process, and changes if the server restarts.
    pub(crate) incarnation: Incarnation,
    /// The sequence number of the last event received. A test may change it.
    pub(crate) seen: u64,
    /// Whether each frame acknowledges `seen`.
    pub(crate) acknowledges: bool,
    /// The number of the last message sent.
    pub(crate) number: u64,
    /// The fencing tokens of the completions received.
    pub(crate) tokens: Vec<Token>,
    pub(crate) epochs: BTreeMap<SlotId, Epoch>,
    /// The slot of each lock.
    slots: BTreeMap<u64, SlotId>,
    op: u64,
    channel: Channel,
    keepalives: Option<Keepalives>,
    events: VecDeque<Event>,
    queries: VecDeque<QueryId>,
    glocks_queries: VecDeque<GlocksQuery>,
}

impl Raw {
    /// Joins, opens the lockspace `test` and a stream, and renews its lease from now on.
    pub(crate) async fn join(server: &Server, name: &str) -> Self {
        Self::join_over(&channel(server).await, name, "test").await
    }

    /// Joins like `join`, but opens `lockspace`. `channel` must be connected to the leader.
    pub(crate) async fn join_over(channel: &Channel, name: &str, lockspace: &str) -> Self {
        let mut calls = ClusterClient::new(channel.clone());
        let nonce = nonce();
        let reply = calls.join(join_request(nonce, name)).await.unwrap();
        let CallOutcome::Done(joined) = convert::join_reply(reply.into_inner()).unwrap() else {
            panic!("the join failed");
        };
        let keepalives = Some(Keepalives::start((joined.session.0, nonce), channel));
        let hello = hello(joined.session, nonce);
        let (link, welcome) = Self::open_link(channel, hello).await;
        let mut raw = Self {
            session: joined.session,
            nonce,
            lockspace: LockspaceId(0),
            calls,
            link,
            generation: 1,
            incarnation: welcome.incarnation,
            seen: 0,
            acknowledges: true,
            number: 0,
            tokens: Vec::new(),
            epochs: BTreeMap::new(),
            slots: BTreeMap::new(),
            op: 0,
            channel: channel.clone(),
            keepalives,
            events: VecDeque::new(),
            queries: VecDeque::new(),
            glocks_queries: VecDeque::new(),
        };
        raw.record_epochs(welcome.map);
        raw.open(lockspace, None).await.unwrap();
        raw
    }

    async fn open_link(channel: &Channel, hello: Hello) -> (Link, Welcome) {
        let mut link = Link::open(channel, first_frame(hello)).await;
        let first = link.next().await.unwrap().expect("a first frame");
        let mut messages = VecDeque::from(first.messages);
        let Some(FromServer::Welcome(welcome)) = messages.pop_front() else {
            panic!("a welcome comes first");
        };
        // Leave the rest of the welcome's frame for the next read.
        link.put_back(FromServerFrame {
            messages: messages.into(),
            ..first
        });
        (link, welcome)
    }

    /// Builds the hello for the session's next stream.
    pub(crate) fn next_hello(&self) -> Hello {
        Hello {
            generation: self.generation + 1,
            incarnation: Some(self.incarnation),
            after: self.seen,
            ..hello(self.session, self.nonce)
        }
    }

    /// Switches to a new stream, without resending anything.
    pub(crate) async fn reconnect(&mut self) -> Welcome {
        let hello = self.next_hello();
        self.generation = hello.generation;
        let (link, welcome) = Self::open_link(&self.channel, hello).await;
        self.link = link;
        assert_eq!(welcome.incarnation, self.incarnation, "the same process");
        self.record_epochs(welcome.map.clone());
        welcome
    }

    /// Returns a client for the session's own calls.
    pub(crate) fn session_calls(&self) -> SessionCalls {
        SessionCalls::new(&self.channel, self.session, self.nonce)
    }

    /// Opens a lockspace, and uses it from now on.
    pub(crate) async fn open(
        &mut self,
        name: &str,
        options: Option<ClusterOptions>,
    ) -> Result<ClusterOptions, CommandRefusal> {
        let options = options.map(render::cluster_options);
        match self.session_calls().open(name, options).await.unwrap() {
            CallOutcome::Done(opened) => {
                self.lockspace = opened.lockspace;
                Ok(opened.options)
            }
            CallOutcome::Refused(why) => Err(why),
            CallOutcome::Leader(at) => panic!("another server leads: {at:?}"),
        }
    }

    /// Ends the session.
    pub(crate) async fn goodbye(&mut self) {
        assert_eq!(self.session_calls().goodbye().await, CallOutcome::Done(()));
    }

    /// Stops renewing the lease.
    pub(crate) fn stop_keepalives(&mut self) {
        self.keepalives = None;
    }
}

// Sending operations.
impl Raw {
    /// Returns the slot of a resource in the session's lockspace.
    pub(crate) fn slot_of(&self, name: &str) -> SlotId {
        SlotId::of(self.lockspace, &resource(name))
    }

    /// Wraps an operation in a message with the next number, and with its lock's slot and epoch.
    pub(crate) fn numbered(&mut self, kind: OperationKind) -> ToServer {
        let lock = kind.lock().0;
        if let OperationKind::Request {
            lockspace, name, ..
        } = &kind
        {
            self.slots.insert(lock, SlotId::of(*lockspace, name));
        }
        let nowhere = SlotId::new(0).unwrap();
        let slot = self.slots.get(&lock).copied().unwrap_or(nowhere);
        self.number += 1;
        self.op += 1;
        ToServer::Operation {
            number: self.number,
            op: OpId(self.op),
            slot,
            epoch: self.epochs[&slot],
            kind,
        }
    }

    /// Sends one operation in a frame of its own, with an acknowledgement if `acknowledges` is set.
    pub(crate) async fn send(&mut self, kind: OperationKind) {
        let message = self.numbered(kind);
        self.send_all(vec![message]).await;
    }

    /// Sends an operation that applies to all slots, such as leaving a lockspace.
    pub(crate) async fn send_everywhere(&mut self, kind: BulkOperation) {
        self.number += 1;
        self.op += 1;
        let (number, op) = (self.number, OpId(self.op));
        self.send_all(vec![ToServer::Everywhere { number, op, kind }])
            .await;
    }

    /// Sends the messages in one frame.
    pub(crate) async fn send_all(&mut self, mut messages: Vec<ToServer>) {
        let sequence = self.seen;
        if self.acknowledges {
            messages.push(ToServer::Acknowledge { sequence });
        }
        let frame = frame(messages);
        self.link.send(frame).await;
    }

    /// Builds a request for lock `lock` on resource `name`.
    pub(crate) fn request_for(&self, lock: u64, name: &str, mode: Mode) -> OperationKind {
        self.request_with(lock, name, mode, (RequestFlags::empty(), 0))
    }

    /// Builds a request with flags. `owner` is the id of the task that owns the lock.
    pub(crate) fn request_with(
        &self,
        lock: u64,
        name: &str,
        mode: Mode,
        (flags, owner): (RequestFlags, u64),
    ) -> OperationKind {
        OperationKind::Request {
            lockspace: self.lockspace,
            lock: LockId(lock),
            name: resource(name),
            mode,
            flags,
            owner: Owner(owner),
        }
    }

    pub(crate) async fn request(&mut self, lock: u64, name: &str, mode: Mode) {
        let request = self.request_for(lock, name, mode);
        self.send(request).await;
    }

    /// Returns whether the lock would be granted at once. Does not keep the lock.
    pub(crate) async fn could_get(&mut self, name: &str, mode: Mode) -> bool {
        const LOCK: u64 = u64::MAX;
        let request = self.request_with(LOCK, name, mode, (RequestFlags::NOQUEUE, 0));
        self.send(request).await;
        let Received::Done(LOCK, status, _) = self.received().await else {
            panic!("expected the answer to the try");
        };
        match status {
            Status::TryFailed => false,
            Status::Granted => {
                self.release(LOCK).await;
                true
            }
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn unlock_of(lock: u64) -> OperationKind {
        OperationKind::Unlock {
            lock: LockId(lock),
            flags: RequestFlags::empty(),
            value: None,
            quiet: false,
        }
    }

    pub(crate) async fn unlock(&mut self, lock: u64) {
        self.send(Self::unlock_of(lock)).await;
    }

    pub(crate) async fn convert(&mut self, lock: u64, mode: Mode, flags: RequestFlags) {
        let convert = OperationKind::Convert {
            lock: LockId(lock),
            mode,
            flags,
            owner: Owner(0),
            value: None,
        };
        self.send(convert).await;
    }

    pub(crate) async fn cancel(&mut self, lock: u64) {
        let lock = LockId(lock);
        self.send(OperationKind::Cancel { lock }).await;
    }
}

// Reading replies, callbacks and queries.
impl Raw {
    /// Waits for the next event.
    pub(crate) async fn event(&mut self) -> Event {
        loop {
            if let Some(event) = self.events.pop_front() {
                return event;
            }
            self.read_frame().await;
        }
    }

    async fn read_frame(&mut self) {
        let frame = self.link.next().await.unwrap();
        let frame = frame.expect("the stream goes on");
        self.queries.extend(frame.holders_query);
        self.glocks_queries.extend(frame.glocks_query);
        for message in frame.messages {
            match message {
                // Drop events that were already received.
                FromServer::Event { sequence, .. } if sequence <= self.seen => {}
                FromServer::Event {
                    sequence, event, ..
                } => {
                    assert_eq!(sequence, self.seen + 1, "no event is left out");
                    self.seen = sequence;
                    self.events.push_back(event);
                }
                FromServer::Map(map) => self.record_epochs(map),
                other => panic!("unexpected {other:?}"),
            }
        }
    }

    fn record_epochs(&mut self, map: SlotMap) {
        let places = map.slots.into_iter();
        self.epochs.extend(places.map(|it| (it.slot, it.epoch)));
    }

    /// Returns the next completion or blocking callback, and skips `Queued` events.
    pub(crate) async fn received(&mut self) -> Received {
        loop {
            match self.event().await {
                Event::Queued { .. } => {}
                Event::Done(done) => {
                    self.tokens.push(done.token);
                    return Received::Done(done.lock.0, done.status, done.mode);
                }
                Event::Blocking { lock, mode } => return Received::Blocking(lock.0, mode),
                other => panic!("unexpected {other:?}"),
            }
        }
    }

    /// Returns the next event, which must be a completion.
    pub(crate) async fn done(&mut self) -> Done {
        match self.event().await {
            Event::Done(done) => done,
            other => panic!("unexpected {other:?}"),
        }
    }

    /// Returns the number of locks in the next event, which must be `Purged`.
    pub(crate) async fn purged(&mut self) -> u32 {
        match self.event().await {
            Event::Purged { locks, .. } => locks,
            other => panic!("unexpected {other:?}"),
        }
    }

    /// Asserts that the next event reports the lock as queued.
    pub(crate) async fn queued(&mut self, lock: u64) {
        let event = self.event().await;
        assert!(
            matches!(&event, Event::Queued { lock: id, .. } if id.0 == lock),
            "{event:?}"
        );
    }

    /// Asserts that the next reply grants the lock in this mode.
    pub(crate) async fn granted(&mut self, lock: u64, mode: Mode) {
        let granted = Received::Done(lock, Status::Granted, Some(mode));
        assert_eq!(self.received().await, granted);
    }

    /// Requests a lock that is free.
    pub(crate) async fn hold(&mut self, lock: u64, name: &str, mode: Mode) {
        self.request(lock, name, mode).await;
        self.granted(lock, mode).await;
    }

    /// Asserts that the next reply completes an operation with this status, and that the lock is gone.
    pub(crate) async fn ended_with(&mut self, lock: u64, status: Status) {
        assert_eq!(self.received().await, Received::Done(lock, status, None));
    }

    /// Unlocks, and asserts that the next reply confirms it.
    pub(crate) async fn release(&mut self, lock: u64) {
        self.unlock(lock).await;
        self.ended_with(lock, Status::Unlocked).await;
    }

    /// Waits until the server asks for the session's glocks (the locks that a client caches).
    pub(crate) async fn glocks_query(&mut self) -> GlocksQuery {
        while self.glocks_queries.is_empty() {
            self.read_frame().await;
        }
        self.glocks_queries.pop_front().unwrap()
    }

    /// Waits until the server asks which tasks hold the session's locks, and answers with an empty report.
    pub(crate) async fn answer_query(&mut self) {
        while self.queries.is_empty() {
            self.read_frame().await;
        }
        let query = self.queries.pop_front().unwrap();
        let holders = Some(HoldersReport {
            query,
            ..HoldersReport::default()
        });
        let answer = render::to_server_frame(ToServerFrame {
            holders,
            ..ToServerFrame::default()
        });
        self.link.send(answer).await;
    }
}

/// Starts a server with the sessions `a` and `b`.
pub(crate) async fn two_sessions() -> (Server, Raw, Raw) {
    let server = serve().await;
    let a = Raw::join(&server, "a").await;
    let b = Raw::join(&server, "b").await;
    (server, a, b)
}

/// Makes each session hold one resource and wait for the other's.
pub(crate) async fn deadlock(a: &mut Raw, b: &mut Raw) {
    a.hold(1, "left", Mode::Ex).await;
    b.hold(1, "right", Mode::Ex).await;
    a.request(2, "right", Mode::Ex).await;
    a.queued(2).await;
    assert_eq!(b.received().await, Received::Blocking(1, Mode::Ex));
    b.request(2, "left", Mode::Ex).await;
    b.queued(2).await;
}

pub(crate) fn resource(name: &str) -> ResourceName {
    ResourceName::new(name.as_bytes()).unwrap()
}

/// Builds the hello with which server 2 of `cluster` opens its stream to another server.
pub(crate) fn peer_hello(cluster: u128) -> wire::PeerHello {
    wire::PeerHello {
        cluster: render::identity(cluster),
        server: 2,
        identity: render::identity(5),
        version_min: 1,
        version_max: 1,
        endpoint: "127.0.0.1:2".into(),
    }
}

/// Builds the message with which server 2 asks another server for its cluster.
pub(crate) fn introduction() -> wire::Introduction {
    wire::Introduction {
        server: 2,
        identity: render::identity(5),
        ..wire::Introduction::default()
    }
}

/// Builds the hello for a session's first stream.
pub(crate) fn hello(session: SessionId, nonce: u128) -> Hello {
    Hello {
        versions: VERSIONS,
        session,
        nonce,
        generation: 1,
        incarnation: None,
        after: 0,
    }
}

pub(crate) fn first_frame(hello: Hello) -> wire::ToServerFrame {
    frame(vec![ToServer::Hello(Box::new(hello))])
}

/// Encodes the messages as one frame.
pub(crate) fn frame(messages: Vec<ToServer>) -> wire::ToServerFrame {
    render::to_server_frame(ToServerFrame {
        messages,
        ..ToServerFrame::default()
    })
}
