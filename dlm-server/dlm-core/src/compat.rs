//! A simple interface to the lock table and to a slot's master (a slot is a shard of the table): each call takes one
//! [`Input`], finishes all the work that it starts, and appends each [`Output`] to a list.
//!
//! The server does not use this interface: see [`LockTable::operate`] and [`SlotMaster::operate`].

use alloc::vec::Vec;

use crate::ids::{OpId, SessionId, Tick};
use crate::link::{BulkOperation, Event, OperationKind};
use crate::message::{Input, Output};
use crate::operation::{Action, Operation};
use crate::outputs::Outputs;
use crate::recovery::{MasterOutputs, SlotInput, SlotMaster, SlotOutput};
use crate::table::LockTable;
use crate::table::Scope;

impl LockTable {
    /// Handles one input and appends the outputs to `out`. `now` must never decrease.
    pub fn step(&mut self, now: Tick, input: Input, out: &mut Vec<Output>) {
        let mut outputs = Outputs::default();
        match input {
            Input::SessionStarted { session } => self.add_session(session),
            Input::SessionEnded { session } => {
                self.start_sweep(session, Scope::Session { dirty: true }, None, &mut outputs);
            }
            Input::ConfigureLockspace { lockspace, options } => {
                self.configure_lockspace(lockspace, options)
            }
            Input::OpenLockspace { session, lockspace } => self.open_lockspace(session, lockspace),
            Input::LockspaceEnded { lockspace } => self.end_lockspace(lockspace),
            Input::EndWait {
                session,
                lock,
                serial,
            } => self.end_wait(now, session, lock, serial, &mut outputs),
            other => {
                let operation = other.into_operation().expect("only operations are left");
                self.operate(now, &operation, &mut outputs);
            }
        }
        self.finish(now, &mut outputs);
        out.extend(
            outputs
                .events
                .into_iter()
                .map(|(to, event)| output(to, event)),
        );
    }
}

impl SlotMaster {
    /// Handles one input and appends the outputs to `out`. `now` must never decrease.
    pub fn step(&mut self, now: Tick, input: SlotInput, out: &mut Vec<SlotOutput>) {
        self.finish(now, out);
        let mut outputs = MasterOutputs::default();
        self.start(now, input, &mut outputs);
        outputs.drain_into(out);
        self.finish(now, out);
    }

    fn finish(&mut self, now: Tick, out: &mut Vec<SlotOutput>) {
        let mut outputs = MasterOutputs::default();
        while self.is_busy() {
            self.resume(now, &mut outputs);
            outputs.drain_into(out);
        }
    }
}

impl MasterOutputs {
    /// Moves the outputs of one call into a single list.
    pub fn drain_into(&mut self, out: &mut Vec<SlotOutput>) {
        let events = self.table.events.drain(..);
        out.extend(events.map(|(to, event)| SlotOutput::Table(output(to, event))));
        out.append(&mut self.slot);
    }
}

impl Input {
    /// Converts a session's operation on one lock.
    #[must_use]
    #[rustfmt::skip]
    pub fn single(session: SessionId, op: OpId, kind: OperationKind) -> Self {
        match kind {
            OperationKind::Request { lockspace, lock, name, mode, flags, owner } =>
                Self::Request { session, op, lockspace, lock, name, mode, flags, owner },
            OperationKind::Convert { lock, mode, flags, owner, value } =>
                Self::Convert { session, op, lock, mode, flags, owner, value },
            OperationKind::Unlock { lock, flags, value, .. } => Self::Unlock { session, op, lock, flags, value },
            OperationKind::Cancel { lock } => Self::Cancel { session, op, lock },
        }
    }

    /// Converts a session's operation. Returns `None` for every other input.
    #[must_use]
    #[inline]
    #[rustfmt::skip]
    pub fn into_operation(self) -> Option<Operation> {
        let single = |session, op, kind| Operation { session, op, action: Action::Single(kind) };
        let bulk = |session, op, kind| Operation { session, op, action: Action::Bulk(kind) };
        Some(match self {
            Self::Request { session, op, lockspace, lock, name, mode, flags, owner } =>
                single(session, op, OperationKind::Request { lockspace, lock, name, mode, flags, owner }),
            Self::Convert { session, op, lock, mode, flags, owner, value } =>
                single(session, op, OperationKind::Convert { lock, mode, flags, owner, value }),
            Self::Unlock { session, op, lock, flags, value } =>
                single(session, op, OperationKind::Unlock { lock, flags, value, quiet: false }),
            Self::Cancel { session, op, lock } =>
                single(session, op, OperationKind::Cancel { lock }),
            Self::OwnerEnded { session, op, owner } =>
                bulk(session, op, BulkOperation::OwnerEnded { owner }),
            Self::PurgeOrphans { session, op, lockspace, owner } =>
                bulk(session, op, BulkOperation::PurgeOrphans { lockspace, owner }),
            Self::LeaveLockspace { session, op, lockspace } =>
                bulk(session, op, BulkOperation::LeaveLockspace { lockspace }),
            _ => return None,
        })
    }
}

fn output(session: SessionId, event: Event) -> Output {
    match event {
        Event::Done(done) => Output::Done {
            session,
            op: done.op,
            lock: done.lock,
            status: done.status,
            mode: done.mode,
            token: done.token,
            flags: done.flags,
            value: done.value.map(|(_, value)| value),
            value_sequence: done.value_sequence,
        },
        Event::Queued { op, lock, serial } => Output::Queued {
            session,
            op,
            lock,
            serial,
        },
        Event::Blocking { lock, mode } => Output::Blocking {
            session,
            lock,
            mode,
        },
        Event::Orphaned { lock, owner } => Output::Orphaned {
            session,
            lock,
            owner,
        },
        Event::Purged { op, locks } => Output::Purged { session, op, locks },
        Event::OrphanPurged { .. } | Event::NotMaster { .. } | Event::ClaimsTaken { .. } => {
            unreachable!("these come from the server, not from a table")
        }
    }
}
