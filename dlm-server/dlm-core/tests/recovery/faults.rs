//! Tests of faults and races while a new master (server) takes over the lock table of a slot (a shard of resources).
//! After a failure the master rebuilds the table from *claims*, the sessions' records of their locks. In a planned move
//! it receives the table as an *image*. Each takeover is a new *epoch*, which forms the high bits of its fencing
//! tokens. If a session dies before it has claimed, its lockspaces are *closed* (grants wait) until it is *purged*.

use super::client::LOCKSPACE;
use super::{CONFIG, begin, names};
use dlm_core::recovery::{Claim, ClaimError, EvictReason, ImageChunk, PhaseName, SlotInput};
use dlm_core::recovery::{ClaimedState, SlotMaster, SlotOutput, SlotRefusal, StreamPart};
use dlm_core::{Epoch, Input, LockId, Mode, OpId, Output, Owner, RequestFlags as F, SessionId};
use dlm_core::{Status, Tick, Token, invariants};

pub(super) const EPOCH: Epoch = Epoch(5);
pub(super) const A: SessionId = SessionId(1);
pub(super) const B: SessionId = SessionId(2);

/// Returns a token of an earlier epoch.
pub(super) const fn token(count: u64) -> Token {
    Token((4 << 40) + count)
}

pub(super) fn granted(lock: u64, mode: Mode, token: Token) -> Claim {
    Claim {
        lock: LockId(lock),
        lockspace: LOCKSPACE,
        name: names().1[0].clone(),
        owner: Owner(0),
        flags: F::empty(),
        stands: ClaimedState::Granted {
            mode,
            unanswered: None,
        },
        granted: Some(mode),
        token,
        orphan: false,
        uses_values: false,
        value_sequence: 0,
        value: None,
    }
}

pub(super) fn operation(operation: Input) -> SlotInput {
    SlotInput::Operation {
        epoch: EPOCH,
        operation,
    }
}

pub(super) fn request(session: SessionId, lock: u64, mode: Mode, flags: F) -> SlotInput {
    operation(Input::Request {
        session,
        op: OpId(lock),
        lockspace: LOCKSPACE,
        lock: LockId(lock),
        name: names().1[0].clone(),
        mode,
        flags,
        owner: Owner(0),
    })
}

/// Builds a conversion of A's lock 1.
fn convert(op: u64, mode: Mode, flags: F) -> SlotInput {
    operation(Input::Convert {
        session: A,
        op: OpId(op),
        lock: LockId(1),
        mode,
        flags,
        owner: Owner(0),
        value: None,
    })
}

pub(super) const fn purged(session: SessionId) -> SlotInput {
    let dirty = true;
    SlotInput::Purged { session, dirty }
}

pub(super) const fn claims(session: SessionId, claims: Vec<Claim>) -> SlotInput {
    SlotInput::Claims {
        session,
        epoch: EPOCH,
        claims,
        done: true,
    }
}

/// Returns a master that waits for the claims of A and B.
pub(super) fn recovering() -> SlotMaster {
    let begin = begin(names().0, EPOCH, [A, B].into_iter());
    let mut out = Vec::new();
    let master = SlotMaster::recover(Tick(0), CONFIG, &begin, &mut out);
    assert_eq!(out, []);
    master
}

fn step(master: &mut SlotMaster, input: SlotInput) -> Vec<SlotOutput> {
    let mut out = Vec::new();
    master.step(Tick(1), input, &mut out);
    assert_eq!(invariants::check(master.table()), Ok(()));
    out
}

/// Returns the id and status of each answered operation.
fn answers(out: &[SlotOutput]) -> Vec<(u64, Status)> {
    let done = out.iter().filter_map(|output| match output {
        SlotOutput::Table(Output::Done { op, status, .. }) => Some((op.0, *status)),
        _ => None,
    });
    done.collect()
}

