//! Tests of a session's bulk operations (`Everywhere`), which remove many locks at every master, also while a slot (a
//! shard of the resources) moves to another master. `Stage` drives the session, and the test plays the servers.

use super::super::link::EverywhereKind;
use super::*;
use dlm_core::recovery::Stands;

const OWNER_ENDS: EverywhereKind = EverywhereKind::OwnerEnded { owner: Owner(1) };
const LEAVE: EverywhereKind = EverywhereKind::LeaveLockspace { lockspace: SPACE };

impl Stage {
    fn bulk(&mut self, ticket: u64, kind: EverywhereKind) {
        let ticket = Ticket(ticket);
        self.input(Input::Everywhere { ticket, kind });
    }
}

fn purged(op: u64, locks: u32) -> Event {
    Event::Purged {
        op: OpId(op),
        locks,
    }
}

/// Counts the bulk messages that the last step sent.
fn everywhere(stage: &Stage) -> usize {
    let sent = stage.sent();
    let is_it = |message: &&ToServer| matches!(message, ToServer::Everywhere { .. });
    sent.iter().filter(is_it).count()
}

#[test]
fn leaving_a_lockspace_asks_the_masters_and_then_the_cluster() {
    let mut stage = Stage::ready();
    stage.hold(1, Mode::Ex, NONE);
    stage.bulk(2, LEAVE);
    assert!(matches!(
        stage.sent()[..],
        [ToServer::Everywhere { number: 2, .. }]
    ));
    stage.event(1, ("a", 1), purged(2, 1));
    let (call, _) = stage.call(|call| matches!(call, Call::LeaveLockspace { .. }));
    stage.answer(call, CallAnswer::Done);
    assert_eq!(stage.answers(), vec![(2, Answer::Purged { locks: 1 })]);
    assert_eq!(stage.session.counts(), (0, 0));
}

/// The cluster's answer was lost, and the call is repeated.
#[test]
fn repeated_leave_call_succeeds_if_the_lockspace_is_already_left() {
    let mut stage = Stage::ready();
    stage.bulk(1, LEAVE);
    let (call, _) = stage.call(|call| matches!(call, Call::LeaveLockspace { .. }));
    stage.answer(call, CallAnswer::Refused(CommandRefusal::LockspaceNotOpen));
    assert_eq!(stage.answers(), vec![(1, Answer::Purged { locks: 0 })]);
    stage.bulk(2, LEAVE);
    let why = CommandRefusal::LockspaceNotOpen;
    let failed = Answer::Failed(Failure::Refused(why));
    assert_eq!(
        stage.answers(),
        vec![(2, failed)],
        "the lockspace is not open"
    );
}

#[test]
fn bulk_operation_is_resent_to_the_new_master_of_a_moved_slot() {
    let mut stage = Stage::ready();
    stage.hold(1, Mode::Ex, NONE);
    stage.bulk(2, OWNER_ENDS);
    assert_eq!(everywhere(&stage), 1);
    stage.receive_move(PlaceOrigin::Planned);
    stage.welcome(2, 0, map(20, 2, PlaceOrigin::Planned, 2));
    assert_eq!(everywhere(&stage), 1, "sent to the new master at once");
    stage.sequence = 1;
    stage.event(1, ("a", 1), purged(2, 0));
    assert_eq!(
        stage.answers(),
        vec![],
        "the old master may have answered after the table moved"
    );
    stage.numbered(2, 1, ("a", 2), purged(2, 1));
    assert_eq!(stage.answers(), vec![(2, Answer::Purged { locks: 1 })]);
    assert_eq!(stage.session.counts(), (0, 0));
}

/// *Claims* are the locks that the session reports to a new master after the old one is lost.
#[test]
fn locks_that_a_bulk_operation_may_have_removed_are_claimed_as_unlocked() {
    let mut stage = Stage::ready();
    stage.hold(1, Mode::Ex, NONE);
    stage.hold(2, Mode::Ex, RequestFlags::PERSISTENT);
    stage.bulk(3, OWNER_ENDS);
    let claims = stage.claims();
    let stands: Vec<Stands> = claims.into_iter().map(|claim| claim.stands).collect();
    let (op, ends) = (OpId(3), None);
    let (mode, unanswered) = (Mode::Ex, None);
    let expected = vec![
        Stands::Unlocked { op, ends },
        Stands::Granted { mode, unanswered },
    ];
    assert_eq!(stands, expected);
}

#[test]
fn orphans_stay_until_they_are_purged_or_adopted() {
    let mut stage = Stage::ready();
    stage.hold(1, Mode::Ex, RequestFlags::PERSISTENT);
    stage.bulk(2, OWNER_ENDS);
    let (lock, owner) = (LockId(1), Owner(1));
    stage.event(1, ("a", 1), Event::Orphaned { lock, owner });
    assert_eq!(stage.out, vec![Output::Orphaned { lock, owner }]);
    stage.event(1, ("a", 1), purged(2, 0));
    assert_eq!(stage.answers(), vec![(2, Answer::Purged { locks: 0 })]);
    assert_eq!(stage.session.counts(), (1, 0));
    let slot = SlotId::of(SPACE, &name("a"));
    assert!(stage.session.clone().claims_of(slot, &mut Vec::new())[0].orphan);
    stage.operate(3, request(7, "a", Mode::Ex, RequestFlags::ORPHAN));
    stage.event(1, ("a", 1), done(3, 1, Status::Adopted, Some(Mode::Ex), 9));
    assert_eq!(stage.statuses(), vec![(3, Status::Adopted)]);
    assert_eq!(stage.session.counts(), (1, 0));
    assert!(!stage.session.claims_of(slot, &mut Vec::new())[0].orphan);
}

#[test]
fn bulk_operation_without_locks_sends_no_message() {
    let mut stage = Stage::ready();
    stage.bulk(1, OWNER_ENDS);
    assert_eq!(everywhere(&stage), 0);
    assert_eq!(stage.answers(), vec![(1, Answer::Purged { locks: 0 })]);
}
