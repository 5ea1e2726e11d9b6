//! Tests of a client session's life cycle: joining, the lease, broken streams and shutdown. `TestClient` drives the
//! session; `at` and `tick` set its clock in milliseconds. A *paused* session has outlasted its lease, and waits for a
//! renewal.

use super::*;
use dlm_core::Refusal;
use dlm_core::cluster::CommandRefusal;

/// The default lease as the client counts it: 5 s, minus the safety margin and the clock drift.
const HELD_MS: u64 = 5000 - 500 - 5;

fn has_closed(client: &TestClient, stream: u64) -> bool {
    let stream = StreamId(stream);
    client.out.contains(&Output::Close { stream })
}

fn lost(client: &TestClient) -> Vec<Loss> {
    let losses = client.out.iter().filter_map(|output| match output {
        Output::Lost { why } => Some(why.clone()),
        _ => None,
    });
    losses.collect()
}

#[test]
fn join_follows_redirects_and_tries_another_server_after_a_failure() {
    let mut client = TestClient::new();
    let (call, at) = client.call(|call| matches!(call, Call::Join { nonce: 7, .. }));
    assert_eq!(at, endpoint(1));
    client.answer(call, CallAnswer::NotLeader(Some(endpoint(3))));
    let (call, at) = client.call(|call| matches!(call, Call::Join { nonce: 7, .. }));
    assert_eq!(at, endpoint(3));
    client.answer(call, CallAnswer::Failed);
    assert_eq!(client.out, vec![], "the retry waits for the backoff");
    let due = client.session.wake_at().expect("a retry is scheduled");
    assert!((10_000..=20_000).contains(&due.0), "{due:?}");
    client.tick(20);
    let (call, at) = client.call(|_| true);
    assert_eq!(at, endpoint(1), "this server has not failed");
    client.answer(call, CallAnswer::NotLeader(Some(endpoint(3))));
    let (call, at) = client.call(|_| true);
    let relay = client.session.relay_of_call(call);
    assert_eq!((at, relay), (endpoint(3), Some(&endpoint(1))));
    client.answer(call, CallAnswer::Failed);
    client.tick(60);
    let (late, at) = client.call(|_| true);
    assert_eq!(at, endpoint(2));
    client.tick(60 + 500).tick(2000);
    let (call, _) = client.call(|call| matches!(call, Call::Join { .. }));
    client.answer(late, CallAnswer::Refused(CommandRefusal::NotYours));
    assert_eq!(lost(&client), vec![], "the attempt was abandoned");
    client.answer(call, CallAnswer::Refused(CommandRefusal::NotYours));
    assert_eq!(lost(&client), vec![Loss::Join(CommandRefusal::NotYours)]);
}

#[test]
fn the_lease_counts_from_when_the_keepalive_was_sent() {
    let mut client = TestClient::ready();
    client.operate(1, request(1, "a", Mode::Ex, NONE));
    client.tick(1000);
    let call = client.keepalive();
    client.at(1400).answer(call, alive(10));
    assert_eq!(
        client.session.lease_ends(),
        Some(Tick((1000 + HELD_MS) * 1000))
    );
    client.tick(1000 + HELD_MS);
    assert_eq!(lost(&client), vec![Loss::Lease]);
    assert_eq!(client.answers(), vec![(1, Outcome::Failed(Failure::Over))]);
    assert_eq!(client.sent(), vec![]);
    assert!(matches!(client.out.last(), Some(Output::Lost { .. })));
    client.tick(99_000);
    assert_eq!(client.out, vec![], "the loss is reported once");
    client.operate(2, unlock(1));
    assert_eq!(client.answers(), vec![(2, Outcome::Failed(Failure::Over))]);
    assert_eq!(client.session.wake_at(), None);
}

#[test]
fn a_grant_that_arrives_after_the_lease_expired_is_not_delivered() {
    let mut client = TestClient::ready();
    client.operate(1, request(1, "a", Mode::Ex, NONE));
    client
        .at(60_000)
        .event(1, ("a", 1), granted(1, 1, Mode::Ex, 9));
    assert_eq!(client.answers(), vec![(1, Outcome::Failed(Failure::Over))]);
    assert_eq!(lost(&client), vec![Loss::Lease]);
}

