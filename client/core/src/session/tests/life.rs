//! Tests of a client session's life cycle: joining, the lease, broken streams and shutdown. `Stage` drives the session;
//! its `at` sets the clock in milliseconds. A *paused* session has outlasted its lease, and waits for a renewal.

use super::*;
use dlm_core::Refusal;
use dlm_core::cluster::CommandRefusal;

/// The default lease as the client counts it: 5 s, minus the safety margin and the clock drift.
const HELD_MS: u64 = 5000 - 500 - 5;

fn has_closed(stage: &Stage, stream: u64) -> bool {
    let stream = StreamId(stream);
    stage.out.contains(&Output::Close { stream })
}

fn lost(stage: &Stage) -> Vec<Loss> {
    let losses = stage.out.iter().filter_map(|output| match output {
        Output::Lost { why } => Some(why.clone()),
        _ => None,
    });
    losses.collect()
}

#[test]
fn join_follows_redirects_and_tries_another_server_after_a_failure() {
    let mut stage = Stage::new();
    let (call, at) = stage.call(|call| matches!(call, Call::Join { nonce: 7, .. }));
    assert_eq!(at, endpoint(1));
    stage.answer(call, CallAnswer::NotLeader(Some(endpoint(3))));
    let (call, at) = stage.call(|call| matches!(call, Call::Join { nonce: 7, .. }));
    assert_eq!(at, endpoint(3));
    stage.answer(call, CallAnswer::Failed);
    assert_eq!(stage.out, vec![], "the retry waits for the backoff");
    let due = stage.session.wake_at().expect("a retry is scheduled");
    assert!((10_000..=20_000).contains(&due.0), "{due:?}");
    stage.tick(20);
    let (late, at) = stage.call(|_| true);
    assert_eq!(at, endpoint(2));
    stage.tick(20 + 500).tick(2000);
    let (call, _) = stage.call(|call| matches!(call, Call::Join { .. }));
    stage.answer(late, CallAnswer::Refused(CommandRefusal::NotYours));
    assert_eq!(lost(&stage), vec![], "the attempt was abandoned");
    stage.answer(call, CallAnswer::Refused(CommandRefusal::NotYours));
    assert_eq!(lost(&stage), vec![Loss::Join(CommandRefusal::NotYours)]);
}

#[test]
fn the_lease_counts_from_when_the_keepalive_was_sent() {
    let mut stage = Stage::ready();
    stage.operate(1, request(1, "a", Mode::Ex, NONE));
    stage.tick(1000);
    let call = stage.keepalive();
    stage.at(1400).answer(call, alive(10));
    assert_eq!(
        stage.session.lease_ends(),
        Some(Tick((1000 + HELD_MS) * 1000))
    );
    stage.tick(1000 + HELD_MS);
    assert_eq!(lost(&stage), vec![Loss::Lease]);
    assert_eq!(stage.answers(), vec![(1, Answer::Failed(Failure::Over))]);
    assert_eq!(stage.sent(), vec![]);
    assert!(matches!(stage.out.last(), Some(Output::Lost { .. })));
    stage.tick(99_000);
    assert_eq!(stage.out, vec![], "the loss is reported once");
    stage.operate(2, unlock(1));
    assert_eq!(stage.answers(), vec![(2, Answer::Failed(Failure::Over))]);
    assert_eq!(stage.session.wake_at(), None);
}

#[test]
fn a_grant_that_arrives_after_the_lease_expired_is_not_delivered() {
    let mut stage = Stage::ready();
    stage.operate(1, request(1, "a", Mode::Ex, NONE));
    stage
        .at(60_000)
        .event(1, ("a", 1), granted(1, 1, Mode::Ex, 9));
    assert_eq!(stage.answers(), vec![(1, Answer::Failed(Failure::Over))]);
    assert_eq!(lost(&stage), vec![Loss::Lease]);
}

