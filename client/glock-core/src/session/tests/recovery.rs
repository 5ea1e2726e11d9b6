//! Tests of a client session whose slots (shards of the lock resources) move to another master.
//!
//! In a planned move the lock table moves too. If it is lost, the session sends the new master a *claim* for each lock,
//! whose `ClaimedState` says whether the lock is granted, waiting, converting or unlocked. `TestClient` drives the session.

use super::*;
use dlm_core::ValueLength;
use dlm_core::recovery::ClaimedState;

/// Moves all slots to server 2 and opens its stream.
fn move_slots(client: &mut TestClient, origin: PlaceOrigin) {
    client.receive_move(origin);
    client.welcome(2, 0, map(20, 2, origin, 2));
    client.sequence = 0;
}

fn claims(client: &TestClient, resource: &str) -> Vec<Claim> {
    let wanted_slot = SlotId::of(SPACE, &name(resource));
    let mut found = Vec::new();
    for message in client.sent() {
        if let ToServer::Claims {
            slot,
            claims,
            epoch,
            ..
        } = message
            && slot == wanted_slot
        {
            assert_eq!(epoch, Epoch(2));
            found.extend(claims);
        }
    }
    found
}

/// Acknowledges all claims and returns the messages sent. The session claims some slots only after earlier claims are
/// acknowledged.
fn acknowledge_claims(client: &mut TestClient) -> Vec<ToServer> {
    let mut all = client.sent();
    let mut at = 0;
    while at < all.len() {
        if let ToServer::Claims {
            slot,
            epoch,
            done: true,
            ..
        } = all[at]
        {
            client.sequence += 1;
            let event = Event::ClaimsTaken { slot, epoch };
            client.receive_event(2, client.sequence, Some((slot, epoch)), event);
            all.extend(client.sent());
        }
        at += 1;
    }
    all
}

/// Holds a lock in `mode`, starts an operation on it, and loses the master. Returns the claims, the resent operations
/// and the `Weakened` outputs.
fn claimed(mode: Mode, kind: OperationKind) -> (Vec<Claim>, Vec<u64>, Vec<Output>) {
    let mut client = TestClient::ready();
    client.hold(1, mode, NONE);
    client.operate(2, kind);
    move_slots(&mut client, PlaceOrigin::Lost);
    let all = acknowledge_claims(&mut client);
    let mut weakened = client.log;
    weakened.retain(|output| {
        matches!(
            output,
            Output::Notify {
                notice: LockNotice::Weakened(_),
                ..
            }
        )
    });
    let mut found = Vec::new();
    let mut resent = Vec::new();
    for message in all {
        match message {
            ToServer::Claims { claims, .. } => found.extend(claims),
            ToServer::Operation { op, .. } => resent.push(op.0),
            _ => {}
        }
    }
    (found, resent, weakened)
}

fn stands(mode: Mode, kind: OperationKind) -> (Option<ClaimedState>, Vec<u64>) {
    let (claims, resent, _) = claimed(mode, kind);
    assert!(claims.len() <= 1);
    (claims.into_iter().next().map(|claim| claim.stands), resent)
}

const fn converting(held: Mode, wanted: Mode) -> Option<ClaimedState> {
    Some(ClaimedState::Converting {
        held,
        wanted,
        op: OpId(2),
        serial: None,
        given: None,
    })
}

const fn holds(mode: Mode, unanswered: Option<OpId>) -> Option<ClaimedState> {
    Some(ClaimedState::Granted { mode, unanswered })
}