#[test]
fn conflicting_claims_evict_the_session_with_the_older_token() {
    let mut master = recovering();
    step(&mut master, claims(A, vec![granted(1, Mode::Ex, token(7))]));
    let out = step(&mut master, claims(B, vec![granted(1, Mode::Pr, token(9))]));
    let SlotOutput::Evict { session, why } = &out[0] else {
        panic!("{out:?}")
    };
    assert_eq!(*session, A);
    let text = why.to_string();
    assert!(
        text.contains("lock 1 in EX") && text.contains("session 2 in PR"),
        "{text}"
    );
    assert_eq!(out.last(), Some(&SlotOutput::Serving));
    assert_eq!(
        master.table().held(B, LockId(1)),
        Some((Mode::Pr, token(9)))
    );
    assert_eq!(master.table().held(A, LockId(1)), None);
    // A's locks are unknown, so nothing is granted until it is purged.
    assert_eq!(
        answers(&step(&mut master, request(B, 2, Mode::Pr, F::empty()))),
        []
    );
    let out = step(&mut master, purged(A));
    assert_eq!(answers(&out), [(2, Status::Granted)]);
}

#[test]
fn a_lockspace_opens_when_the_session_with_unknown_locks_has_left_it() {
    let mut master = recovering();
    step(&mut master, SlotInput::Died { session: A });
    step(&mut master, claims(B, Vec::new()));
    let asked = step(&mut master, request(B, 2, Mode::Pr, F::empty()));
    assert_eq!(answers(&asked), []);
    let left = SlotInput::LockspaceLeft {
        session: A,
        lockspace: LOCKSPACE,
    };
    assert_eq!(answers(&step(&mut master, left)), [(2, Status::Granted)]);
}

#[test]
fn invalid_claims_evict_their_session() {
    let good = granted(1, Mode::Ex, token(1));
    let other_name =
        (0..1000_u32).map(|n| dlm_core::ResourceName::new(&n.to_be_bytes()).expect("a name"));
    let mut elsewhere =
        other_name.filter(|name| dlm_core::SlotId::of(LOCKSPACE, name) != names().0);
    let elsewhere = elsewhere.next().expect("a name");
    let following = LOCKSPACE.base().following();
    let another_base = dlm_core::LockspaceId::new(following, 1).expect("a lockspace");
    let waiting = ClaimedState::Waiting {
        wanted: Mode::Ex,
        op: OpId(1),
        serial: Some(u64::MAX),
    };
    let at_rest = ClaimedState::Waiting {
        wanted: Mode::Ex,
        op: OpId(1),
        serial: None,
    };
    let bad = |change: &dyn Fn(&mut Claim)| {
        let mut claim = good.clone();
        change(&mut claim);
        vec![claim]
    };
    let cases = [
        (
            bad(&|claim| claim.name = elsewhere.clone()),
            ClaimError::OtherSlot,
        ),
        // Only a lockspace id's high bits (its base) affect the slot. The next case changes just the low bits.
        (
            bad(&|claim| claim.lockspace = another_base),
            ClaimError::OtherSlot,
        ),
        (
            bad(&|claim| claim.lockspace.0 += 1),
            ClaimError::LockspaceNotOpen,
        ),
        (bad(&|claim| claim.token = Token(0)), ClaimError::Token),
        (
            bad(&|claim| claim.token = Token(6 << 40)),
            ClaimError::Token,
        ),
        (
            bad(&|claim| claim.granted = Some(Mode::Pr)),
            ClaimError::Token,
        ),
        (
            bad(&|claim| claim.stands = waiting.clone()),
            ClaimError::Position,
        ),
        (
            bad(&|claim| (claim.stands, claim.flags) = (at_rest.clone(), F::NOQUEUE)),
            ClaimError::Flags,
        ),
        (vec![good.clone(), good.clone()], ClaimError::LockTwice),
    ];
    for (nonsense, fault) in cases {
        let mut master = recovering();
        let out = step(&mut master, claims(A, nonsense));
        let why = EvictReason::Fault {
            lock: LockId(1),
            fault,
        };
        assert_eq!(out, [SlotOutput::Evict { session: A, why }]);
        assert_eq!(step(&mut master, claims(B, vec![])), [SlotOutput::Serving]);
        assert_eq!(master.table().locks(), 0);
    }
}

