//! A minimal client for tests of the lock server. It joins (creates a session) with a unary call, and lets a test open
//! any streams and send any frames, also invalid ones.

mod link;
mod receive;
mod send;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};

use dlm_core::cluster::{ClusterOptions, CommandRefusal, Versions};
use dlm_core::link::{Event, FromServer, Hello, ToServer, Welcome};
use dlm_core::{
    Epoch, Incarnation, LockspaceId, LockspaceOptions, Mode, ResourceName, SessionId, SlotId,
    Status, Token,
};
use dlm_server::embedded::Server;
use glockwork_proto::cluster::Answer;
use glockwork_proto::glocks::GlocksQuery;
use glockwork_proto::holders::QueryId;
use glockwork_proto::link::{FromServerFrame, ToServerFrame};
use glockwork_proto::wire::cluster_client::ClusterClient;
use glockwork_proto::{VersionRange, convert, render, wire};
use tonic::transport::Channel;

use link::Renewing;
pub(crate) use link::{
    Ended, Link, PATIENCE, SessionCalls, channel, connect, fails_with, plain, serve,
};

/// The protocol versions that this build supports.
pub(crate) const VERSIONS: Versions = Versions {
    min: VersionRange::OURS.min,
    max: VersionRange::OURS.max,
};

/// Returns default cluster options with the given lock table options.
pub(crate) fn of_table(locks: LockspaceOptions) -> ClusterOptions {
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
    /// Each slot's epoch. Resources are hashed into slots, and a slot's epoch grows when it gets a new master.
    pub(crate) epochs: BTreeMap<SlotId, Epoch>,
    /// The slot of each lock.
    slots: BTreeMap<u64, SlotId>,
    op: u64,
    channel: Channel,
    renewing: Option<Renewing>,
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
        let Answer::Done(joined) = convert::join_reply(reply.into_inner()).unwrap() else {
            panic!("the join failed");
        };
        let renewing = Some(Renewing::of((joined.session.0, nonce), channel));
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
            renewing,
            events: VecDeque::new(),
            queries: VecDeque::new(),
            glocks_queries: VecDeque::new(),
        };
        raw.learn(welcome.map);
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
    pub(crate) async fn link_again(&mut self) -> Welcome {
        let hello = self.next_hello();
        self.generation = hello.generation;
        let (link, welcome) = Self::open_link(&self.channel, hello).await;
        self.link = link;
        assert_eq!(welcome.incarnation, self.incarnation, "the same process");
        self.learn(welcome.map.clone());
        welcome
    }

    /// Returns a client for the session's own calls.
    pub(crate) fn own(&self) -> SessionCalls {
        SessionCalls::new(&self.channel, self.session, self.nonce)
    }

    /// Opens a lockspace, and uses it from now on.
    pub(crate) async fn open(
        &mut self,
        name: &str,
        options: Option<ClusterOptions>,
    ) -> Result<ClusterOptions, CommandRefusal> {
        let options = options.map(render::cluster_options);
        match self.own().open(name, options).await.unwrap() {
            Answer::Done(opened) => {
                self.lockspace = opened.lockspace;
                Ok(opened.options)
            }
            Answer::Refused(why) => Err(why),
            Answer::Leader(at) => panic!("another server leads: {at:?}"),
        }
    }

    /// Ends the session.
    pub(crate) async fn goodbye(&mut self) {
        assert_eq!(self.own().goodbye().await, Answer::Done(()));
    }

    /// Stops renewing the lease.
    pub(crate) fn falls_silent(&mut self) {
        self.renewing = None;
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
