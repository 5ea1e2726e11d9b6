//! Turns the changes that a lock table reports (its *traces*) into entries of the server's event history, with the
//! times that locks waited and were held. A *swept* lock is one that was removed in bulk, as when its owner ends.

use dlm_core::deadlock::{LockView, Queue};
use dlm_core::outputs::{Change, Trace};
use dlm_core::{Mode, SessionId, Status, Tick};
use glockwork_proto::events::EventKind;

use super::per_slot::Key;
use crate::history::{Entry, LockHistory, Wait};
use crate::limits::RELEASES_TOLD_MAX;

/// Records the traces of one step of the lock table `key`. `by` is the session whose operation caused the step.
pub(super) fn record(
    history: &mut LockHistory,
    now: Tick,
    key: Key,
    by: Option<SessionId>,
    traces: &[Trace],
) {
    let mut resource = None;
    for trace in traces {
        match trace {
            Trace::Resource(lockspace, name) => resource = Some((*lockspace, name)),
            Trace::Lock(lock, change) => {
                let (lockspace, name) = resource.expect("a table names the resource first");
                let mut entry = Entry {
                    session: lock.session,
                    lock: lock.lock,
                    owner: lock.owner,
                    had: lock.granted,
                    slot: key.0,
                    epoch: key.1,
                    ..Entry::new(now, EventKind::Granted, (lockspace, name.clone()))
                };
                if let Some(kind) = describe(history, &mut entry, lock, change, by) {
                    entry.kind = kind;
                    history.write(entry);
                }
            }
        }
    }
}

/// Fills in an entry and returns its kind, or `None` if the change gets no entry.
fn describe(
    history: &mut LockHistory,
    entry: &mut Entry,
    lock: &LockView,
    change: &Change,
    by: Option<SessionId>,
) -> Option<EventKind> {
    let (now, id) = (entry.at, (lock.session, lock.lock));
    let wait = match change {
        Change::Queued { .. } | Change::Blocking { .. } => None,
        _ => history.waited(id),
    };
    let waited_us = wait.map(|wait| now.since(wait.since));
    Some(match *change {
        Change::Granted {
            op,
            token,
            from,
            demoted,
        } => {
            let from = wait.map_or(from, |wait| wait.had);
            entry.had = from.map(|(mode, _)| mode);
            entry.held_us = from.map(|(_, since)| now.since(since));
            if demoted && from.is_some() {
                let (kind, mode) = (EventKind::Demoted, Some(Mode::Nl));
                history.write(Entry {
                    kind,
                    mode,
                    ..entry.clone()
                });
                (entry.had, entry.held_us) = (mode, None);
            }
            (entry.op, entry.mode) = (Some(op), lock.granted);
            (entry.token, entry.waited_us) = (token, waited_us);
            grant_kind(entry)
        }
        Change::Queued { op, from: had } => {
            let (slot, since) = (entry.slot, now);
            history.waits(id, Wait { slot, since, had });
            (entry.op, entry.mode) = (Some(op), lock.requested);
            EventKind::Waits
        }
        Change::Failed { op, status } => {
            (entry.op, entry.mode, entry.waited_us) = (Some(op), lock.requested, waited_us);
            entry.status = (status != Status::Cancelled).then_some(status);
            entry
                .status
                .map_or(EventKind::Cancelled, |_| EventKind::Denied)
        }
        Change::Unlocked { op } => {
            (entry.op, entry.held_us) = (Some(op), held_us(lock, wait, now));
            lock.granted.map(|_| EventKind::Released)?
        }
        Change::Blocking { wanted } => {
            (entry.mode, entry.by) = (Some(wanted), by);
            EventKind::Callback
        }
        Change::Swept { number } if number >= RELEASES_TOLD_MAX => {
            history.skip(1);
            return None;
        }
        Change::Swept { .. } if lock.granted.is_some() => {
            (entry.ended, entry.held_us) = (true, held_us(lock, wait, now));
            EventKind::Released
        }
        Change::Swept { .. } => {
            (entry.ended, entry.mode) = (true, lock.requested);
            entry.waited_us = Some(now.since(lock.since));
            EventKind::Cancelled
        }
    })
}

fn grant_kind(entry: &Entry) -> EventKind {
    match (entry.had, entry.mode) {
        (Some(had), Some(mode)) if had != mode && had.is_down_to(mode) => EventKind::Demoted,
        (Some(_), _) => EventKind::Converted,
        (None, _) => EventKind::Granted,
    }
}

