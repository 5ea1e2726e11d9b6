//! The bookkeeping of a client in the cluster simulator: its locks and its pending operations, each identified by a
//! *ticket*. Every request and answer is also recorded as a *fact*, an event in the history that the checkers verify.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::link::OperationKind;
use dlm_core::{LockId, LockspaceId, Mode, RequestFlags, ResourceName, Status};
use dlm_core::{StatusFlags, Tick, Token};
use glock_core::session::{Completion, Failure, Outcome, Ticket as SessionTicket};

use super::coverage::{Counters, CoveragePoint};
use crate::checkers::{ClientId, End, Fact, Lock, Resource, Stored, Ticket, Want};

/// The kind of operation that a ticket belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    /// A request or a conversion.
    Acquire,
    Cancel,
    Unlock,
}

/// One of the client's locks, with the tickets of its pending operations.
#[derive(Clone, Debug)]
pub(super) struct OwnLock {
    pub(super) mode: Option<Mode>,
    acquire: Option<Ticket>,
    cancel: Option<Ticket>,
    unlock: Option<Ticket>,
    /// When the request or conversion was asked for, and how long it may wait.
    pub(super) since: Tick,
    pub(super) patience_us: u64,
    /// A blocking callback has arrived.
    pub(super) blocked: bool,
    space: Option<LockspaceId>,
    /// Whether the lock was requested with a value block. Without one, it never stores a value.
    pub(super) has_value: bool,
}

impl OwnLock {
    /// Returns whether the lock is held and has no pending operation.
    pub(super) const fn is_idle(&self) -> bool {
        self.mode.is_some()
            && self.acquire.is_none()
            && self.cancel.is_none()
            && self.unlock.is_none()
    }

    /// Returns the held mode, and whether the lock may store values.
    pub(super) fn held(&self) -> Option<(Mode, bool)> {
        Some((self.mode?, self.has_value))
    }

    /// Returns whether a request or conversion is pending, with no cancel or unlock.
    pub(super) const fn is_waiting(&self) -> bool {
        self.acquire.is_some() && self.cancel.is_none() && self.unlock.is_none()
    }

    const fn is_gone(&self) -> bool {
        self.mode.is_none()
            && self.acquire.is_none()
            && self.cancel.is_none()
            && self.unlock.is_none()
    }
}

/// A client's view of its session.
#[derive(Clone, Debug)]
pub(super) struct Records {
    client: ClientId,
    /// Counts the rare situations that the run reaches.
    counters: Counters,
    pub(super) joined: bool,
    /// The lockspaces that are open, in the order in which they were asked for.
    pub(super) lockspaces: Vec<LockspaceId>,
    pub(super) locks: BTreeMap<LockId, OwnLock>,
    /// The pending operations on locks.
    tickets: BTreeMap<Ticket, (LockId, Class)>,
    /// The other pending calls to the cluster, such as joining it or opening a lockspace.
    calls: BTreeSet<Ticket>,
    /// The pending call that leaves the last lockspace.
    leave_call: Option<Ticket>,
    next_ticket: u64,
    next_lock: u64,
}

impl Records {
    pub(super) const fn new(client: ClientId, counters: Counters) -> Self {
        Self {
            client,
            counters,
            joined: false,
            lockspaces: Vec::new(),
            locks: BTreeMap::new(),
            tickets: BTreeMap::new(),
            calls: BTreeSet::new(),
            leave_call: None,
            next_ticket: 1,
            next_lock: 1,
        }
    }

    /// Records a call to the cluster, described by `what`.
    pub(super) fn record_call(&mut self, what: String, facts: &mut Vec<Fact>) -> SessionTicket {
        let ticket = self.record_wait(what, facts);
        self.calls.insert(ticket);
        SessionTicket(ticket.0)
    }

    /// Records the start of a wait: a task's for a glock, or the session's for the answer to a call.
    pub(super) fn record_wait(&mut self, what: String, facts: &mut Vec<Fact>) -> Ticket {
        let (client, ticket) = (self.client, self.ticket());
        facts.push(Fact::Called {
            client,
            ticket,
            what,
        });
        ticket
    }

    /// Records the end of a wait.
    pub(super) fn record_answer(&self, ticket: Ticket, how: String, facts: &mut Vec<Fact>) {
        let client = self.client;
        facts.push(Fact::Answered {
            client,
            ticket,
            how,
        });
    }