#[test]
fn unanswered_operations_are_claimed_according_to_their_kind() {
    let op = Some(OpId(2));
    let up = stands(Mode::Pr, convert(1, Mode::Ex, NONE));
    assert_eq!(up, (converting(Mode::Pr, Mode::Ex), vec![]));
    let down = stands(Mode::Ex, convert(1, Mode::Pr, NONE));
    assert_eq!(down, (holds(Mode::Pr, op), vec![]));
    let sideways = stands(Mode::Pr, convert(1, Mode::Cw, NONE));
    assert_eq!(sideways, (converting(Mode::Cr, Mode::Cw), vec![]));
    let tried = stands(Mode::Pr, convert(1, Mode::Cw, RequestFlags::NOQUEUE));
    assert_eq!(tried, (holds(Mode::Cr, None), vec![2]));
    let deadlock = stands(Mode::Pr, convert(1, Mode::Ex, RequestFlags::CONVDEADLK));
    assert_eq!(deadlock, (converting(Mode::Nl, Mode::Ex), vec![]));
    let (op, ends) = (OpId(2), None);
    let gone = stands(Mode::Ex, unlock(1));
    assert_eq!(gone, (Some(ClaimedState::Unlocked { op, ends }), vec![]));
    let cancel = stands(Mode::Ex, OperationKind::Cancel { lock: LockId(1) });
    assert_eq!(cancel, (holds(Mode::Ex, None), vec![2]));
}

#[test]
fn lock_weakened_by_its_claim_is_reported() {
    let (_, _, weakened) = claimed(Mode::Pr, convert(1, Mode::Cw, NONE));
    let (lock, mode) = (LockId(1), Mode::Cr);
    assert_eq!(weakened, vec![notified(lock, LockNotice::Weakened(mode))]);
    let (_, _, weakened) = claimed(Mode::Ex, convert(1, Mode::Nl, NONE));
    assert_eq!(weakened, vec![], "the holder asked for the weaker mode");
}

#[test]
fn claims_cover_every_slot_and_the_old_master_is_ignored() {
    let mut client = TestClient::ready();
    client.operate(1, request(1, "a", Mode::Ex, NONE));
    let (op, lock, serial) = (OpId(1), LockId(1), 77);
    client.event(1, ("a", 1), Event::Queued { op, lock, serial });
    move_slots(&mut client, PlaceOrigin::Lost);
    let all = acknowledge_claims(&mut client);
    let done = |message: &&ToServer| matches!(message, ToServer::Claims { done: true, .. });
    assert_eq!(all.iter().filter(done).count(), 256);
    let numbers: Vec<u64> = all
        .iter()
        .filter_map(|message| match message {
            ToServer::Claims { number, .. } | ToServer::Operation { number, .. } => Some(*number),
            _ => None,
        })
        .collect();
    assert!(numbers.iter().copied().eq(1..=numbers.len() as u64));
    let waits = all.iter().any(|message| match message {
        ToServer::Claims { claims, .. } => claims.iter().any(|claim| {
            claim.stands
                == ClaimedState::Waiting {
                    wanted: Mode::Ex,
                    op,
                    serial: Some(77),
                }
        }),
        _ => false,
    });
    assert!(waits, "{all:?}");
    // The old master's grant arrives late.
    client.numbered(1, 2, ("a", 1), granted(1, 1, Mode::Ex, 9));
    assert_eq!(client.answers(), vec![]);
    client.event(2, ("a", 2), granted(1, 1, Mode::Ex, 99));
    assert_eq!(client.statuses(), vec![(1, Status::Granted)]);
}

#[test]
fn a_value_stored_by_a_down_conversion_is_claimed_in_every_recovery() {
    let value = dlm_core::ValueBlock::new(b"x").expect("a value");
    let kind = OperationKind::Convert {
        lock: LockId(1),
        mode: Mode::Nl,
        flags: RequestFlags::VALBLK,
        owner: Owner(1),
        value: Some(value.clone()),
    };
    let mut client = TestClient::ready();
    client.hold(1, Mode::Ex, NONE);
    client.operate(2, kind);
    move_slots(&mut client, PlaceOrigin::Lost);
    acknowledge_claims(&mut client);
    for _ in 0..2 {
        let claim = client.claims().remove(0);
        assert_eq!(claim.value_sequence, 1);
        let known = claim.value.expect("the stored value");
        let filled = value.clone().fitted(ValueLength::default());
        assert_eq!((known.sequence, Some(known.bytes)), (1, filled));
    }
}

