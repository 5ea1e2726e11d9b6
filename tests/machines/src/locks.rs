//! Benchmarks of the lock server's lock table. Each `pub(crate)` function returns a closure that runs one iteration.

use dlm_core::link::OperationKind;
use dlm_core::operation::{Action, Operation};
use dlm_core::outputs::Outputs;
use dlm_core::{
    Limits, LockId, LockTable, LockspaceId, Mode, OpId, Owner, RequestFlags, SessionId, Tick,
};
use glock_core::GlockName;

const LOCKSPACE: LockspaceId = LockspaceId(1);
const PLAIN: RequestFlags = RequestFlags::empty();

struct Table {
    table: LockTable,
    out: Outputs,
    ops: u64,
}

impl Table {
    /// Makes a table in which sessions 1 to `sessions` have the lockspace open.
    fn new(sessions: u64) -> Self {
        let mut table = Self {
            table: LockTable::new(Limits::DEFAULT, 0x5eed),
            out: Outputs::default(),
            ops: 0,
        };
        for session in (1..=sessions).map(SessionId) {
            table.table.add_session(session);
            table.table.open_lockspace(session, LOCKSPACE);
        }
        table
    }

    fn operate(&mut self, session: u64, kind: OperationKind) {
        self.ops += 1;
        self.out.events.clear();
        let operation = Operation {
            session: SessionId(session),
            op: OpId(self.ops),
            action: Action::Single(kind),
        };
        self.table
            .operate(Tick(self.ops), &operation, &mut self.out);
        self.table.finish(Tick(self.ops), &mut self.out);
    }

    /// Requests a lock whose ID is its resource's number.
    fn request(&mut self, session: u64, number: u64, mode: Mode) {
        self.operate(
            session,
            OperationKind::Request {
                lockspace: LOCKSPACE,
                lock: LockId(number),
                name: GlockName::inode(number).resource(),
                mode,
                flags: PLAIN,
                owner: Owner(0),
            },
        );
    }

    fn convert(&mut self, mode: Mode) {
        self.operate(
            1,
            OperationKind::Convert {
                lock: LockId(1),
                mode,
                flags: PLAIN,
                owner: Owner(0),
                value: None,
            },
        );
    }

    fn unlock(&mut self, session: u64, number: u64) {
        self.operate(
            session,
            OperationKind::Unlock {
                lock: LockId(number),
                flags: PLAIN,
                value: None,
                quiet: false,
            },
        );
    }
}

pub(crate) fn alone() -> Box<dyn FnMut()> {
    let mut table = Table::new(1);
    Box::new(move || {
        table.request(1, 1, Mode::Ex);
        table.unlock(1, 1);
    })
}

pub(crate) fn converted() -> Box<dyn FnMut()> {
    let mut table = Table::new(1);
    table.request(1, 1, Mode::Pr);
    Box::new(move || {
        table.convert(Mode::Ex);
        table.convert(Mode::Pr);
    })
}

/// Passes one lock among eight sessions, all of which always hold it or wait for it.
pub(crate) fn handed_on() -> Box<dyn FnMut()> {
    const SESSIONS: u64 = 8;
    let mut table = Table::new(SESSIONS);
    (1..=SESSIONS).for_each(|session| table.request(session, 1, Mode::Ex));
    let mut holder = 0;
    Box::new(move || {
        let session = holder + 1;
        holder = (holder + 1) % SESSIONS;
        table.unlock(session, 1);
        table.request(session, 1, Mode::Ex);
    })
}

pub(crate) fn among_many() -> Box<dyn FnMut()> {
    const LOCKS: u64 = 10_000;
    let mut table = Table::new(1);
    (0..LOCKS).for_each(|number| table.request(1, number, Mode::Pr));
    let mut number = 0;
    Box::new(move || {
        // A large stride that is coprime to `LOCKS` visits every lock in scattered order.
        number = (number + 6_181) % LOCKS;
        table.unlock(1, number);
        table.request(1, number, Mode::Pr);
    })
}