/// A server that cannot parse an operation does not know its slot (shard), and so refuses it without one.
#[test]
fn a_refusal_without_a_slot_completes_the_pending_operation() {
    let mut stage = Stage::ready();
    stage.hold(1, Mode::Ex, NONE);
    stage.operate(2, convert(1, Mode::Nl, NONE));
    let why = Refusal::ValueLength;
    stage.receive_event(1, 2, None, done(2, 1, Status::Refused(why), None, 0));
    assert_eq!(stage.statuses(), vec![(2, Status::Refused(why))]);
    stage.operate(3, unlock(1));
    assert_eq!(stage.operations(), vec![(3, 3)], "the lock is still held");
}

#[test]
fn keepalive_refused_as_dead_ends_the_session() {
    let mut stage = Stage::ready();
    stage.tick(1000);
    let call = stage.keepalive();
    stage.answer(call, CallAnswer::Refused(CommandRefusal::SessionDead));
    assert_eq!(lost(&stage), vec![Loss::Dead]);
}

/// Returns a session that holds a lock and awaits another, and its last keepalive after ten minutes without an answer.
fn paused(us_max: u64) -> (Stage, CallId) {
    let mut stage = Stage::ready();
    stage.session.allow_pause(us_max);
    stage.hold(1, Mode::Ex, NONE);
    stage.operate(2, request(2, "a", Mode::Ex, NONE));
    stage.tick(600_000);
    let call = stage.keepalive();
    assert_eq!((lost(&stage), stage.answers()), (vec![], vec![]));
    assert_eq!(stage.session.lease_ends(), Some(Tick(HELD_MS * 1000)));
    (stage, call)
}

#[test]
fn a_paused_session_goes_on_with_its_locks_once_a_leader_renews_it() {
    let (mut stage, call) = paused(u64::MAX);
    stage.at(600_100).answer(call, alive(10));
    let ends = Tick((600_000 + HELD_MS) * 1000);
    assert_eq!(stage.session.lease_ends(), Some(ends));
    assert_eq!(stage.session.counts(), (2, 1));
}

#[test]
fn a_pause_ends_the_session_if_it_was_declared_dead() {
    let (mut stage, call) = paused(u64::MAX);
    stage.answer(call, CallAnswer::Refused(CommandRefusal::NoSuchSession));
    assert_eq!(lost(&stage), vec![Loss::Dead]);
    assert_eq!(stage.answers(), vec![(2, Answer::Failed(Failure::Over))]);
}

#[test]
fn a_renewal_after_the_longest_pause_comes_too_late() {
    let (mut stage, call) = paused(600_000_000);
    stage.at(600_000 + HELD_MS).answer(call, alive(10));
    assert_eq!(lost(&stage), vec![Loss::Lease]);
}

#[test]
fn operation_waits_until_the_new_master_has_the_slot_map() {
    let mut stage = Stage::ready();
    // The map is newer than what the server has.
    stage.receive_move(PlaceOrigin::Planned);
    stage.operate(1, request(1, "a", Mode::Ex, NONE));
    assert_eq!(stage.sent(), vec![]);
    let hello = StreamId(2);
    let welcome = |index| {
        FromServer::Welcome(Welcome {
            version: 1,
            incarnation: Incarnation(102),
            last_number: 0,
            map: map(index, 1, PlaceOrigin::Lost, 1),
        })
    };
    stage.receive(hello, welcome(19));
    assert_eq!(stage.sent(), vec![]);
    stage.receive(hello, FromServer::Map(map(20, 2, PlaceOrigin::Planned, 2)));
    assert_eq!(stage.operations(), vec![(1, 1)]);
}

