//! Delays a trylock that would fail only because of sessions that may be dead.
//!
//! Some programs make a single trylock and trust the result. For example, a program that starts a virtual machine tries
//! to lock its disk image, and concludes from a failure that the guest is running elsewhere. If the lock's holder has
//! just crashed, that conclusion is wrong. A trylock with the flag `PATIENT` therefore waits until the holder has
//! either responded or lost its locks:
//!
//! | what blocks the trylock | result |
//! |---|---|
//! | nothing | It is granted. |
//! | a session that this server has just heard from | It fails. |
//! | a dead session whose fence an operator must confirm | It fails. |
//! | any other session | It waits, and the server asks that session for a sign of life. |
//! | a slot that is not being served | It waits. |
//!
//! To the lock table, a delayed trylock looks like a message that arrived late. The delay therefore cannot affect
//! safety, as long as no later operation on the same lock overtakes the trylock.
//!
//! Other trylocks never wait. If one fails because of a recovery, its reply has the flag `RECOVERING`.

use std::collections::BTreeSet;

use dlm_core::cluster::FenceNeed;
use dlm_core::link::{Event, OperationKind};
use dlm_core::operation::{Action, Operation};
use dlm_core::recovery::{PhaseName, SlotMaster};
use dlm_core::{LockId, LockspaceId, Mode, OpId, Owner, RequestFlags, ResourceName, SessionId};
use dlm_core::{Status, StatusFlags, Tick};

use super::ServerMachine;
use super::master_state::{Held, Work};
use super::message::Output;
use super::per_slot::Key;

/// The longest time that a trylock waits. It covers a mount's lease, the grace period after an outage, and nearly a
/// minute for the fence and the journal replay.
const TRY_WAIT_US_MAX: u64 = 120_000_000;

/// How many trylocks a server delays at once, and how many locks it examines for each. Beyond these limits, a trylock
/// does not wait.
const HELD_TRIES_MAX: usize = 1024;
const VISITED_MAX: usize = 256;

/// If a session sent a message at most this long before a trylock, it is not asked for a sign of life.
const HEARD_LASTS_US: u64 = 50_000;

/// Listings leave out a trylock that has waited for less than this. Two live sessions that try each other's locks would
/// otherwise look like a deadlock for a moment.
const LISTED_AFTER_US: u64 = 250_000;

/// A delayed trylock, for listings.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DelayedTrylock {
    pub lockspace: LockspaceId,
    pub name: ResourceName,
    pub session: SessionId,
    pub lock: LockId,
    pub owner: Owner,
    pub mode: Mode,
    pub flags: RequestFlags,
    /// Whether it converts a lock that the lock table has.
    pub is_conversion: bool,
    pub since: Tick,
}

/// Removes [`RequestFlags::PATIENT`] from an operation. Returns whether the operation is a trylock that had the flag.
#[inline]
pub(super) fn take_patience(kind: &mut OperationKind) -> bool {
    let (OperationKind::Request { flags, .. } | OperationKind::Convert { flags, .. }) = kind else {
        return false;
    };
    let is_patient = flags.contains(RequestFlags::PATIENT | RequestFlags::NOQUEUE);
    flags.remove(RequestFlags::PATIENT);
    is_patient && !flags.contains(RequestFlags::ORPHAN)
}

/// Adds [`StatusFlags::RECOVERING`] to the reply to a failed trylock, if the master does not know all locks on its
/// resource.
pub(super) fn mark_if_recovering(
    master: &SlotMaster,
    operation: &Operation,
    events: &mut [(SessionId, Event)],
) {
    let is_unknown = || {
        master.unknown().any(|(_, closed)| {
            wanted(master, operation).is_some_and(|(lockspace, ..)| closed.contains(&lockspace))
        })
    };
    for (session, event) in events {
        if let Event::Done(done) = event
            && (*session, done.op, done.status)
                == (operation.session, operation.op, Status::TryFailed)
            && (master.phase() != PhaseName::Serving || is_unknown())
        {
            done.flags |= StatusFlags::RECOVERING;
        }
    }
}

/// Returns the resource, mode and flags of a trylock, or `None` if nothing can block it.
fn wanted(
    master: &SlotMaster,
    operation: &Operation,
) -> Option<(LockspaceId, ResourceName, Mode, RequestFlags)> {
    match operation.as_try()? {
        OperationKind::Request {
            lockspace,
            name,
            mode,
            flags,
            ..
        } => Some((*lockspace, name.clone(), *mode, *flags)),
        OperationKind::Convert {
            lock, mode, flags, ..
        } => {
            let (lockspace, name, held) = master.table().lock(operation.session, *lock)?;
            (!held.granted?.is_down_to(*mode)).then_some((lockspace, name, *mode, *flags))
        }
        OperationKind::Unlock { .. } | OperationKind::Cancel { .. } => None,
    }
}

