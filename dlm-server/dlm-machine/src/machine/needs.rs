//! Determines whether other sessions need the locks of an absent session.
//!
//! Declaring a session dead is expensive, because its host is fenced, so the cluster avoids it while the session blocks
//! nobody. An absent session is *needed* if another session waits for one of its locks or has just failed a trylock on
//! one. It is also needed if another session's request waits for a recovering slot that still lacks the absent
//! session's claims (its report of its locks), or for a lockspace that is closed for that reason. Requests from
//! unresponsive sessions and from [`Owner::HOUSEKEEPING`] do not count.
//!
//! The check is used in two cases:
//!
//! - The leader asks each master about unresponsive sessions (`unresponsive.rs`).
//! - A master checks sessions that renew their leases but have no stream to this server, not even through a relay. If
//!   such a session is needed, the master evicts it as a last resort.
//!
//! When in doubt, a session counts as needed, because otherwise the waiting session would hang.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::cluster::Death;
use dlm_core::cluster::limits::SESSIONS_MAX;
use dlm_core::link::OperationKind;
use dlm_core::operation::Operation;
use dlm_core::recovery::SlotMaster;
use dlm_core::{LockspaceId, Mode, Owner, ResourceName, SessionId, Tick};

use super::ServerMachine;
use super::master_state::{Mastered, WaitReason, Work};
use super::need_state::Needs;
use super::per_slot::Key;
use super::unresponsive::Inquiry;

/// How many locks one search may visit: about a millisecond of work.
const VISITED_MAX: usize = 8192;

/// How long an inquiry or a failed trylock is remembered. This is long enough to cover an election.
const RECENT_US: u64 = 2_000_000;

/// How many checks must find a session needed and without a stream before it is evicted. The checks span the deadline
/// for claims.
const CHECKS_TO_EVICT: u64 = 5;

type Sessions = BTreeSet<SessionId>;

/// Collects the sessions that block some request.
#[derive(Default)]
struct Search {
    found: Sessions,
    visited: usize,
}

impl Search {
    /// Adds the sessions that hold a resource in conflict with `wanted`, queue for it, or may have unknown locks on it.
    /// Returns `None` if the search has reached its limit.
    fn visit(
        &mut self,
        master: &SlotMaster,
        resource: (LockspaceId, &ResourceName),
        wanted: Mode,
    ) -> Option<()> {
        for (session, closed) in master.unknown() {
            self.visited += 1;
            self.found
                .extend(closed.contains(&resource.0).then_some(session));
        }
        let room = VISITED_MAX.checked_sub(self.visited)?;
        let Some(part) = master.table().view_part(resource, None, room) else {
            return Some(());
        };
        self.visited += part.work;
        let blocking = part.resource.locks.iter().filter(|lock| {
            lock.requested.is_some() || lock.granted.is_some_and(|held| !held.compatible(wanted))
        });
        self.found.extend(blocking.map(|lock| lock.session));
        part.rest.is_none().then_some(())
    }
}

impl ServerMachine {
    /// Replies to the leader's inquiry with the sessions that are needed on this server.
    pub fn inquire(&mut self, now: Tick, inquiry: &Inquiry) -> Vec<SessionId> {
        self.backups.review();
        let needs = &mut self.needs;
        needs.expired.retain(|it, _| needs.silent.contains_key(it));
        (needs.silent, needs.asked_at) = (BTreeMap::new(), now);
        for one in inquiry.iter().take(SESSIONS_MAX) {
            let session = SessionId(one.session);
            needs.silent.insert(session, now.plus(one.grace_us));
            if one.expired {
                needs.expired.entry(session).or_insert(now);
            }
            // A session whose lease is always renewed at the last moment must still send its claims.
            if one.expired || one.grace_us > 0 {
                needs.excused.insert(session, now);
            }
        }
        for tried in [&mut needs.tried, &mut needs.tried_in_recovery] {
            tried.retain(|it, at| needs.silent.contains_key(it) && now.since(*at) < RECENT_US);
        }
        let mut needed = self.needed(self.needs.silent.keys().copied().collect());
        needed.extend(self.needs.tried.keys());
        // A backup's copy may have ended the recovery since.
        let is_awaited = |session: &&SessionId| {
            self.masters()
                .any(|master| master.awaited().any(|it| it == **session))
        };
        needed.extend(self.needs.tried_in_recovery.keys().filter(is_awaited));
        needed.into_iter().collect()
    }

    /// Returns the `absent` sessions for which a present session waits.
    fn needed(&self, absent: Sessions) -> Sessions {
        let is_present = |session: SessionId| {
            let known = self.state.sessions().get(&session);
            known.is_some_and(|one| one.is_live())
                && !absent.contains(&session)
                && !self.needs.silent.contains_key(&session)
        };
        let mut search = Search::default();
        let mut masters = self.masters.all.iter().take_while(|_| !absent.is_empty());
        match masters.try_for_each(|(&key, it)| self.search(key, it, &is_present, &mut search)) {
            Some(()) => &absent & &search.found,
            None => absent.clone(),
        }
    }