/// A server that cannot parse an operation does not know its slot (shard), and so refuses it without one.
#[test]
fn a_refusal_without_a_slot_completes_the_pending_operation() {
    let mut client = TestClient::ready();
    client.hold(1, Mode::Ex, NONE);
    client.operate(2, convert(1, Mode::Nl, NONE));
    let why = Refusal::ValueLength;
    client.receive_event(1, 2, None, done(2, 1, Status::Refused(why), None, 0));
    assert_eq!(client.statuses(), vec![(2, Status::Refused(why))]);
    client.operate(3, unlock(1));
    assert_eq!(client.operations(), vec![(3, 3)], "the lock is still held");
}

#[test]
fn keepalive_refused_as_dead_ends_the_session() {
    let mut client = TestClient::ready();
    client.tick(1000);
    let call = client.keepalive();
    client.answer(call, CallAnswer::Refused(CommandRefusal::SessionDead));
    assert_eq!(lost(&client), vec![Loss::Dead]);
}

/// Returns a session that holds a lock and awaits another, and its last keepalive after ten minutes without an answer.
fn paused(us_max: u64) -> (TestClient, CallId) {
    let mut client = TestClient::ready();
    client.session.allow_pause(us_max);
    client.hold(1, Mode::Ex, NONE);
    client.operate(2, request(2, "a", Mode::Ex, NONE));
    client.tick(600_000);
    let call = client.keepalive();
    assert_eq!((lost(&client), client.answers()), (vec![], vec![]));
    assert_eq!(client.session.lease_ends(), Some(Tick(HELD_MS * 1000)));
    (client, call)
}

#[test]
fn a_paused_session_goes_on_with_its_locks_once_a_leader_renews_it() {
    let (mut client, call) = paused(u64::MAX);
    client.at(600_100).answer(call, alive(10));
    let ends = Tick((600_000 + HELD_MS) * 1000);
    assert_eq!(client.session.lease_ends(), Some(ends));
    assert_eq!(client.session.counts(), (2, 1));
}

#[test]
fn a_pause_ends_the_session_if_it_was_declared_dead() {
    let (mut client, call) = paused(u64::MAX);
    client.answer(call, CallAnswer::Refused(CommandRefusal::NoSuchSession));
    assert_eq!(lost(&client), vec![Loss::Dead]);
    assert_eq!(client.answers(), vec![(2, Outcome::Failed(Failure::Over))]);
}

#[test]
fn a_renewal_after_the_longest_pause_comes_too_late() {
    let (mut client, call) = paused(600_000_000);
    client.at(600_000 + HELD_MS).answer(call, alive(10));
    assert_eq!(lost(&client), vec![Loss::Lease]);
}

#[test]
fn operation_waits_until_the_new_master_has_the_slot_map() {
    let mut client = TestClient::ready();
    // The map is newer than what the server has.
    client.receive_move(PlaceOrigin::Planned);
    client.operate(1, request(1, "a", Mode::Ex, NONE));
    assert_eq!(client.sent(), vec![]);
    let hello = StreamId(2);
    let welcome = |index| {
        FromServer::Welcome(Welcome {
            version: 1,
            incarnation: Incarnation(102),
            last_number: 0,
            map: map(index, 1, PlaceOrigin::Lost, 1),
        })
    };
    client.receive(hello, welcome(19));
    assert_eq!(client.sent(), vec![]);
    client.receive(hello, FromServer::Map(map(20, 2, PlaceOrigin::Planned, 2)));
    assert_eq!(client.operations(), vec![(1, 1)]);
}