#[test]
fn a_silent_session_is_reported_and_a_dead_one_closes_its_lockspaces() {
    let mut master = recovering();
    step(&mut master, claims(A, vec![granted(1, Mode::Pr, token(1))]));
    let mut out = Vec::new();
    master.step(Tick(CONFIG.reassert_us_max - 1), SlotInput::Clock, &mut out);
    assert_eq!(out, []);
    for _ in 0..2 {
        master.step(Tick(CONFIG.reassert_us_max), SlotInput::Clock, &mut out);
    }
    let why = EvictReason::NoAnswer;
    assert_eq!(out, [SlotOutput::Evict { session: B, why }], "once");
    step(&mut master, request(A, 2, Mode::Nl, F::empty()));
    let out = step(&mut master, SlotInput::Died { session: B });
    assert_eq!(out[0], SlotOutput::Serving);
    assert_eq!(answers(&out), [], "the request waits");
    let tried = step(&mut master, request(A, 3, Mode::Pr, F::NOQUEUE));
    assert_eq!(answers(&tried), [(3, Status::TryFailed)]);
    // Down-conversions and unlocks never wait.
    let down = convert(5, Mode::Cr, F::empty());
    assert_eq!(answers(&step(&mut master, down)), [(5, Status::Granted)]);
    let unlock = operation(Input::Unlock {
        session: A,
        op: OpId(4),
        lock: LockId(1),
        flags: F::empty(),
        value: None,
    });
    assert_eq!(answers(&step(&mut master, unlock)), [(4, Status::Unlocked)]);
    let late = step(&mut master, request(B, 9, Mode::Pr, F::empty()));
    assert_eq!(late, [], "a dead session's messages are dropped");
    let out = step(&mut master, purged(B));
    assert_eq!(answers(&out), [(2, Status::Granted)]);
}

#[test]
fn operations_during_a_recovery_wait_in_order_up_to_a_limit() {
    let mut master = recovering();
    step(&mut master, claims(A, vec![granted(1, Mode::Pr, token(1))]));
    let max = CONFIG.waiting_per_session_max as u64;
    for lock in 2..2 + max {
        assert_eq!(
            step(&mut master, request(A, lock, Mode::Pr, F::empty())),
            []
        );
    }
    let refused = SlotOutput::Refused {
        session: A,
        op: OpId(50),
        why: SlotRefusal::Waiting,
    };
    assert_eq!(
        step(&mut master, request(A, 50, Mode::Pr, F::empty())),
        [refused]
    );
    let tried = step(&mut master, request(A, 51, Mode::Pr, F::NOQUEUE));
    assert_eq!(answers(&tried), [(51, Status::TryFailed)]);
    let out = step(&mut master, convert(52, Mode::Ex, F::NOQUEUE));
    let [
        SlotOutput::Table(Output::Done {
            mode, token: under, ..
        }),
    ] = out[..]
    else {
        panic!("{out:?}")
    };
    assert_eq!(
        (mode, under),
        (Some(Mode::Pr), token(1)),
        "the lock keeps its mode and token"
    );
    let out = step(&mut master, claims(B, vec![]));
    let expected: Vec<_> = (2..2 + max).map(|op| (op, Status::Granted)).collect();
    assert_eq!(answers(&out), expected);
}

#[test]
fn an_operation_for_another_epoch_is_answered_with_not_master() {
    let mut master = recovering();
    let SlotInput::Operation { operation, .. } = request(A, 1, Mode::Pr, F::empty()) else {
        unreachable!("`request` builds an operation")
    };
    let epoch = Epoch(4);
    let out = step(&mut master, SlotInput::Operation { epoch, operation });
    let (session, op) = (A, Some(OpId(1)));
    let epoch = EPOCH;
    assert_eq!(out, [SlotOutput::NotMaster { session, op, epoch }]);
}

