//! Tests that a slot's master (the owner of one shard of the lock table) does long jobs in pieces of bounded work, and
//! that inputs accepted between the pieces get the same replies as if each job had run at once. The jobs: rebuilding
//! the table from *claims* (the sessions' records of their locks), moving it to another master, sending blocking
//! callbacks, and removing a session's locks, as when it is *purged*. A and B are sessions.

use std::collections::BTreeMap;

use dlm_core::recovery::{Claim, MasterOutputs, PhaseName, SlotInput, SlotMaster, SlotOutput};
use dlm_core::{Epoch, Input, LockId, Mode, OpId, Output, Owner, RequestFlags as F};
use dlm_core::{ResourceName, SessionId, SlotId, Tick, invariants};
use proptest::collection::vec;
use proptest::prelude::*;

use super::client::LOCKSPACE;
use super::faults::{A, B, claims, granted, operation, purged, recovering, request, token};
use super::{CONFIG, begin, names};

const NOW: Tick = Tick(1);
const LOCKS: u64 = 10_000;

fn start(master: &mut SlotMaster, input: SlotInput, out: &mut Vec<SlotOutput>) {
    let mut outputs = MasterOutputs::default();
    master.start(NOW, input, &mut outputs);
    outputs.drain_into(out);
}

fn resume(master: &mut SlotMaster, out: &mut Vec<SlotOutput>) {
    let mut outputs = MasterOutputs::default();
    master.resume(NOW, &mut outputs);
    outputs.drain_into(out);
}

fn slot_names() -> impl Iterator<Item = ResourceName> {
    let slot = names().0;
    let all = (0_u32..).map(|n| ResourceName::new(&n.to_le_bytes()).expect("a name"));
    all.filter(move |name| SlotId::of(LOCKSPACE, name) == slot)
}

/// Runs an input to completion, and checks that no piece touches more than `max` locks and resources.
fn run_bounded(master: &mut SlotMaster, input: SlotInput, max: u64) -> Vec<SlotOutput> {
    let (mut out, mut before) = (Vec::new(), master.table().touched());
    start(master, input, &mut out);
    loop {
        let touched = master.table().touched() - before;
        assert!(touched <= max, "{touched} in one piece");
        before += touched;
        if !master.is_busy() {
            return out;
        }
        resume(master, &mut out);
    }
}

/// Recovers a slot in which A has PR locks on these resources. `last` is B's claims or its death.
fn large_slot(names: impl Iterator<Item = ResourceName>, last: SlotInput, max: u64) -> SlotMaster {
    let claim = |(lock, name)| Claim {
        name,
        ..granted(lock, Mode::Pr, token(1))
    };
    let mut master = recovering();
    master.step(
        NOW,
        claims(A, (0..LOCKS).zip(names).map(claim).collect()),
        &mut Vec::new(),
    );
    run_bounded(&mut master, last, max);
    assert_eq!(master.table().locks() as u64, LOCKS);
    assert_eq!(invariants::check(master.table()), Ok(()));
    master
}

/// Returns each input that removes a session's locks in bulk.
fn bulk_removals(session: SessionId, op: OpId) -> [SlotInput; 5] {
    let (lockspace, owner) = (LOCKSPACE, Owner(0));
    [
        purged(session),
        SlotInput::LockspaceLeft { session, lockspace },
        operation(Input::LeaveLockspace {
            session,
            op,
            lockspace,
        }),
        operation(Input::OwnerEnded { session, op, owner }),
        operation(Input::PurgeOrphans {
            session,
            op,
            lockspace,
            owner: None,
        }),
    ]
}

#[test]
fn recovering_unblocking_emptying_and_moving_a_large_slot_run_in_pieces() {
    let mut master = large_slot(slot_names(), SlotInput::Died { session: B }, 300);
    run_bounded(&mut master, purged(B), 300);
    for (end, left) in bulk_removals(A, OpId(0))
        .into_iter()
        .zip([0, 0, 0, 0, LOCKS])
    {
        let mut master = master.clone();
        run_bounded(&mut master, end, 300);
        assert_eq!(master.table().locks() as u64, left);
    }
    let begin = begin(names().0, Epoch(6), [A].into_iter());
    let mut next = SlotMaster::arrive(CONFIG, &begin, &mut Vec::new());
    let mut wanted = SlotInput::Leave { streams: vec![] };
    while let Some(SlotOutput::Image(piece)) = run_bounded(&mut master, wanted, LOCKS).pop() {
        wanted = SlotInput::ImageWanted {
            chunk: piece.number + 1,
        };
        run_bounded(&mut next, SlotInput::Image(piece), LOCKS);
    }
    assert_eq!(next.phase(), PhaseName::Serving);
    assert_eq!(next.table().detail(None), master.table().detail(None));
}