#[test]
fn a_new_stream_resends_the_operations_that_the_server_missed() {
    let mut client = TestClient::ready();
    for lock in 1..=3 {
        client.operate(lock, request(lock, "a", Mode::Pr, NONE));
    }
    client.event(1, ("a", 1), granted(1, 1, Mode::Pr, 9));
    assert_eq!(client.statuses(), vec![(1, Status::Granted)]);
    let stream = StreamId(1);
    client.input(Input::Closed { stream });
    client.event(1, ("a", 1), granted(2, 2, Mode::Pr, 9));
    assert_eq!(client.out, vec![], "the stream is closed");
    client.tick(20);
    let hellos = client.out.iter().filter_map(|output| match output {
        Output::Open { hello, .. } => Some((hello.after, hello.incarnation, hello.generation)),
        _ => None,
    });
    let hellos: Vec<_> = hellos.collect();
    assert_eq!(hellos, vec![(1, Some(Incarnation(101)), 2)]);
    client.welcome(1, 2, map(10, 1, PlaceOrigin::Lost, 1));
    assert_eq!(client.operations(), vec![(3, 3)]);
    let again = granted(1, 1, Mode::Pr, 9);
    client.numbered(2, 1, ("a", 1), again);
    assert_eq!(client.answers(), vec![], "a duplicate");
    client.numbered(2, 3, ("a", 1), granted(3, 3, Mode::Pr, 9));
    assert!(has_closed(&client, 2), "a gap");
}

#[test]
fn welcome_with_an_unsent_message_number_ends_the_session() {
    let mut client = TestClient::ready();
    let stream = StreamId(1);
    client.input(Input::Closed { stream });
    client.tick(20);
    client.welcome(1, 4, map(10, 1, PlaceOrigin::Lost, 1));
    assert_eq!(lost(&client), vec![Loss::Numbers]);
}

#[test]
fn invalid_operations_are_refused_locally() {
    let mut client = TestClient::ready();
    client.operate(1, request(1, "a", Mode::Ex, NONE));
    let refused = |client: &TestClient| client.statuses()[0].1;
    client.operate(2, request(1, "b", Mode::Ex, NONE));
    assert_eq!(refused(&client), Status::Refused(Refusal::LockIdInUse));
    client.operate(3, convert(1, Mode::Nl, NONE));
    assert_eq!(refused(&client), Status::Refused(Refusal::Busy));
    client.operate(4, unlock(2));
    assert_eq!(refused(&client), Status::Refused(Refusal::NoSuchLock));
    client.operate(5, unlock(1));
    assert_eq!(client.operations(), vec![(2, 2)]);
    client.operate(6, OperationKind::Cancel { lock: LockId(1) });
    assert_eq!(refused(&client), Status::Refused(Refusal::Busy));
}

#[test]
fn answer_of_the_wrong_kind_causes_a_retry() {
    let mut client = TestClient::ready();
    client.input(open_space(1));
    let (call, _) = client.call(|call| matches!(call, Call::OpenLockspace { .. }));
    client.answer(call, CallAnswer::Done);
    assert_eq!(client.answers(), vec![]);
    client.tick(20);
    let (call, _) = client.call(|call| matches!(call, Call::OpenLockspace { .. }));
    client.answer(call, opened());
    assert!(matches!(
        client.answers()[..],
        [(1, Outcome::Opened { .. })]
    ));
}

#[test]
fn events_are_acknowledged_together() {
    let mut client = TestClient::ready();
    client.hold(1, Mode::Ex, NONE);
    let sequence = 1;
    let message = ToServer::Acknowledge { sequence };
    let stream = StreamId(1);
    let acknowledged = Output::Send { stream, message };
    assert!(!client.out.contains(&acknowledged));
    assert_eq!(client.session.wake_at(), Some(Tick(50_000)));
    client.tick(50);
    assert!(client.out.contains(&acknowledged));
}

#[test]
fn goodbye_ends_the_session() {
    let mut client = TestClient::ready();
    client.input(Input::Goodbye);
    let (call, _) = client.call(|call| matches!(call, Call::Goodbye { .. }));
    assert!(has_closed(&client, 1));
    client.answer(call, CallAnswer::Done);
    assert_eq!(client.out, vec![Output::Ended]);
}

#[test]
fn a_request_whose_call_finds_the_session_dead_is_answered_with_a_failure() {
    let mut client = TestClient::ready();
    client.input(open_space(7));
    let (call, _) = client.call(|call| matches!(call, Call::OpenLockspace { .. }));
    client.answer(call, CallAnswer::Refused(CommandRefusal::SessionDead));
    assert_eq!(client.answers(), [(7, Outcome::Failed(Failure::Over))]);
}