/// Requests a lock in EX, optionally converts it to EX (`converted`) and then to PR (`down`), and unlocks it with a
/// value, each with the given flags. Returns the value sequence and the value that the session claims after losing the
/// master.
fn value_claimed(
    asked: RequestFlags,
    converted: Option<(RequestFlags, Status)>,
    down: Option<RequestFlags>,
    unlocked: RequestFlags,
) -> (u64, Option<Vec<u8>>) {
    let value = |text: &[u8]| dlm_core::ValueBlock::new(text).ok();
    let with = |mode, flags, text| OperationKind::Convert {
        lock: LockId(1),
        mode,
        flags,
        owner: Owner(1),
        value: value(text),
    };
    let mut client = TestClient::ready();
    client.hold(1, Mode::Ex, asked);
    let mut op = 2;
    if let Some((flags, status)) = converted {
        client.operate(op, convert(1, Mode::Ex, flags));
        client.event(1, ("a", 1), done(op, 1, status, Some(Mode::Ex), 9));
        op += 1;
    }
    if let Some(flags) = down {
        client.operate(op, with(Mode::Pr, flags, b"down"));
        op += 1;
    }
    let unlock = OperationKind::Unlock {
        lock: LockId(1),
        flags: unlocked,
        value: value(b"last"),
        quiet: false,
    };
    client.operate(op, unlock);
    move_slots(&mut client, PlaceOrigin::Lost);
    let claim = client.claims().remove(0);
    assert!(matches!(claim.stands, ClaimedState::Unlocked { .. }));
    let known = claim.value.map(|known| {
        assert_eq!(known.sequence, claim.value_sequence);
        let bytes = known.bytes.as_bytes();
        bytes
            .split(|&byte| byte == 0)
            .next()
            .unwrap_or(bytes)
            .to_vec()
    });
    (claim.value_sequence, known)
}

/// The claim follows the master's rules: the flags of the last accepted request or conversion count too, and only a
/// lock that has used `VALBLK` stores a value.
#[test]
fn claim_of_an_unlock_has_the_value_that_the_master_would_store() {
    let (valblk, invalid) = (RequestFlags::VALBLK, RequestFlags::IVVALBLK);
    let last = (1, Some(b"last".to_vec()));
    assert_eq!(value_claimed(valblk, None, None, valblk), last);
    assert_eq!(value_claimed(valblk, None, None, NONE), last);
    assert_eq!(value_claimed(NONE, None, None, valblk), (0, None));
    assert_eq!(value_claimed(NONE, None, None, invalid), (1, None));
    // The last conversion counts, and not those before it.
    let marked = Some((valblk | invalid, Status::Granted));
    assert_eq!(value_claimed(valblk, marked, None, valblk), (1, None));
    let plain = Some((NONE, Status::Granted));
    let asked = value_claimed(valblk | invalid, plain, None, NONE);
    assert_eq!(asked, (0, None), "neither operation has VALBLK");
    assert_eq!(value_claimed(valblk | invalid, plain, None, valblk), last);
    // A refused conversion does not affect the next operation.
    let refused = Some((valblk, Status::Refused(dlm_core::Refusal::Flags)));
    assert_eq!(value_claimed(NONE, refused, None, valblk), (0, None));
}

#[test]
fn unlock_after_a_pending_down_conversion_stores_no_value() {
    let valblk = RequestFlags::VALBLK;
    let down = (1, Some(b"down".to_vec()));
    assert_eq!(value_claimed(valblk, None, Some(valblk), valblk), down);
    assert_eq!(value_claimed(valblk, None, Some(NONE), valblk), (0, None));
    let refused = Some((valblk, Status::Refused(dlm_core::Refusal::Flags)));
    let claimed = value_claimed(NONE, refused, Some(NONE), valblk);
    assert_eq!(claimed, (0, None));
}