#[test]
fn a_new_stream_resends_the_operations_that_the_server_missed() {
    let mut stage = Stage::ready();
    for lock in 1..=3 {
        stage.operate(lock, request(lock, "a", Mode::Pr, NONE));
    }
    stage.event(1, ("a", 1), granted(1, 1, Mode::Pr, 9));
    assert_eq!(stage.statuses(), vec![(1, Status::Granted)]);
    let stream = StreamId(1);
    stage.input(Input::Closed { stream });
    stage.event(1, ("a", 1), granted(2, 2, Mode::Pr, 9));
    assert_eq!(stage.out, vec![], "the stream is closed");
    stage.tick(20);
    let hellos = stage.out.iter().filter_map(|output| match output {
        Output::Open { hello, .. } => Some((hello.after, hello.incarnation, hello.generation)),
        _ => None,
    });
    let hellos: Vec<_> = hellos.collect();
    assert_eq!(hellos, vec![(1, Some(Incarnation(101)), 2)]);
    stage.welcome(1, 2, map(10, 1, PlaceOrigin::Lost, 1));
    assert_eq!(stage.operations(), vec![(3, 3)]);
    let again = granted(1, 1, Mode::Pr, 9);
    stage.numbered(2, 1, ("a", 1), again);
    assert_eq!(stage.answers(), vec![], "a duplicate");
    stage.numbered(2, 3, ("a", 1), granted(3, 3, Mode::Pr, 9));
    assert!(has_closed(&stage, 2), "a gap");
}

#[test]
fn welcome_with_an_unsent_message_number_ends_the_session() {
    let mut stage = Stage::ready();
    let stream = StreamId(1);
    stage.input(Input::Closed { stream });
    stage.tick(20);
    stage.welcome(1, 4, map(10, 1, PlaceOrigin::Lost, 1));
    assert_eq!(lost(&stage), vec![Loss::Numbers]);
}

#[test]
fn invalid_operations_are_refused_locally() {
    let mut stage = Stage::ready();
    stage.operate(1, request(1, "a", Mode::Ex, NONE));
    let refused = |stage: &Stage| stage.statuses()[0].1;
    stage.operate(2, request(1, "b", Mode::Ex, NONE));
    assert_eq!(refused(&stage), Status::Refused(Refusal::LockIdInUse));
    stage.operate(3, convert(1, Mode::Nl, NONE));
    assert_eq!(refused(&stage), Status::Refused(Refusal::Busy));
    stage.operate(4, unlock(2));
    assert_eq!(refused(&stage), Status::Refused(Refusal::NoSuchLock));
    stage.operate(5, unlock(1));
    assert_eq!(stage.operations(), vec![(2, 2)]);
    stage.operate(6, OperationKind::Cancel { lock: LockId(1) });
    assert_eq!(refused(&stage), Status::Refused(Refusal::Busy));
}

#[test]
fn answer_of_the_wrong_kind_causes_a_retry() {
    let mut stage = Stage::ready();
    stage.input(open_space(1));
    let (call, _) = stage.call(|call| matches!(call, Call::OpenLockspace { .. }));
    stage.answer(call, CallAnswer::Done);
    assert_eq!(stage.answers(), vec![]);
    stage.tick(20);
    let (call, _) = stage.call(|call| matches!(call, Call::OpenLockspace { .. }));
    stage.answer(call, opened());
    assert!(matches!(stage.answers()[..], [(1, Answer::Opened { .. })]));
}

#[test]
fn events_are_acknowledged_together() {
    let mut stage = Stage::ready();
    stage.hold(1, Mode::Ex, NONE);
    let sequence = 1;
    let message = ToServer::Acknowledge { sequence };
    let stream = StreamId(1);
    let acknowledged = Output::Send { stream, message };
    assert!(!stage.out.contains(&acknowledged));
    assert_eq!(stage.session.wake_at(), Some(Tick(50_000)));
    stage.tick(50);
    assert!(stage.out.contains(&acknowledged));
}

#[test]
fn goodbye_ends_the_session() {
    let mut stage = Stage::ready();
    stage.input(Input::Goodbye);
    let (call, _) = stage.call(|call| matches!(call, Call::Goodbye { .. }));
    assert!(has_closed(&stage, 1));
    stage.answer(call, CallAnswer::Done);
    assert_eq!(stage.out, vec![Output::Ended]);
}

#[test]
fn a_request_whose_call_finds_the_session_dead_is_answered_with_a_failure() {
    let mut stage = Stage::ready();
    stage.input(open_space(7));
    let (call, _) = stage.call(|call| matches!(call, Call::OpenLockspace { .. }));
    stage.answer(call, CallAnswer::Refused(CommandRefusal::SessionDead));
    assert_eq!(stage.answers(), [(7, Outcome::Failed(Failure::Over))]);
}