    /// Records that a task holds a glock.
    pub(super) fn record_hold(
        &self,
        holder: Ticket,
        (resource, mode, token): (Resource, Mode, Token),
        facts: &mut Vec<Fact>,
    ) {
        self.record_answer(holder, "holds".to_owned(), facts);
        facts.push(Fact::Holds {
            client: self.client,
            holder,
            resource,
            mode,
            token,
        });
    }

    /// Records that a task released a glock.
    pub(super) fn record_release(&self, holder: Ticket, facts: &mut Vec<Fact>) {
        let client = self.client;
        facts.push(Fact::LetGo { client, holder });
    }

    /// Returns the lockspace opened last, if the client has no locks in it.
    pub(super) fn unused(&self) -> Option<LockspaceId> {
        let last = self.lockspaces.last().copied()?;
        let mut locks = self.locks.values();
        (!locks.any(|own| own.space == Some(last))).then_some(last)
    }

    /// Records a call to leave the last lockspace.
    pub(super) fn record_leave(&mut self, facts: &mut Vec<Fact>) -> SessionTicket {
        let ticket = self.record_call("leaves a lockspace".to_owned(), facts);
        self.leave_call = Some(Ticket(ticket.0));
        ticket
    }

    /// Records the answer to the join call.
    pub(super) fn record_join(&mut self, facts: &mut Vec<Fact>) {
        self.joined = true;
        // Joining is always a session's first call.
        let ticket = Ticket(1);
        self.calls.remove(&ticket);
        self.record_answer(ticket, "joined".to_owned(), facts);
    }

    pub(super) fn waits_for_calls(&self) -> bool {
        !self.calls.is_empty()
    }

    const fn ticket(&mut self) -> Ticket {
        self.next_ticket += 1;
        Ticket(self.next_ticket - 1)
    }

    const fn key(&self, lock: LockId) -> Lock {
        Lock {
            client: self.client,
            lock,
        }
    }

    pub(super) const fn new_lock(&mut self) -> LockId {
        self.next_lock += 1;
        LockId(self.next_lock - 1)
    }

    /// Records the start of an operation on a lock.
    pub(super) fn record_operation(
        &mut self,
        now: Tick,
        kind: &OperationKind,
        patience_us: u64,
        facts: &mut Vec<Fact>,
    ) -> SessionTicket {
        let ticket = self.ticket();
        let id = kind.lock();
        let (want, flags, value, what) = for_history(kind);
        let own = self.locks.entry(id).or_insert_with(|| OwnLock {
            mode: None,
            acquire: None,
            cancel: None,
            unlock: None,
            since: now,
            patience_us,
            blocked: false,
            space: match kind {
                OperationKind::Request { lockspace, .. } => Some(*lockspace),
                _ => None,
            },
            has_value: flags.contains(RequestFlags::VALBLK),
        });
        match what {
            Class::Acquire => {
                own.acquire = Some(ticket);
                (own.since, own.patience_us) = (now, patience_us);
            }
            Class::Cancel => own.cancel = Some(ticket),
            Class::Unlock => own.unlock = Some(ticket),
        }
        self.tickets.insert(ticket, (id, what));
        facts.push(Fact::Asked {
            lock: self.key(id),
            ticket,
            want,
            flags,
            value,
        });
        SessionTicket(ticket.0)
    }

    /// Records an answer.
    pub(super) fn answered(
        &mut self,
        ticket: SessionTicket,
        answer: Outcome,
        facts: &mut Vec<Fact>,
    ) {
        let ticket = Ticket(ticket.0);
        match answer {
            Outcome::Lock(completion) => self.completed(ticket, completion, facts),
            // The session has ended. The checkers then expect no answers, so this one needs no fact.
            Outcome::Failed(Failure::Over) => {
                self.tickets.remove(&ticket);
                self.calls.remove(&ticket);
            }
            answer => {
                assert!(self.calls.remove(&ticket), "{ticket:?} {answer:?}");
                if let Outcome::Opened { lockspace, .. } = answer {
                    self.lockspaces.push(lockspace);
                    if lockspace.generation() > 1 {
                        self.counters.increment(CoveragePoint::LockspaceAgain);
                    }
                }
                if self.leave_call == Some(ticket) {
                    let left = matches!(answer, Outcome::Purged { .. });
                    assert!(left, "leaving an open lockspace succeeds: {answer:?}");
                    self.leave_call = None;
                    self.lockspaces.pop();
                    self.counters.increment(CoveragePoint::LockspaceLeft);
                }
                self.record_answer(ticket, format!("{answer:?}"), facts);
            }
        }
    }

