//! Makes the lock table of `dlm-core` a backend for replaying recordings of the kernel's fs/dlm. A `Device` is the
//! adapter that translates recorded operations into the table's inputs, and its outputs into return values and
//! callbacks.

use dlm_core::{Input, Limits, LockTable, Output, Tick, invariants};

use super::device::{Device, LOCKSPACE, Locks, SESSION};

/// A lock table with one session, and its clock. After every step its invariants are checked.
pub struct Table {
    table: LockTable,
    now: Tick,
}

impl Table {
    /// Creates a device in front of an empty table.
    #[must_use]
    pub fn device() -> Device<Self> {
        let mut table = Self {
            table: LockTable::new(Limits::DEFAULT, 0),
            now: Tick(0),
        };
        table.step(Input::SessionStarted { session: SESSION });
        table.step(Input::OpenLockspace {
            session: SESSION,
            lockspace: LOCKSPACE,
        });
        Device::new(table)
    }
}

impl Locks for Table {
    fn step(&mut self, input: Input) -> Vec<Output> {
        let mut out = Vec::new();
        self.now = self.now.plus(1);
        self.table.step(self.now, input, &mut out);
        invariants::check(&self.table).unwrap_or_else(|violation| panic!("{violation}"));
        out
    }

    fn wait(&mut self, ms: u64) {
        self.now = self.now.plus(ms.saturating_mul(1000));
    }
}