#[test]
fn many_holders_are_recovered_called_back_and_removed_in_pieces() {
    let name = names().1.remove(0);
    let mut master = large_slot(std::iter::repeat(name), claims(B, vec![]), 3000);
    let out = run_bounded(&mut master, request(B, 1, Mode::Ex, F::empty()), 1100);
    let called = out.iter().filter_map(|output| match output {
        SlotOutput::Table(Output::Blocking { lock, .. }) => Some(lock.0),
        _ => None,
    });
    assert!(called.eq((0..LOCKS).rev()), "each once, the newest first");
    run_bounded(&mut master, purged(A), 300);
    assert!(master.table().held(B, LockId(1)).is_some());
}

#[test]
fn during_a_purge_only_requests_for_that_sessions_resources_wait() {
    for (skipped, admitted) in [(0, false), (1, true)] {
        let mut master = large_slot(slot_names().skip(skipped), claims(B, vec![]), 300);
        start(&mut master, purged(A), &mut Vec::new());
        assert_eq!(
            admits(&master, &request(B, 1, Mode::Ex, F::NOQUEUE)),
            admitted
        );
    }
}

fn admits(master: &SlotMaster, input: &SlotInput) -> bool {
    match input {
        SlotInput::Operation { operation, .. } => {
            master.admits(&operation.clone().into_operation().expect("an operation"))
        }
        _ => master.admits_events(),
    }
}

/// Groups outputs by lock. Omits tokens and positions, whose counters are shared by all resources.
fn by_lock(out: Vec<SlotOutput>) -> BTreeMap<(SessionId, Option<LockId>), Vec<String>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for output in out {
        let SlotOutput::Table(output) = output else {
            continue;
        };
        let (of, text) = match output {
            Output::Done {
                session,
                lock,
                op,
                status,
                mode,
                flags,
                ..
            } => (
                (session, Some(lock)),
                format!("{:?}", (op, status, mode, flags)),
            ),
            Output::Queued { session, lock, .. } => ((session, Some(lock)), "queued".into()),
            Output::Blocking { session, lock, .. } | Output::Orphaned { session, lock, .. } => {
                ((session, Some(lock)), format!("{output:?}"))
            }
            Output::Purged { session, .. } => ((session, None), format!("{output:?}")),
        };
        all.entry(of).or_default().push(text);
    }
    all
}

proptest! {
    #[test]
    fn operations_between_pieces_get_the_same_replies_as_after_the_whole_job(
        script in vec((0..60_usize, 3..9_u64, 0..12_u64, 0..12_usize, 0..6_usize, 0..4_usize), 1..300),
    ) {
        let names: Vec<_> = slot_names().take(12).collect();
        let mut whole = recovering();
        let (mut expected, mut got) = (Vec::new(), Vec::new());
        // B dies before it claims its locks, so grants in the lockspace wait until B is purged.
        let mut first = vec![claims(A, vec![]), SlotInput::Died { session: B }];
        let (lockspace, options, owner) = (LOCKSPACE, dlm_core::LockspaceOptions::default(), Owner(0));
        for session in (3..9).map(SessionId) {
            first.extend([SlotInput::Joined { session }, SlotInput::LockspaceOpened { session, lockspace, options }]);
        }
        for input in first {
            whole.step(NOW, input, &mut Vec::new());
        }
        let mut in_pieces = whole.clone();
        for (op, (kind, session, lock, name, mode, flags)) in (1..).map(OpId).zip(script) {
            let (session, lock, mode) = (SessionId(session), LockId(lock), Mode::ALL[mode]);
            let (name, flags) = (names[name].clone(), [F::empty(), F::NOQUEUE, F::PERSISTENT, F::HEADQUE][flags]);
            let input = match kind {
                0..5 => bulk_removals(session, op)[kind].clone(),
                5..7 => purged(B),
                7..15 => SlotInput::LockspaceOpened { session, lockspace, options },
                15..20 => operation(Input::Unlock { session, op, lock, flags: F::empty(), value: None }),
                20..28 => operation(Input::Convert { session, op, lock, mode, flags, owner, value: None }),
                _ => operation(Input::Request { session, op, lockspace, lock, name, mode, flags, owner }),
            };
            whole.step(NOW, input.clone(), &mut expected);
            while !admits(&in_pieces, &input) {
                resume(&mut in_pieces, &mut got);
            }
            start(&mut in_pieces, input, &mut got);
        }
        in_pieces.step(NOW, SlotInput::Clock, &mut got);
        prop_assert_eq!(invariants::check(in_pieces.table()), Ok(()));
        prop_assert_eq!(by_lock(got), by_lock(expected));
    }
}
