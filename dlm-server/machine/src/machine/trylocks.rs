//! Holds a *patient* try back while it would fail only because of sessions that may be gone. A program that starts a
//! guest tries its lock once, and takes a failure for a running guest.
//!
//! | in the trylock's way is | it |
//! |---|---|
//! | nothing | goes on, and is granted |
//! | a session that this server has just heard from | goes on, and fails |
//! | a dead session that waits for an operator | goes on, and fails |
//! | any other session, which is asked for a sign of life | waits |
//! | a slot that is not served | waits |
//!
//! To the lock table, a held try is a message that is late. So no safety rests on this, as long as no later operation on
//! the same lock overtakes it.

use std::collections::BTreeSet;

use dlm_core::cluster::FenceNeed;
use dlm_core::link::{BulkOperation, Event, OperationKind};
use dlm_core::operation::{Action, Operation};
use dlm_core::recovery::{PhaseName, SlotMaster};
use dlm_core::{LockspaceId, Mode, OpId, RequestFlags, ResourceName, SessionId, Tick};

use super::ServerMachine;
use super::masters::Work;
use super::message::Output;
use super::per_slot::Key;

/// How long a trylock waits: a mount's lease, the grace after an outage, and nearly a minute for the fence and the
/// replay.
const TRY_WAIT_US_MAX: u64 = 120_000_000;

/// How many tries a server holds, and how many locks it looks at for each. Beyond that, a trylock does not wait.
const HELD_TRIES_MAX: usize = 1024;
const VISITED_MAX: usize = 256;

/// A session that was heard so shortly before a trylock need not be asked.
const HEARD_LASTS_US: u64 = 50_000;

#[derive(Debug, Default)]
pub(super) struct Trylocks {
    held: Vec<Held>,
    /// The sessions that owe a sign of life.
    asked: BTreeSet<SessionId>,
}

#[derive(Debug)]
struct Held {
    key: Key,
    operation: Operation,
    since: Tick,
}

impl Trylocks {
    #[inline]
    pub(super) const fn any(&self) -> bool {
        !self.held.is_empty()
    }
}

impl Held {
    fn must_precede(&self, later: &Action) -> bool {
        use OperationKind::{Convert, Request};
        match (later, self.operation.as_try()) {
            (Action::Single(later), Some(own)) => later.lock() == own.lock(),
            (
                Action::Bulk(BulkOperation::OwnerEnded { owner: ended }),
                Some(Request { owner, .. } | Convert { owner, .. }),
            ) => ended == owner,
            (
                Action::Bulk(BulkOperation::LeaveLockspace { lockspace: left }),
                Some(Request { lockspace, .. }),
            ) => left == lockspace,
            _ => true,
        }
    }
}

/// Takes [`RequestFlags::PATIENT`] from an operation, and returns whether that is a trylock which had it.
#[inline]
pub(super) fn take_patience(kind: &mut OperationKind) -> bool {
    let (OperationKind::Request { flags, .. } | OperationKind::Convert { flags, .. }) = kind else {
        return false;
    };
    let is_patient = flags.contains(RequestFlags::PATIENT | RequestFlags::NOQUEUE);
    flags.remove(RequestFlags::PATIENT);
    is_patient && !flags.contains(RequestFlags::ORPHAN)
}

/// Returns the resource, mode and flags of a trylock, unless nothing can be in its way.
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

    /// Passes on the tries that have nothing left to wait for.
    pub(super) fn review_tries(&mut self, out: &mut Vec<Output>) {
        for held in std::mem::take(&mut self.masters.trylocks.held) {
            self.hold_or_pass(held, out);
        }
    }

    /// Notes a session's message, before that has any effect.
    #[cold]
    pub(super) fn note_sign_of_life(&mut self, session: SessionId, out: &mut Vec<Output>) {
        if self.masters.trylocks.asked.remove(&session) {
            self.review_tries(out);
        }
    }

    /// Passes on a session's tries that its `later` action must not overtake.
    #[cold]
    pub(super) fn pass_tries_before(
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
                // Clients of all versions acknowledge this reply to no operation, and otherwise ignore it.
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

    /// Returns the sessions that a trylock waits for, which are none if it waits for its slot. `None` lets it go on.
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
