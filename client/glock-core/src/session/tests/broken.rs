//! Checks that the invariants of the client's session state machine detect deliberately corrupted sessions.

use super::*;

/// Builds a session with one held lock and one pending operation.
fn busy() -> Session {
    let mut client = TestClient::ready();
    client.hold(1, Mode::Ex, NONE);
    client.operate(2, request(2, "b", Mode::Ex, NONE));
    client.session
}

#[test]
fn each_invariant_detects_its_violation() {
    type Corruption = fn(&mut Session);
    let cases: [(&str, Corruption); 9] = [
        ("silent-when-over", |session| {
            session.phase = SessionPhase::Over;
            session.lease = None;
        }),
        ("lease-while-live", |session| session.lease = None),
        ("book-indexed", |session| {
            let lock = session.book.get_mut(LockId(1)).expect("a lock");
            lock.first = OpId(9);
        }),
        ("ops-indexed", |session| session.by_slot = BySlot::default()),
        ("pending-known", |session| {
            let lock = session.book.get_mut(LockId(1)).expect("a lock");
            lock.pending.cancel = Some(OpId(2));
        }),
        ("lock-has-reason", |session| {
            session.book.get_mut(LockId(1)).expect("a lock").granted = None;
        }),
        ("held-has-token", |session| {
            session.book.get_mut(LockId(1)).expect("a lock").token = Token(0);
        }),
        ("sent-or-unsent", |session| {
            session.ops.get_mut(&OpId(2)).expect("an op").sent = false;
        }),
        ("numbers-in-order", |session| {
            let mut streams = session.streams.values_mut();
            streams.next().expect("a stream").number += 1;
        }),
    ];
    assert_eq!(invariants::check(&busy()), Ok(()));
    for (invariant, corrupt) in cases {
        let mut session = busy();
        corrupt(&mut session);
        assert_eq!(
            invariants::check(&session),
            Err(invariants::Violation { invariant })
        );
    }
}
