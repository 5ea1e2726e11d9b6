//! Tests of client sessions on a lock server: their operations, and the effects on other sessions. A session holds
//! locks under a lease and outlives its gRPC streams; each new stream has a higher generation. `Raw` is a test client.

use std::time::{Duration, Instant};

use dlm_core::cluster::Timing;
use dlm_core::link::{Event, FromServer, StreamRefusal, ToServer};
use dlm_core::{LockId, Mode, OpId, Refusal, Status};
use dlm_server::embedded::{Server, Settings};
use dlm_server::machine::EVENTS_KEPT_MAX;
use glockwork_proto::OPERATIONS_PER_FRAME_MAX;
use glockwork_proto::wire;
use glockwork_proto::wire::inspect_client::InspectClient;
use glockwork_testing::servers::needs_real_time;
use tokio::time::{sleep, timeout};
use tonic::Code;

use crate::raw::{
    ANY_PORT, Ended, Link, PATIENCE, Raw, Received, channel, first_frame, frame, serve,
    two_sessions,
};

/// Polls until the named session's status satisfies `condition`.
async fn until(server: &Server, name: &str, condition: impl Fn(&wire::SessionStatus) -> bool) {
    let mut client = InspectClient::new(channel(server).await);
    let asked = async {
        loop {
            let reply = client.status(wire::StatusRequest { local: true }).await;
            let sessions = reply.unwrap().into_inner().sessions;
            if sessions
                .iter()
                .any(|one| one.name == name && condition(one))
            {
                return;
            }
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(PATIENCE, asked).await.expect("the expected status");
}

#[tokio::test]
async fn a_released_lock_goes_to_its_waiter() {
    let (server, mut a, mut b) = two_sessions().await;
    assert_ne!(a.session, b.session);
    assert_eq!(a.lockspace, b.lockspace);

    a.hold(1, "r", Mode::Ex).await;
    b.request(7, "r", Mode::Pr).await;
    b.queued(7).await;
    assert_eq!(a.received().await, Received::Blocking(1, Mode::Pr));
    a.release(1).await;
    b.granted(7, Mode::Pr).await;
    assert!(b.tokens[0] > a.tokens[0], "a later incompatible grant");
    server.stop().await;
}

#[tokio::test]
async fn a_waiting_request_can_be_cancelled() {
    let (_server, mut a, mut b) = two_sessions().await;
    a.hold(1, "r", Mode::Ex).await;
    b.request(1, "r", Mode::Ex).await;
    b.cancel(1).await;
    b.ended_with(1, Status::Cancelled).await;
    b.ended_with(1, Status::CancelDone).await;
}

#[tokio::test]
async fn a_frame_of_many_operations_is_done_in_order() {
    let server = serve().await;
    let mut a = Raw::join(&server, "a").await;
    let mut messages = Vec::new();
    let mut expected = Vec::new();
    for round in 0..200 {
        let request = a.request_for(round, "r", Mode::Ex);
        messages.push(a.numbered(request));
        messages.push(a.numbered(Raw::unlock_of(round)));
        expected.push(Received::Done(round, Status::Granted, Some(Mode::Ex)));
        expected.push(Received::Done(round, Status::Unlocked, None));
    }
    a.send_all(messages).await;
    for each in expected {
        assert_eq!(a.received().await, each);
    }
}

#[tokio::test]
async fn an_answer_is_sent_again_until_it_is_acknowledged() {
    let server = serve().await;
    let mut a = Raw::join(&server, "a").await;
    a.acknowledges = false;
    a.request(1, "r", Mode::Ex).await;
    // The lock is granted, and the reply stays unread in the stream.
    until(&server, "a", |one| one.locks == 1).await;
    for _ in 0..2 {
        a.seen = 0;
        let welcome = a.reconnect().await;
        assert_eq!(welcome.last_number, 1, "the request was accepted");
        a.granted(1, Mode::Ex).await;
    }
    // The next stream's hello acknowledges the grant, but not the unlock's reply.
    a.release(1).await;
    a.seen = 1;
    a.reconnect().await;
    a.ended_with(1, Status::Unlocked).await;
    // An explicit acknowledgement works too.
    let sequence = a.seen;
    a.link
        .send(frame(vec![ToServer::Acknowledge { sequence }]))
        .await;
    a.request(2, "s", Mode::Ex).await;
    a.granted(2, Mode::Ex).await;
    a.seen = 0;
    let hello = a.next_hello();
    let mut link = Link::open(&channel(&server).await, first_frame(hello)).await;
    let mut again = Vec::new();
    while again.is_empty() {
        let frame = link.next().await.unwrap().expect("the stream goes on");
        again.extend(frame.messages.into_iter().filter_map(|it| match it {
            FromServer::Event { sequence, .. } => Some(sequence),
            _ => None,
        }));
    }
    assert_eq!(again, [sequence + 1], "only unacknowledged events");
}

#[tokio::test]
async fn a_duplicate_operation_is_applied_once() {
    let server = serve().await;
    let mut a = Raw::join(&server, "a").await;
    let request = a.request_for(1, "r", Mode::Ex);
    let request = a.numbered(request);
    let unlock = a.numbered(Raw::unlock_of(1));
    // Send duplicates on the same stream and on the next.
    a.send_all(vec![request.clone(), unlock.clone(), request.clone()])
        .await;
    a.reconnect().await;
    let mut rest = vec![request, unlock];
    let again = a.request_for(2, "r", Mode::Ex);
    rest.push(a.numbered(again));
    a.send_all(rest).await;
    let granted = |lock| Received::Done(lock, Status::Granted, Some(Mode::Ex));
    assert_eq!(a.received().await, granted(1));
    a.ended_with(1, Status::Unlocked).await;
    assert_eq!(a.received().await, granted(2), "no duplicate reply");
}

#[tokio::test]
async fn a_newer_stream_ends_the_older() {
    let server = serve().await;
    let mut a = Raw::join(&server, "a").await;
    a.hold(1, "r", Mode::Ex).await;
    let hello = a.next_hello();
    let mut newer = Link::open(&channel(&server).await, first_frame(hello.clone())).await;
    let welcome = newer.next().await.unwrap().expect("a first frame");
    assert!(matches!(welcome.messages[..], [FromServer::Welcome(_)]));
    let older = a.link.ended().await;
    assert_eq!(older.refusal(), StreamRefusal::OlderGeneration);
    // A second stream of the same generation is also refused.
    let mut late = Link::open(&channel(&server).await, first_frame(hello.clone())).await;
    let refused = late.ended().await;
    assert_eq!(refused.refusal(), StreamRefusal::OlderGeneration);
    // The session still holds its lock.
    a.generation = hello.generation;
    a.reconnect().await;
    a.release(1).await;
}

#[tokio::test]
async fn losing_a_stream_does_not_end_the_session() {
    let (server, mut a, mut b) = two_sessions().await;
    a.hold(1, "r", Mode::Ex).await;
    // Drop the session's stream by replacing it with one that has no session.
    a.link = Link::open(&channel(&server).await, wire::ToServerFrame::default()).await;
    until(&server, "a", |one| one.streams == 0).await;
    assert!(!b.could_get("r", Mode::Cr).await, "the lock is held");
    b.request(1, "r", Mode::Ex).await;
    b.queued(1).await;
    a.reconnect().await;
    // Callbacks from the time without a stream are delivered too.
    assert_eq!(a.received().await, Received::Blocking(1, Mode::Ex));
    a.unlock(1).await;
    b.granted(1, Mode::Ex).await;
}

#[tokio::test]
async fn ending_a_session_releases_its_locks_at_once() {
    let server = serve().await;
    let mut waiter = Raw::join(&server, "waiter").await;
    let mut holder = Raw::join(&server, "holder").await;
    holder.hold(1, "r", Mode::Ex).await;
    waiter.request(1, "r", Mode::Ex).await;
    assert_eq!(holder.received().await, Received::Blocking(1, Mode::Ex));
    holder.goodbye().await;
    waiter.granted(1, Mode::Ex).await;
    let last = holder.link.ended().await;
    assert_eq!(last.refusal(), StreamRefusal::SessionUnknown);
    let mut again = Link::open(&channel(&server).await, first_frame(holder.next_hello())).await;
    let refused = again.ended().await;
    assert_eq!(refused.refusal(), StreamRefusal::SessionUnknown);
}

/// The shortest valid timing. A session's lease must outlast an election, so elections are shortened too.
const SHORT: Timing = Timing {
    heartbeat_us: 30_000,
    election_us_min: 90_000,
    election_us_max: 190_000,
    call_us_max: 100_000,
    session_lease_us: 2_000_000,
    keepalive_us: 400_000,
    session_margin_us: 200_000,
    ..Timing::DEFAULT
};

async fn serve_short() -> Server {
    needs_real_time();
    SHORT.check().expect("a valid timing");
    let settings = Settings {
        timing: SHORT,
        ..Settings::alone(ANY_PORT)
    };
    Server::start_with(&settings).await.unwrap()
}

#[tokio::test]
async fn a_session_without_keepalives_dies_after_its_lease() {
    let server = serve_short().await;
    let mut waiter = Raw::join(&server, "waiter").await;
    let joins = Instant::now();
    let mut holder = Raw::join(&server, "holder").await;
    holder.hold(1, "r", Mode::Ex).await;
    waiter.request(1, "r", Mode::Ex).await;
    assert_eq!(holder.received().await, Received::Blocking(1, Mode::Ex));
    holder.stop_keepalives();
    waiter.granted(1, Mode::Ex).await;
    let lease = Duration::from_micros(SHORT.session_lease_us);
    assert!(joins.elapsed() >= lease, "not before its lease was over");
    // Neither an open stream nor reading from it renews the lease.
    let last = holder.link.ended().await;
    assert_eq!(last.refusal(), StreamRefusal::SessionDead);
    assert!(waiter.tokens[0] > holder.tokens[0]);
}

#[tokio::test]
async fn an_evicted_session_keeps_its_locks_until_its_lease_expires() {
    let server = serve_short().await;
    let mut waiter = Raw::join(&server, "waiter").await;
    let mut holder = Raw::join(&server, "holder").await;
    holder.hold(1, "r", Mode::Ex).await;
    let evicted = Instant::now();
    let session = holder.session.0;
    let reply = waiter.calls.evict(wire::EvictRequest { session }).await;
    assert_eq!(reply.unwrap().into_inner(), wire::PlainReply::default());
    let last = holder.link.ended().await;
    assert_eq!(last.refusal(), StreamRefusal::SessionDead);
    let mut again = Link::open(&channel(&server).await, first_frame(holder.next_hello())).await;
    assert_eq!(again.ended().await.refusal(), StreamRefusal::SessionDead);
    // The evicted session may still believe that it holds the lock.
    waiter.request(1, "r", Mode::Ex).await;
    waiter.granted(1, Mode::Ex).await;
    let lease = Duration::from_micros(SHORT.session_lease_us);
    assert!(evicted.elapsed() >= lease);
}

/// If a client's unacknowledged replies reach the limit, the server accepts no more of its operations and loses none.
#[tokio::test]
async fn a_session_that_never_acknowledges_is_refused_and_loses_nothing() {
    let server = serve().await;
    let mut a = Raw::join(&server, "a").await;
    let all = EVENTS_KEPT_MAX as u64 + 5000;
    let messages: Vec<ToServer> = (1..=all).map(|_| a.numbered(Raw::unlock_of(1))).collect();
    let sender = a.link.sender();
    let chunks: Vec<_> = messages
        .chunks(OPERATIONS_PER_FRAME_MAX)
        .map(|chunk| frame(chunk.to_vec()))
        .collect();
    let sending = tokio::spawn(async move {
        for chunk in chunks {
            // The stream may have ended.
            let _ = sender.send(chunk).await;
        }
    });
    let mut answered = 0;
    while let Some(frame) = a.link.next().await.unwrap() {
        for message in frame.messages {
            answered += answers(&message, answered + 1);
            if let FromServer::Refused { why } = message {
                a.seen = answered;
                assert_eq!(why, StreamRefusal::Full);
            }
        }
    }
    sending.await.unwrap();
    // There may be fewer replies: if the server's own lease expired meanwhile, it answers some operations later.
    assert!(answered <= EVENTS_KEPT_MAX as u64, "over the limit");

    let welcome = a.reconnect().await;
    assert_eq!(
        welcome.last_number, EVENTS_KEPT_MAX as u64,
        "the server accepts operations up to the limit"
    );
    let rest = messages[EVENTS_KEPT_MAX..].chunks(OPERATIONS_PER_FRAME_MAX);
    for chunk in rest {
        a.link.send(frame(chunk.to_vec())).await;
    }
    let refused = Received::Done(1, Status::Refused(Refusal::NoSuchLock), None);
    while a.seen < all {
        assert_eq!(a.received().await, refused);
    }
}

/// Returns 1 if the message is a reply, and otherwise 0. Asserts that a reply is for operation `number`.
fn answers(message: &FromServer, number: u64) -> u64 {
    match message {
        FromServer::Event {
            sequence,
            event: Event::Done(done),
            ..
        } => {
            assert_eq!((*sequence, done.op), (number, OpId(number)));
            assert_eq!(done.lock, LockId(1));
            1
        }
        _ => 0,
    }
}

#[tokio::test]
async fn a_stopping_server_ends_streams_with_unavailable() {
    let server = serve().await;
    let mut a = Raw::join(&server, "a").await;
    let addr = server.addr();
    server.stop().await;
    a.link
        .ended()
        .await
        .fails_with(Code::Unavailable, "stopping");
    // The port is free again.
    Server::start(addr).await.unwrap();
}

#[tokio::test]
async fn a_server_that_is_dropped_stops() {
    let server = serve().await;
    let mut a = Raw::join(&server, "a").await;
    drop(server);
    let Ended::Status(status) = a.link.ended().await else {
        panic!("expected an error status");
    };
    assert_eq!(status.code(), Code::Unavailable);
}