/// Returns how long a lock has been held in its mode. For a converting lock, that time is stored only in the record of
/// its wait.
fn held_us(lock: &LockView, wait: Option<Wait>, now: Tick) -> Option<u64> {
    let since = if lock.queue == Queue::Granted {
        lock.since
    } else {
        wait?.had?.1
    };
    Some(now.since(since))
}

#[cfg(test)]
mod tests {
    use dlm_core::link::{BulkOperation, OperationKind};
    use dlm_core::operation::{Action, Operation};
    use dlm_core::outputs::Outputs;
    use dlm_core::{
        Epoch, Limits, LockId, LockTable, LockspaceId, OpId, Owner, RequestFlags as F,
        ResourceName, SlotId,
    };

    use super::*;

    const SPACE: LockspaceId = LockspaceId(1);
    const OWNER_ENDED: Action = Action::Bulk(BulkOperation::OwnerEnded { owner: Owner(0) });

    fn name() -> ResourceName {
        ResourceName::new(b"traced").expect("a name")
    }

    fn request(mode: Mode, flags: F) -> Action {
        Action::Single(OperationKind::Request {
            lockspace: SPACE,
            lock: LockId(1),
            name: name(),
            mode,
            flags,
            owner: Owner(0),
        })
    }

    fn convert(mode: Mode, flags: F) -> Action {
        Action::Single(OperationKind::Convert {
            lock: LockId(1),
            mode,
            flags,
            owner: Owner(0),
            value: None,
        })
    }

    /// Runs one operation per tick. Returns each entry's session, kind, modes, and times waited and held.
    fn entries(script: Vec<(u64, Action)>) -> Vec<String> {
        let (mut table, mut history) = (LockTable::new(Limits::DEFAULT, 1), LockHistory::default());
        let key = (SlotId::of(SPACE, &name()), Epoch(1));
        for (tick, (session, action)) in (1..).zip(script) {
            let (now, session, op) = (Tick(tick), SessionId(session), OpId(tick));
            table.add_session(session);
            table.open_lockspace(session, SPACE);
            let mut out = Outputs {
                events: Vec::new(),
                traces: Some(Vec::new()),
            };
            let operation = Operation {
                session,
                op,
                action,
            };
            table.operate(now, &operation, &mut out);
            table.finish(now, &mut out);
            let traces = out.traces.expect("tracing is on");
            record(&mut history, now, key, None, &traces);
        }
        let line = |it: &Entry| {
            assert_eq!(it.name, name());
            let fields = (it.kind, it.had, it.mode, it.waited_us, it.held_us);
            let text = format!("{} {fields:?}", it.session.0).replace("None", "-");
            text.replace("Some", "").replace(['(', ')', ','], "")
        };
        history.since(0).map(line).collect()
    }

    #[test]
    fn conversions_are_recorded_with_their_modes_and_times() {
        let script = vec![
            (1, request(Mode::Pr, F::empty())),
            (2, request(Mode::Pr, F::empty())),
            (1, convert(Mode::Ex, F::empty())),
            (2, convert(Mode::Ex, F::empty())),
            (2, convert(Mode::Ex, F::CONVDEADLK)),
            (1, convert(Mode::Nl, F::empty())),
            (2, convert(Mode::Pr, F::QUECVT)),
        ];
        let expected = [
            "1 Granted - Pr - -",
            "2 Granted - Pr - -",
            "1 Waits Pr Ex - -",
            "2 Callback Pr Ex - -",
            "2 Denied Pr Ex - -",
            "1 Converted Pr Ex 2 4",
            "2 Waits Nl Ex - -",
            "1 Callback Ex Ex - -",
            "1 Demoted Ex Nl - 1",
            "2 Demoted Pr Nl - 4",
            "2 Converted Nl Ex 1 -",
            "2 Denied Ex Pr - -",
        ];
        assert_eq!(entries(script), expected);
    }

    #[test]
    fn a_swept_lock_is_recorded_once_and_before_the_grant_that_follows() {
        let script = vec![
            (1, request(Mode::Ex, F::empty())),
            (2, request(Mode::Ex, F::NOQUEUE)),
            (2, request(Mode::Ex, F::PERSISTENT)),
            (3, request(Mode::Pr, F::PERSISTENT)),
            (2, OWNER_ENDED),
            (1, OWNER_ENDED),
            (3, OWNER_ENDED),
        ];
        let expected = [
            "1 Granted - Ex - -",
            "2 Denied - Ex - -",
            "2 Waits - Ex - -",
            "1 Callback Ex Ex - -",
            "3 Waits - Pr - -",
            "2 Cancelled - Ex 2 -",
            "1 Released Ex - - 5",
            "3 Granted - Pr 2 -",
        ];
        assert_eq!(entries(script), expected);
    }
}
