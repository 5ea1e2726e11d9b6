//! Tests of watches (gRPC streams of live lock events and deadlocks) and of the lock history, with one lock server and
//! with three. A slot is a hash partition of the resources, which one server masters.

use std::fmt;
use std::time::Duration;

use dlm_core::link::BulkOperation;
use dlm_core::{Mode, Owner, RequestFlags, ServerId};
use dlm_server::embedded::Server;
use glockwork_proto::wire::inspect_client::InspectClient;
use glockwork_proto::{convert, wire};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Streaming};
use wire::EventKind as Kind;

use crate::cluster;
use crate::raw::{Raw, Received, channel, connect, deadlock, serve};

/// Far longer than it takes to detect a lost server and to move its slots to the others.
const RECOVERY_MAX: Duration = Duration::from_secs(30);

/// A client of a watch, with everything that it has received.
struct Watcher {
    replies: Streaming<wire::WatchReply>,
    events: Vec<wire::Event>,
    missed: u64,
    /// The numbers of deadlocks that were reported to have begun (`appeared`) and ended (`gone`).
    appeared: usize,
    gone: usize,
    /// Which servers the watch reaches.
    coverage: wire::Coverage,
}

impl Watcher {
    /// Starts a watch and waits for the first reply, so that all later events are reported.
    async fn new(channel: Channel, request: wire::WatchRequest) -> Self {
        let mut client = InspectClient::new(channel);
        let replies = client.watch(request).await.expect("the watch starts");
        let mut watcher = Self {
            replies: replies.into_inner(),
            events: Vec::new(),
            missed: 0,
            appeared: 0,
            gone: 0,
            coverage: wire::Coverage::default(),
        };
        watcher.receive().await;
        watcher
    }

    async fn receive(&mut self) {
        let reply = self.replies.message().await.expect("an open stream");
        let reply = reply.expect("an open stream");
        self.missed += reply.missed.iter().map(|missed| missed.events).sum::<u64>();
        self.appeared += reply.appeared.len();
        self.gone += reply.gone.len();
        self.events.extend(reply.events);
        if let Some(coverage) = reply.coverage {
            self.coverage = coverage;
        }
    }

    async fn until(&mut self, condition: impl Fn(&Self) -> bool) {
        let receiving = async {
            while !condition(self) {
                self.receive().await;
            }
        };
        let is_met = timeout(RECOVERY_MAX, receiving).await.is_ok();
        assert!(is_met, "{self}");
    }

    /// Returns the session name, kind and mode of each lock event.
    fn lock_events(&self) -> Vec<(&str, Kind, Mode)> {
        let events = self.events.iter().filter(|event| event.session != 0);
        events
            .map(|event| {
                let mode = match event.mode() {
                    wire::Mode::Unspecified => event.had(),
                    mode => mode,
                };
                let mode = convert::mode(mode.into()).expect("a mode");
                (event.session_name.as_str(), event.kind(), mode)
            })
            .collect()
    }
}

impl fmt::Display for Watcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for event in &self.events {
            let (kind, name) = (event.kind(), String::from_utf8_lossy(&event.name));
            let (server, session) = (event.server, &event.session_name);
            writeln!(
                f,
                "server {server}: {kind:?} {name} {session} slot {}",
                event.slot
            )?;
        }
        write!(f, "missed {}, {:?}", self.missed, self.coverage)
    }
}

async fn watch(server: &Server) -> Watcher {
    let request = wire::WatchRequest::default();
    Watcher::new(channel(server).await, request).await
}

#[tokio::test]
async fn every_lock_event_is_streamed_and_kept_in_the_history() {
    let server = serve().await;
    let mut watcher = watch(&server).await;
    let mut a = Raw::join(&server, "a").await;
    let mut b = Raw::join(&server, "b").await;
    a.hold(1, "r", Mode::Ex).await;
    b.request(1, "r", Mode::Pr).await;
    b.queued(1).await;
    assert_eq!(a.received().await, Received::Blocking(1, Mode::Pr));
    a.release(1).await;
    b.granted(1, Mode::Pr).await;
    assert!(!a.could_get("r", Mode::Ex).await);
    watcher.until(|it| it.lock_events().len() == 6).await;
    assert_eq!(
        watcher.lock_events(),
        [
            ("a", Kind::Granted, Mode::Ex),
            ("b", Kind::Waits, Mode::Pr),
            ("a", Kind::Callback, Mode::Pr),
            ("a", Kind::Released, Mode::Ex),
            ("b", Kind::Granted, Mode::Pr),
            ("a", Kind::Denied, Mode::Ex),
        ]
    );
    let events = &watcher.events;
    let of = |kind, name: &str| {
        let is_one = |event: &&wire::Event| event.kind() == kind && event.session_name == name;
        events.iter().find(is_one).expect("a matching event")
    };
    assert_eq!(of(Kind::Granted, "a").token, a.tokens[0].0);
    assert!(of(Kind::Granted, "a").waited_us.is_none());
    assert!(of(Kind::Granted, "b").waited_us.is_some());
    assert!(of(Kind::Released, "a").held_us.is_some());
    assert_eq!(of(Kind::Callback, "a").by_name, "b");
    assert_eq!(watcher.missed, 0);

    let request = wire::HistoryRequest {
        lockspace: "test".into(),
        name: "r".into(),
        local: false,
    };
    let mut client = InspectClient::new(channel(&server).await);
    let remembered = client.history(request).await.unwrap().into_inner();
    let kinds = |events: &[wire::Event]| -> Vec<Kind> {
        let of_locks = events.iter().filter(|event| event.session != 0);
        of_locks.map(wire::Event::kind).collect()
    };
    assert_eq!(kinds(&remembered.events), kinds(events));
    assert_eq!((remembered.server, remembered.dropped), (1, 0));
    server.stop().await;
}