/// Lists the sessions that make a trylock fail. Waiters count only if no holder does.
fn obstacles(master: &SlotMaster, operation: &Operation) -> Option<BTreeSet<SessionId>> {
    let (lockspace, name, mode, flags) = wanted(master, operation)?;
    let own = (operation.session, operation.as_try()?.lock());
    let unknown = master
        .unknown()
        .filter(|(_, closed)| closed.contains(&lockspace));
    let mut found = BTreeSet::from_iter(unknown.map(|(session, _)| session));
    if let Some(part) = master
        .table()
        .view_part((lockspace, &name), None, VISITED_MAX)
    {
        let others = part
            .resource
            .locks
            .iter()
            .filter(|it| (it.session, it.lock) != own);
        let holders = others
            .clone()
            .filter(|it| it.granted.is_some_and(|held| !held.compatible(mode)));
        found.extend(holders.map(|it| it.session));
        if found.is_empty() && !flags.contains(RequestFlags::NOORDER) {
            found.extend(
                others
                    .filter(|it| it.requested.is_some())
                    .map(|it| it.session),
            );
        }
    }
    Some(found)
}

impl ServerMachine {
    /// Lists the trylocks that have been delayed for longer than a live holder takes to respond.
    pub fn delayed_trylocks(&self) -> impl Iterator<Item = DelayedTrylock> {
        let held = self.masters.trylocks.held.iter();
        let held = held.filter(|held| self.now.since(held.since) >= LISTED_AFTER_US);
        held.filter_map(|held| {
            let (operation, kind) = (&held.operation, held.operation.as_try()?);
            let (OperationKind::Request { owner, .. } | OperationKind::Convert { owner, .. }) =
                *kind
            else {
                return None;
            };
            let master = &self.masters.all.get(&held.key)?.master;
            let (lockspace, name, mode, flags) = wanted(master, operation)?;
            Some(DelayedTrylock {
                lockspace,
                name,
                session: operation.session,
                lock: kind.lock(),
                owner,
                mode,
                flags,
                is_conversion: matches!(kind, OperationKind::Convert { .. }),
                since: held.since,
            })
        })
    }

    #[cold]
    pub(super) fn try_patiently(&mut self, key: Key, operation: Operation, out: &mut Vec<Output>) {
        if !self.masters.trylocks.any() {
            self.masters.trylocks.asked.clear();
        }
        let since = self.now;
        self.hold_or_pass(
            Held {
                key,
                operation,
                since,
            },
            out,
        );
    }

    /// Forwards the trylocks that have nothing left to wait for.
    pub(super) fn review_trylocks(&mut self, out: &mut Vec<Output>) {
        for held in std::mem::take(&mut self.masters.trylocks.held) {
            self.hold_or_pass(held, out);
        }
    }

    /// Notes that a session has sent a message. Call this before the message is processed.
    #[cold]
    pub(super) fn note_sign_of_life(&mut self, session: SessionId, out: &mut Vec<Output>) {
        if self.masters.trylocks.asked.remove(&session) {
            self.review_trylocks(out);
        }
    }

    /// Forwards a session's trylocks that its `later` action must not overtake.
    #[cold]
    pub(super) fn pass_trylocks_before(
        &mut self,
        session: SessionId,
        later: &Action,
        out: &mut Vec<Output>,
    ) {
        let is_due = |it: &mut Held| it.operation.session == session && it.must_precede(later);
        for held in Vec::from_iter(self.masters.trylocks.held.extract_if(.., is_due)) {
            self.route(held.key, Work::Operation(held.operation), out);
        }
    }

    fn hold_or_pass(&mut self, held: Held, out: &mut Vec<Output>) {
        let may_wait = self.masters.trylocks.held.len() < HELD_TRIES_MAX
            && self.now.since(held.since) < TRY_WAIT_US_MAX
            && self.is_live(held.operation.session);
        let Some(absent) = self.awaited_by(&held).filter(|_| may_wait) else {
            return self.route(held.key, Work::Operation(held.operation), out);
        };
        for session in absent {
            if self.masters.trylocks.asked.insert(session) {
                // This reply refers to no operation. Clients of all versions acknowledge it, and otherwise ignore it.
                self.notify(
                    session,
                    None,
                    Event::Purged {
                        op: OpId(0),
                        locks: 0,
                    },
                    out,
                );
            }
        }
        if self.needs.any_silent() {
            self.note_try(held.key, &held.operation);
        }
        self.masters.trylocks.held.push(held);
    }

    /// Returns the sessions that a trylock waits for. The set is empty if the trylock waits for its slot. Returns
    /// `None` if the trylock need not wait.
    fn awaited_by(
        &self,
        Held {
            key,
            operation,
            since,
        }: &Held,
    ) -> Option<BTreeSet<SessionId>> {
        let Some(mastered) = self.masters.all.get(key) else {
            return (key.1 > self.state.slot(key.0).epoch).then(BTreeSet::new);
        };
        match mastered.master.phase() {
            PhaseName::Leaving | PhaseName::Broken => return None,
            PhaseName::Serving if self.lease.holds(self.now) => {}
            _ => return Some(BTreeSet::new()),
        }
        let found = obstacles(&mastered.master, operation)?;
        let is_there = |&session: &SessionId| {
            let heard_at = self.streams.heard_at(session);
            heard_at.is_some_and(|at| since.since(at) < HEARD_LASTS_US)
        };
        let needs_operator = |(session, need)| {
            need == FenceNeed::Command && !self.has_fence_command() && found.contains(&session)
        };
        let is_decided = match found.is_empty() {
            // The master opens a lockspace in steps.
            true => !mastered.master.is_busy(),
            false => found.iter().any(is_there) || self.fences_wanted().any(needs_operator),
        };
        (!is_decided).then_some(found)
    }
}
