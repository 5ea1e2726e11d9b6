//! Tests of a session's bulk operations (`Everywhere`), which remove many locks at every master, also while a slot (a
//! shard of the resources) moves to another master. `TestClient` drives the session, and the test plays the servers.

use super::super::link::BulkOperation;
use super::*;
use dlm_core::recovery::ClaimedState;

const OWNER_ENDS: BulkOperation = BulkOperation::OwnerEnded { owner: Owner(1) };
const LEAVE: BulkOperation = BulkOperation::LeaveLockspace { lockspace: SPACE };

impl TestClient {
    fn bulk(&mut self, ticket: u64, kind: BulkOperation) {
        let ticket = Ticket(ticket);
        self.input(Input::Request(ticket, Request::Bulk(kind)));
    }
}

fn purged(op: u64, locks: u32) -> Event {
    Event::Purged {
        op: OpId(op),
        locks,
    }
}

/// Counts the bulk messages that the last step sent.
fn bulk_messages(client: &TestClient) -> usize {
    let sent = client.sent();
    let is_match = |message: &&ToServer| matches!(message, ToServer::Everywhere { .. });
    sent.iter().filter(is_match).count()
}

#[test]
fn leaving_a_lockspace_asks_the_masters_and_then_the_cluster() {
    let mut client = TestClient::ready();
    client.hold(1, Mode::Ex, NONE);
    client.bulk(2, LEAVE);
    assert!(matches!(
        client.sent()[..],
        [ToServer::Everywhere { number: 2, .. }]
    ));
    client.event(1, ("a", 1), purged(2, 1));
    let (call, _) = client.call(|call| matches!(call, Call::LeaveLockspace { .. }));
    client.answer(call, CallAnswer::Done);
    assert_eq!(client.answers(), vec![(2, Outcome::Purged { locks: 1 })]);
    assert_eq!(client.session.counts(), (0, 0));
}

/// The cluster's answer was lost, and the call is repeated.
#[test]
fn repeated_leave_call_succeeds_if_the_lockspace_is_already_left() {
    let mut client = TestClient::ready();
    client.bulk(1, LEAVE);
    let (call, _) = client.call(|call| matches!(call, Call::LeaveLockspace { .. }));
    client.answer(call, CallAnswer::Refused(CommandRefusal::LockspaceNotOpen));
    assert_eq!(client.answers(), vec![(1, Outcome::Purged { locks: 0 })]);
    client.bulk(2, LEAVE);
    let why = CommandRefusal::LockspaceNotOpen;
    let failed = Outcome::Failed(Failure::Refused(why));
    assert_eq!(
        client.answers(),
        vec![(2, failed)],
        "the lockspace is not open"
    );
}

#[test]
fn bulk_operation_is_resent_to_the_new_master_of_a_moved_slot() {
    let mut client = TestClient::ready();
    client.hold(1, Mode::Ex, NONE);
    client.bulk(2, OWNER_ENDS);
    assert_eq!(bulk_messages(&client), 1);
    client.receive_move(PlaceOrigin::Planned);
    client.welcome(2, 0, map(20, 2, PlaceOrigin::Planned, 2));
    assert_eq!(bulk_messages(&client), 1, "sent to the new master at once");
    client.sequence = 1;
    client.event(1, ("a", 1), purged(2, 0));
    assert_eq!(
        client.answers(),
        vec![],
        "the old master may have answered after the table moved"
    );
    client.numbered(2, 1, ("a", 2), purged(2, 1));
    assert_eq!(client.answers(), vec![(2, Outcome::Purged { locks: 1 })]);
    assert_eq!(client.session.counts(), (0, 0));
}

/// *Claims* are the locks that the session reports to a new master after the old one is lost.
#[test]
fn locks_that_a_bulk_operation_may_have_removed_are_claimed_as_unlocked() {
    let mut client = TestClient::ready();
    client.hold(1, Mode::Ex, NONE);
    client.hold(2, Mode::Ex, RequestFlags::PERSISTENT);
    client.bulk(3, OWNER_ENDS);
    let claims = client.claims();
    let stands: Vec<ClaimedState> = claims.into_iter().map(|claim| claim.stands).collect();
    let (op, ends) = (OpId(3), None);
    let (mode, unanswered) = (Mode::Ex, None);
    let expected = vec![
        ClaimedState::Unlocked { op, ends },
        ClaimedState::Granted { mode, unanswered },
    ];
    assert_eq!(stands, expected);
}

#[test]
fn orphans_stay_until_they_are_purged_or_adopted() {
    let mut client = TestClient::ready();
    client.hold(1, Mode::Ex, RequestFlags::PERSISTENT);
    client.bulk(2, OWNER_ENDS);
    let (lock, owner) = (LockId(1), Owner(1));
    client.event(1, ("a", 1), Event::Orphaned { lock, owner });
    assert_eq!(
        client.out,
        vec![notified(lock, LockNotice::Orphaned(owner))]
    );
    client.event(1, ("a", 1), purged(2, 0));
    assert_eq!(client.answers(), vec![(2, Outcome::Purged { locks: 0 })]);
    assert_eq!(client.session.counts(), (1, 0));
    let slot = SlotId::of(SPACE, &name("a"));
    assert!(client.session.clone().claims_of(slot, &mut Vec::new())[0].orphan);
    client.operate(3, request(7, "a", Mode::Ex, RequestFlags::ORPHAN));
    client.event(1, ("a", 1), done(3, 1, Status::Adopted, Some(Mode::Ex), 9));
    assert_eq!(client.statuses(), vec![(3, Status::Adopted)]);
    assert_eq!(client.session.counts(), (1, 0));
    assert!(!client.session.claims_of(slot, &mut Vec::new())[0].orphan);
}

#[test]
fn bulk_operation_without_locks_sends_no_message() {
    let mut client = TestClient::ready();
    client.bulk(1, OWNER_ENDS);
    assert_eq!(bulk_messages(&client), 0);
    assert_eq!(client.answers(), vec![(1, Outcome::Purged { locks: 0 })]);
}