#[tokio::test]
async fn a_mass_release_reports_256_events_and_counts_the_rest_as_missed() {
    const LOCKS: u64 = 300;
    let server = serve().await;
    let mut a = Raw::join(&server, "a").await;
    for lock in 1..=LOCKS + 1 {
        let owner = if lock > LOCKS { 2 } else { 1 };
        let request = a.request_with(lock, "r", Mode::Cr, (RequestFlags::empty(), owner));
        a.send(request).await;
        a.granted(lock, Mode::Cr).await;
    }
    let mut watcher = watch(&server).await;
    // The other owner's locks are unaffected, so no event about them is reported or missed.
    let one = BulkOperation::OwnerEnded { owner: Owner(2) };
    a.send_everywhere(one).await;
    assert_eq!(a.purged().await, 1);
    watcher.until(|it| !it.events.is_empty()).await;
    assert!(watcher.events[0].ended && watcher.events[0].lock == LOCKS + 1);
    let many = BulkOperation::OwnerEnded { owner: Owner(1) };
    a.send_everywhere(many).await;
    assert_eq!(a.purged().await as u64, LOCKS);
    watcher
        .until(|it| it.events.len() as u64 - 1 + it.missed == LOCKS)
        .await;
    assert_eq!(watcher.missed, LOCKS - 256);
    server.stop().await;
}

#[tokio::test]
async fn a_watcher_gets_only_matching_events() {
    let server = serve().await;
    let mut a = Raw::join(&server, "a").await;
    let request = wire::WatchRequest {
        lockspace: "test".into(),
        resource: "wanted*".into(),
        kinds: vec![Kind::Released.into()],
        ..wire::WatchRequest::default()
    };
    let mut watcher = Watcher::new(channel(&server).await, request).await;
    for (lock, name) in [(1, "other"), (2, "wanted1"), (3, "unwanted")] {
        a.hold(lock, name, Mode::Ex).await;
        a.release(lock).await;
    }
    watcher.until(|it| !it.events.is_empty()).await;
    let names: Vec<&[u8]> = watcher.events.iter().map(|event| &event.name[..]).collect();
    assert_eq!(names, [b"wanted1"]);
    let request = wire::WatchRequest {
        kinds: vec![99],
        ..wire::WatchRequest::default()
    };
    let mut client = InspectClient::new(channel(&server).await);
    let refused = client.watch(request).await.expect_err("an unknown kind");
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
    server.stop().await;
}

#[tokio::test]
async fn watchers_see_a_deadlock_begin_and_end() {
    let server = serve().await;
    let mut watcher = watch(&server).await;
    let mut a = Raw::join(&server, "a").await;
    let mut b = Raw::join(&server, "b").await;
    deadlock(&mut a, &mut b).await;
    watcher.until(|it| it.appeared == 1).await;
    // A watcher that starts later also learns of the deadlock.
    let mut late = watch(&server).await;
    late.until(|it| it.appeared == 1).await;
    b.unlock(1).await;
    watcher.until(|it| it.gone == 1).await;
    late.until(|it| it.gone == 1).await;
    assert_eq!((watcher.appeared, late.appeared), (1, 1));
    server.stop().await;
}

#[tokio::test]
async fn a_watcher_over_the_limit_is_refused() {
    let server = serve().await;
    let channel = channel(&server).await;
    let mut watchers = Vec::new();
    for _ in 0..64 {
        watchers.push(Watcher::new(channel.clone(), wire::WatchRequest::default()).await);
    }
    let mut client = InspectClient::new(channel);
    let refused = client.watch(wire::WatchRequest::default()).await;
    let refused = refused.expect_err("too many watchers");
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    server.stop().await;
}

#[tokio::test]
async fn a_stopped_server_is_reported_unreachable_until_it_returns() {
    let (_dir, mut cluster) = cluster::start(|settings| settings).await;
    let channel = connect(cluster.addr(ServerId(1))).await;
    let mut watcher = Watcher::new(channel, wire::WatchRequest::default()).await;
    let missing = |it: &Watcher| -> Vec<u64> {
        let unreachable = it.coverage.unreachable.iter();
        unreachable.map(|one| one.server).collect()
    };
    watcher.until(|it| missing(it).is_empty()).await;
    cluster.stop_server(ServerId(3)).await;
    watcher.until(|it| missing(it) == [3]).await;
    // The other servers take over its slots, and report that.
    watcher
        .until(|it| {
            let served = |kind| matches!(kind, Kind::Recovered | Kind::Moved);
            let mut events = it.events.iter();
            events.any(|event| served(event.kind()) && event.server != 3)
        })
        .await;
    cluster
        .start_server(ServerId(3))
        .await
        .expect("the server restarts");
    watcher.until(|it| missing(it).is_empty()).await;
    cluster.stop().await;
}
