//! Tests of the lock table's fencing tokens, by which storage rejects a late writer: when a grant takes a new token,
//! and when it shares the token of an earlier grant.

use dlm_core::{Input, Limits, LockId, LockTable, LockspaceId, Mode, OpId, Output, Owner};
use dlm_core::{RequestFlags, ResourceName, SessionId, Status, Tick};

const SESSION: SessionId = SessionId(1);
const LOCKSPACE: LockspaceId = LockspaceId(1);

struct Locks {
    table: LockTable,
    ops: u64,
}

impl Locks {
    fn new() -> Self {
        let mut table = LockTable::new(Limits::DEFAULT, 1);
        table.add_session(SESSION);
        table.open_lockspace(SESSION, LOCKSPACE);
        Self { table, ops: 0 }
    }

    fn step(&mut self, input: Input) -> Vec<Output> {
        self.ops += 1;
        let mut out = Vec::new();
        self.table.step(Tick(self.ops), input, &mut out);
        out
    }

    /// Requests a new lock on `r`, and returns the grant's token.
    fn lock(&mut self, lock: u64, mode: Mode) -> u64 {
        let out = self.step(Input::Request {
            session: SESSION,
            op: OpId(self.ops),
            lockspace: LOCKSPACE,
            lock: LockId(lock),
            name: ResourceName::new(b"r").expect("a name"),
            mode,
            flags: RequestFlags::empty(),
            owner: Owner(0),
        });
        granted(&out)
    }

    /// Converts a lock, and returns the grant's token.
    fn convert(&mut self, lock: u64, mode: Mode) -> u64 {
        let (op, lock) = (OpId(self.ops), LockId(lock));
        let (flags, owner) = (RequestFlags::empty(), Owner(0));
        granted(&self.step(Input::Convert {
            session: SESSION,
            op,
            lock,
            mode,
            flags,
            owner,
            value: None,
        }))
    }

    fn unlock(&mut self, lock: u64) {
        let (op, lock) = (OpId(self.ops), LockId(lock));
        self.step(Input::Unlock {
            session: SESSION,
            op,
            lock,
            flags: RequestFlags::empty(),
            value: None,
        });
    }
}

fn granted(out: &[Output]) -> u64 {
    match out.first() {
        Some(Output::Done {
            status: Status::Granted,
            token,
            ..
        }) => token.0,
        other => panic!("not granted at once: {other:?}"),
    }
}

#[test]
fn locks_held_together_in_a_shared_mode_share_a_token() {
    for mode in [Mode::Pr, Mode::Cw] {
        let mut locks = Locks::new();
        locks.lock(1, Mode::Nl);
        locks.lock(2, Mode::Nl);
        let first = locks.convert(1, mode);
        assert_eq!(
            locks.convert(2, mode),
            first,
            "with different tokens, storage would reject one holder as a late writer"
        );
        assert_eq!(locks.lock(3, mode), first);
    }
}

#[test]
fn a_grant_after_a_conflicting_grant_takes_a_new_token() {
    let mut locks = Locks::new();
    let ex = locks.lock(1, Mode::Ex);
    let pr = locks.convert(1, Mode::Pr);
    assert!(pr > ex);
    locks.unlock(1);
    assert!(
        locks.lock(1, Mode::Pr) > pr,
        "the resource was gone meanwhile"
    );
}

#[test]
fn a_conversion_that_changes_what_others_may_hold_takes_a_new_token() {
    let mut locks = Locks::new();
    let first = locks.lock(1, Mode::Pr);
    let given_up = locks.convert(1, Mode::Nl);
    assert!(given_up > first, "others may hold CW and more from now on");
    assert_eq!(locks.convert(1, Mode::Nl), given_up, "nothing changed");

    let mut locks = Locks::new();
    let first = locks.lock(1, Mode::Pr);
    locks.lock(2, Mode::Pr);
    assert_eq!(
        locks.convert(1, Mode::Nl),
        first,
        "the other PR lock still excludes the same modes"
    );
}