/// Returns a master with one held and one waiting lock, and its successor, which has requested the image.
fn moving() -> (SlotMaster, SlotMaster) {
    let mut master = recovering();
    step(&mut master, claims(A, vec![granted(1, Mode::Ex, token(1))]));
    step(&mut master, claims(B, vec![]));
    assert_eq!(
        answers(&step(&mut master, request(B, 1, Mode::Pr, F::empty()))),
        []
    );
    let mut out = Vec::new();
    let begin = begin(names().0, Epoch(6), [A, B].into_iter());
    let next = SlotMaster::arrive(CONFIG, &begin, &mut out);
    assert_eq!(out, [SlotOutput::ImageWanted { chunk: 0 }]);
    (master, next)
}

fn first_chunk(master: &mut SlotMaster, streams: Vec<StreamPart>) -> ImageChunk {
    match step(master, SlotInput::Leave { streams }).pop() {
        Some(SlotOutput::Image(chunk)) => chunk,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_purge_during_a_move_is_applied_after_the_move() {
    let (mut old, mut next) = moving();
    let streams = vec![StreamPart {
        session: A,
        bytes: Box::from(*b"answers"),
    }];
    let chunk = first_chunk(&mut old, streams.clone());
    let out = step(&mut old, request(B, 2, Mode::Nl, F::empty()));
    assert!(
        matches!(out[..], [SlotOutput::NotMaster { .. }]),
        "the old master has stopped"
    );
    assert_eq!(step(&mut next, purged(A)), []);
    let out = step(&mut next, SlotInput::Image(chunk));
    assert_eq!(out[0], SlotOutput::HandedOver { streams });
    assert_eq!(answers(&out), [(1, Status::Granted)]);
    assert_eq!(out.last(), Some(&SlotOutput::Serving));
    let (_, under) = next.table().held(B, LockId(1)).expect("B holds the lock");
    assert!(under > Token(6 << 40), "a token of the new epoch");
}

#[test]
fn an_inconsistent_image_is_refused() {
    let (mut old, mut next) = moving();
    let mut chunk = first_chunk(&mut old, Vec::new());
    let again = chunk.entries.clone();
    chunk.entries.extend(again);
    let out = step(&mut next, SlotInput::Image(chunk));
    assert_eq!(out, [SlotOutput::ImageBroken]);
    assert_eq!(next.phase(), PhaseName::Broken);
}

#[test]
fn a_large_table_moves_in_pieces() {
    let mut master = recovering();
    let mine = (1..=3000).map(|lock| granted(lock, Mode::Nl, token(1)));
    step(&mut master, claims(A, mine.collect()));
    step(&mut master, claims(B, vec![]));
    let begin = begin(names().0, Epoch(6), [A, B].into_iter());
    let mut next = SlotMaster::arrive(CONFIG, &begin, &mut Vec::new());
    let mut chunk = first_chunk(&mut master, Vec::new());
    let mut pieces = 1;
    loop {
        assert!(chunk.entries.len() <= dlm_core::recovery::IMAGE_ENTRIES_MAX);
        let mut out = Vec::new();
        next.step(Tick(1), SlotInput::Image(chunk.clone()), &mut out);
        // A duplicate chunk changes nothing.
        next.step(Tick(1), SlotInput::Image(chunk), &mut out);
        let [SlotOutput::ImageWanted { chunk: number }] = out[..] else {
            break;
        };
        pieces += 1;
        match step(&mut master, SlotInput::ImageWanted { chunk: number }).pop() {
            Some(SlotOutput::Image(piece)) => chunk = piece,
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(
        pieces, 6,
        "one resource, 3000 locks, and 3000 entries for their order"
    );
    assert_eq!(next.table().detail(None), master.table().detail(None));
    assert_eq!(invariants::check(next.table()), Ok(()));
}
