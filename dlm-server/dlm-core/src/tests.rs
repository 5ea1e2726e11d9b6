//! Builders of lock tables and their inputs, for the unit tests of this crate.

use alloc::vec::Vec;

use crate::{Input, Limits, LockId, LockTable, LockspaceId, Mode, OpId, Output, Owner};
use crate::{RequestFlags, ResourceName, SessionId, Tick};

pub(crate) const LOCKSPACE: LockspaceId = LockspaceId(1);

pub(crate) fn name(text: &str) -> ResourceName {
    ResourceName::new(text.as_bytes()).expect("a name")
}

/// Returns a table in which sessions 1 to `count` have `LOCKSPACE` open.
pub(crate) fn table_of(count: u64) -> LockTable {
    let mut table = LockTable::new(Limits::DEFAULT, 1);
    for session in (1..=count).map(SessionId) {
        table.add_session(session);
        table.open_lockspace(session, LOCKSPACE);
    }
    table
}

pub(crate) fn step(table: &mut LockTable, now: u64, input: Input) -> Vec<Output> {
    let mut out = Vec::new();
    table.step(Tick(now), input, &mut out);
    out
}

/// Builds a request for the resource `on`. The lock's number is also the operation's.
pub(crate) fn request(session: u64, lock: u64, on: &str, mode: Mode, flags: RequestFlags) -> Input {
    Input::Request {
        session: SessionId(session),
        op: OpId(lock),
        lockspace: LOCKSPACE,
        lock: LockId(lock),
        name: name(on),
        mode,
        flags,
        owner: Owner(0),
    }
}

/// Builds the unlock of one of session 1's locks.
pub(crate) fn unlock(lock: u64, flags: RequestFlags) -> Input {
    Input::Unlock {
        session: SessionId(1),
        op: OpId(u64::MAX),
        lock: LockId(lock),
        flags,
        value: None,
    }
}