    fn completed(&mut self, ticket: Ticket, completion: Completion, facts: &mut Vec<Fact>) {
        let (id, what) = self
            .tickets
            .remove(&ticket)
            .expect("an answer has a pending ticket");
        self.count(&completion);
        let key = self.key(id);
        let own = self
            .locks
            .get_mut(&id)
            .expect("a pending ticket's lock exists");
        own.mode = completion.mode;
        match what {
            Class::Acquire => own.acquire = None,
            Class::Cancel => own.cancel = None,
            Class::Unlock => own.unlock = None,
        }
        if own.is_gone() {
            self.locks.remove(&id);
        }
        let not_valid = completion.flags.contains(StatusFlags::VALNOTVALID);
        let value = completion.value.map(|value| {
            if not_valid {
                Stored::NotValid
            } else {
                Stored::Valid(value.as_bytes().to_vec())
            }
        });
        let end = End {
            status: completion.status,
            mode: completion.mode,
            token: completion.token,
            value,
        };
        facts.push(Fact::Ended {
            lock: key,
            ticket,
            end,
        });
    }

    /// Counts the rare situations that a result shows.
    fn count(&self, completion: &Completion) {
        match completion.status {
            Status::Cancelled => self.counters.increment(CoveragePoint::Cancelled),
            Status::Deadlock => self.counters.increment(CoveragePoint::Deadlock),
            Status::TryFailed => self.counters.increment(CoveragePoint::TryFailed),
            _ => {}
        }
        if let Some(value) = &completion.value {
            if completion.flags.contains(StatusFlags::VALNOTVALID) {
                self.counters.increment(CoveragePoint::NotValid);
            } else if value.as_bytes().iter().any(|byte| *byte != 0) {
                self.counters.increment(CoveragePoint::ValueRead);
            }
        }
        let other = StatusFlags::DEMOTED | StatusFlags::ALTMODE;
        if completion.flags.intersects(other) {
            self.counters.increment(CoveragePoint::OtherMode);
        }
    }

    /// Records that a lock's mode was weakened.
    pub(super) fn weakened(&mut self, id: LockId, mode: Mode, facts: &mut Vec<Fact>) {
        self.counters.increment(CoveragePoint::Weakened);
        if let Some(own) = self.locks.get_mut(&id) {
            own.mode = Some(mode);
        }
        let lock = self.key(id);
        facts.push(Fact::Weakened { lock, mode });
    }

    /// Records a blocking callback.
    pub(super) fn blocked(&mut self, id: LockId, mode: Mode, facts: &mut Vec<Fact>) {
        if let Some(own) = self.locks.get_mut(&id) {
            own.blocked = true;
            let lock = self.key(id);
            facts.push(Fact::Blocked { lock, mode });
        }
    }

    /// Returns the ticket of a lock's pending request or conversion.
    pub(super) fn pending_acquire(&self, lock: LockId) -> Option<Ticket> {
        self.locks.get(&lock)?.acquire
    }

    /// Records a queue position, if the operation is still pending.
    pub(super) fn queued(&self, id: LockId, of: Ticket, serial: u64, facts: &mut Vec<Fact>) {
        if self.pending_acquire(id) == Some(of) {
            facts.push(Fact::Queued {
                lock: self.key(id),
                ticket: of,
                serial,
            });
        }
    }
}

/// Translates an operation for the history. Returns the operation, its flags, the value to store, and its kind.
fn for_history(kind: &OperationKind) -> (Want, RequestFlags, Option<Vec<u8>>, Class) {
    let none = RequestFlags::empty();
    match kind {
        OperationKind::Request {
            lockspace,
            name,
            mode,
            flags,
            ..
        } => {
            let (mode, resource) = (*mode, resource(*lockspace, name));
            (
                Want::Request { resource, mode },
                *flags,
                None,
                Class::Acquire,
            )
        }
        OperationKind::Convert {
            mode, flags, value, ..
        } => {
            let value = value.as_ref().map(|value| value.as_bytes().to_vec());
            let mode = *mode;
            (Want::Convert { mode }, *flags, value, Class::Acquire)
        }
        OperationKind::Unlock { flags, value, .. } => {
            let value = value.as_ref().map(|value| value.as_bytes().to_vec());
            (Want::Unlock, *flags, value, Class::Unlock)
        }
        OperationKind::Cancel { .. } => (Want::Cancel, none, None, Class::Cancel),
    }
}

fn resource(lockspace: LockspaceId, name: &ResourceName) -> Resource {
    let name = name.clone();
    Resource { lockspace, name }
}