    fn search(
        &self,
        key: Key,
        mastered: &Mastered,
        is_present: &impl Fn(SessionId) -> bool,
        search: &mut Search,
    ) -> Option<()> {
        let master = &mastered.master;
        if master.awaited().next().is_some() {
            // Even housekeeping requests count here: they cannot be cancelled, and a program's request may be queued
            // behind one in the client.
            let blocked = self.masters.waiting.get(&(WaitReason::Service, key));
            let blocked = blocked
                .into_iter()
                .flatten()
                .filter_map(|(_, work)| match work {
                    Work::Operation(operation) if !operation.lazy_reply() => {
                        Some(operation.session)
                    }
                    _ => None,
                });
            if blocked
                .chain(mastered.unanswered.iter().copied())
                .any(is_present)
            {
                search
                    .found
                    .extend(master.awaited().inspect(|_| search.visited += 1));
            }
            return (search.visited <= VISITED_MAX).then_some(());
        }
        let (table, mut seen) = (master.table(), BTreeSet::new());
        for (session, lock) in mastered
            .replies
            .waiters()
            .take_while(|_| table.waiting() > 0)
        {
            search.visited += 1;
            (search.visited <= VISITED_MAX).then_some(())?;
            if let Some((lockspace, name, waiter)) = table.lock(session, lock)
                && let Some(wanted) = waiter.requested
                && waiter.owner != Owner::HOUSEKEEPING
                && is_present(session)
                && seen.insert((lockspace, name.clone(), wanted))
            {
                search.visit(master, (lockspace, &name), wanted)?;
            }
        }
        Some(())
    }

    /// Notes the unresponsive sessions that make a trylock fail. The lock table does not record failed trylocks.
    #[cold]
    pub(super) fn note_try(&mut self, key: Key, operation: &Operation) -> Option<()> {
        let (kind, master) = (operation.as_try()?, &self.masters.all.get(&key)?.master);
        let (resource, mode, owner) = match kind {
            OperationKind::Request {
                lockspace,
                name,
                mode,
                owner,
                ..
            } => (Some((*lockspace, name.clone())), *mode, *owner),
            OperationKind::Convert {
                lock, mode, owner, ..
            } => {
                let held = master.table().lock(operation.session, *lock);
                (
                    held.map(|(lockspace, name, _)| (lockspace, name)),
                    *mode,
                    *owner,
                )
            }
            OperationKind::Unlock { .. } | OperationKind::Cancel { .. } => return None,
        };
        let Needs {
            silent,
            tried,
            tried_in_recovery,
            ..
        } = &mut self.needs;
        if owner == Owner::HOUSEKEEPING || silent.contains_key(&operation.session) {
            return None;
        }
        let mut search = Search::default();
        let awaited = master.awaited().filter(|it| silent.contains_key(it));
        tried_in_recovery.extend(awaited.map(|session| (session, self.now)));
        let is_whole =
            resource.is_none_or(|(at, name)| search.visit(master, (at, &name), mode).is_some());
        let met = silent
            .keys()
            .filter(|it| !is_whole || search.found.contains(it));
        tried.extend(met.map(|&session| (session, self.now)));
        Some(())
    }

    /// Forgets old inquiries, and evicts the sessions that other sessions have needed for a long time while they had no
    /// stream to this server.
    pub(super) fn check_absent(&mut self) {
        let now = self.now;
        if now.since(self.needs.asked_at) >= RECENT_US {
            self.needs.silent.clear();
        }
        if now < self.needs.check_at {
            return;
        }
        let patience_us = self.reassert_us_max();
        self.needs.check_at = now.plus(patience_us / (CHECKS_TO_EVICT - 1));
        self.needs
            .excused
            .retain(|_, at| now.since(*at) < patience_us);
        let mut absent = self.streams.take_absent();
        let is_steady = self.lease.holds(now) && now.since(self.lease.steady_since) >= patience_us;
        absent.retain(|session| is_steady && !self.needs.excused.contains_key(session));
        let before = std::mem::take(&mut self.needs.missing);
        for session in self.needed(absent) {
            let checks = before.get(&session).unwrap_or(&0) + 1;
            self.needs.missing.insert(session, checks);
            if checks >= CHECKS_TO_EVICT {
                self.masters
                    .evict
                    .entry(session)
                    .or_insert(Death::NotAnswering);
                self.proposals.hurry();
            }
        }
    }

    /// Lists the sessions that others need, and that have had no stream here for a while.
    pub(super) fn missing_sessions(&self) -> impl Iterator<Item = SessionId> {
        let missing = self.needs.missing.iter();
        missing.filter_map(|(&session, &checks)| (checks > 1).then_some(session))
    }
}