#[test]
fn a_planned_move_resends_operations_with_the_same_id() {
    let mut client = TestClient::ready();
    client.operate(1, request(1, "a", Mode::Ex, NONE));
    move_slots(&mut client, PlaceOrigin::Planned);
    assert_eq!(claims(&client, "a"), vec![]);
    assert_eq!(client.operations(), vec![(1, 1)]);
    let blocking = Event::Blocking {
        lock: LockId(1),
        mode: Mode::Pr,
    };
    client.event(2, ("a", 2), blocking);
    // The old master's late reply is valid, so the new master's is a duplicate.
    client.numbered(1, 1, ("a", 1), granted(1, 1, Mode::Ex, 9));
    assert_eq!(client.statuses(), vec![(1, Status::Granted)]);
    let (lock, mode) = (LockId(1), Mode::Pr);
    assert_eq!(
        client.out.last(),
        Some(&notified(lock, LockNotice::Blocking(mode))),
        "the callback is repeated after the answer"
    );
    client.event(2, ("a", 2), granted(1, 1, Mode::Ex, 9));
    assert_eq!(client.answers(), vec![]);
}

/// A recovering master answers a try without looking at the lock.
#[test]
fn failed_try_during_recovery_reports_the_weakened_mode() {
    let mut client = TestClient::ready();
    client.hold(1, Mode::Pr, NONE);
    client.operate(2, convert(1, Mode::Cw, RequestFlags::NOQUEUE));
    move_slots(&mut client, PlaceOrigin::Lost);
    acknowledge_claims(&mut client);
    let status = Status::TryFailed;
    client.event(2, ("a", 2), done(2, 1, status, None, 0));
    let Some((2, Outcome::Lock(completion))) = client.answers().pop() else {
        panic!("no answer in {:?}", client.out);
    };
    assert_eq!(
        (completion.status, completion.mode),
        (status, Some(Mode::Cr))
    );
}

/// The lock's claim records an answered cancel, so that a new master refuses a second cancel too.
#[test]
fn a_cancel_is_remembered() {
    let mut client = TestClient::ready();
    client.hold(1, Mode::Pr, NONE);
    client.operate(2, OperationKind::Cancel { lock: LockId(1) });
    let status = Status::NothingToCancel;
    client.event(1, ("a", 1), done(2, 1, status, Some(Mode::Pr), 9));
    let claim = client.claims().remove(0);
    assert_eq!(claim.flags, RequestFlags::CANCEL);
}

/// An operator purges the orphan. Its pending operation ends with the master's reply.
#[test]
fn an_orphan_that_was_purged_is_not_claimed() {
    let mut client = TestClient::ready();
    let (owner, persistent) = (Owner(1), RequestFlags::PERSISTENT);
    for lock in 1..=3 {
        client.hold(lock, Mode::Pr, persistent);
    }
    for lock in [1, 2].map(LockId) {
        client.event(1, ("a", 1), Event::Orphaned { lock, owner });
    }
    client.operate(4, unlock(2));
    for lock in [1, 2].map(LockId) {
        client.event(1, ("a", 1), Event::OrphanPurged { lock });
    }
    let status = Status::Refused(dlm_core::Refusal::NoSuchLock);
    client.event(1, ("a", 1), done(4, 2, status, None, 0));
    assert_eq!(client.statuses(), vec![(4, status)]);
    // After a move, the purge event is repeated and the earlier `Orphaned` event arrives late.
    let lock = LockId(1);
    client.event(1, ("a", 1), Event::OrphanPurged { lock });
    client.event(1, ("a", 1), Event::Orphaned { lock, owner });
    let claims = client.claims();
    let claimed: Vec<LockId> = claims.iter().map(|claim| claim.lock).collect();
    assert_eq!(claimed, [LockId(3)]);
}
