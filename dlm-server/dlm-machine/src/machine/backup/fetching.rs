//! Lets a recovering slot use a backup's copy in place of the claims of a session that is absent or dead.
//!
//! The copied locks enter the table as ordinary locks of that session. So they block only conflicting requests, and a
//! session that waits for one of them gets the absent holder declared dead, as usual.
//!
//! If an absent session has no copy, the slot is served without its locks, and only its own lockspaces stay closed.
//!
//! A live session may come back, and must then still claim its locks and its pending operations. The master does not
//! merge these claims into its table, but asks for another recovery, in which all sessions claim again. Until each
//! absent session is back or dead, the slot is not marked as served in the log, so that it cannot move.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::cluster::Death;
use dlm_core::recovery::{Claim, PhaseName, SlotMaster};
use dlm_core::{Epoch, ServerId, SessionId};
use glockwork_proto::internal::backup::BackupMessage;

use super::COPIED_SESSIONS_MAX;
use super::state::{Fetch, RESEND_US, StandIns};
use crate::machine::ServerMachine;
use crate::machine::master_state::Mastered;
use crate::machine::message::Output;
use crate::machine::per_slot::Key;

/// A session counts as absent if it has sent nothing for this long during a recovery. A mistake costs only one more
/// recovery.
const ABSENT_AFTER_US: u64 = 100_000;

/// After a mistake, the slot's next recovery waits this many times longer, so that a slow session is not starved.
const PATIENCE_FACTOR: u64 = 4;

/// A recovery waits this many times longer for a session without a copy, because a mistake also closes its lockspaces.
const UNCOPIED_FACTOR: u64 = 3;

/// How long a recovery waits for copies of dead sessions' locks.
const FETCH_US_MAX: u64 = 500_000;

impl ServerMachine {
    /// Prepares a new recovery for the use of copies.
    pub(in crate::machine) fn begin_fetch(
        &mut self,
        key: Key,
        master: &mut SlotMaster,
    ) -> Option<Fetch> {
        let raised = self.backups.patience.remove(&key.0);
        let raised = raised.filter(|&(epoch, _)| epoch == key.1);
        if master.phase() != PhaseName::Recovering || !self.spans_hosts() {
            return None;
        }
        master.await_copies();
        Some(Fetch {
            began: self.now,
            patience_us: raised.map_or(ABSENT_AFTER_US, |(_, us)| us),
            first_asked: None,
            ask_at: self.now,
            exhausted: BTreeSet::new(),
            copies: BTreeMap::new(),
        })
    }

    pub(super) fn fetch_copies(&mut self, out: &mut Vec<Output>) {
        if !self.masters.any_starting() || !self.lease.holds(self.now) {
            return;
        }
        for key in self.masters.starting_in(PhaseName::Recovering) {
            // The master must have seen all claims and session events that this server has.
            if self.is_idle(key) && self.backlog.has_budget() {
                self.ask_for_copies(key, out);
                self.use_copies(key);
                self.proceed_without_copies(key);
            }
        }
    }

    /// Returns for how long a session has sent nothing during a recovery.
    fn silence_us(&self, session: SessionId, fetch: &Fetch) -> u64 {
        let heard_at = self.streams.heard_at(session).unwrap_or_default();
        self.now.since(heard_at.max(fetch.began))
    }

    /// Returns the sessions that a recovery waits for, each with whether it is absent or dead. Returns `None` if there
    /// are too many.
    fn missing(&self, mastered: &Mastered) -> Option<Vec<(SessionId, bool)>> {
        let (master, fetch) = (&mastered.master, mastered.fetch.as_ref()?);
        let is_absent = |session| self.silence_us(session, fetch) >= fetch.patience_us;
        let live = master.awaited().map(|it| (it, is_absent(it)));
        let all = live.chain(master.copies_awaited().map(|it| (it, true)));
        let all: Vec<_> = all.take(COPIED_SESSIONS_MAX + 1).collect();
        (all.len() <= COPIED_SESSIONS_MAX).then_some(all)
    }

    fn ask_for_copies(&mut self, key: Key, out: &mut Vec<Output>) -> Option<()> {
        let mut missing = self.missing(self.masters.all.get(&key)?)?;
        let fetch = self.masters.all.get_mut(&key)?.fetch.as_mut()?;
        missing.retain(|(session, _)| !fetch.copies.contains_key(session));
        if self.now < fetch.ask_at || !missing.iter().any(|&(_, is_absent)| is_absent) {
            return None;
        }
        // Servers that never reply are asked less and less often.
        let asked_us = self.now.since(*fetch.first_asked.get_or_insert(self.now));
        fetch.ask_at = self.now.plus(RESEND_US.max(asked_us / 2));
        // The request names all missing sessions, so that a server that has none of them need not be asked again.
        let sessions: Vec<SessionId> = missing.into_iter().map(|(session, _)| session).collect();
        // A server that has been declared lost may still run, and have final copies.
        let servers = self.state.servers().keys().copied();
        let servers: Vec<_> = servers.filter(|it| !fetch.exhausted.contains(it)).collect();
        let key = (key.0, Epoch(key.1.0.checked_sub(1)?));
        for server in servers {
            let sessions = sessions.clone();
            self.send_backup(server, BackupMessage::Wanted { key, sessions }, out);
        }
        Some(())
    }

    pub(super) fn copies_received(
        &mut self,
        from: ServerId,
        (slot, epoch): Key,
        copies: Vec<(SessionId, Vec<Claim>)>,
    ) -> Option<()> {
        let key = (slot, Epoch(epoch.0.checked_add(1)?));
        let fetch = self.masters.all.get_mut(&key)?.fetch.as_mut()?;
        if copies.is_empty() {
            fetch.exhausted.insert(from);
        }
        for (session, copy) in copies {
            fetch.copies.entry(session).or_insert(Some(copy));
        }
        Some(())
    }

    /// Passes the copies of absent and dead sessions to the master, and gives up on the rest when that is due.
    fn use_copies(&mut self, key: Key) -> Option<()> {
        let missing = self.missing(self.masters.all.get(&key)?);
        let Mastered {
            master,
            fetch,
            stand_ins,
            ..
        } = self.masters.all.get_mut(&key)?;
        let (fetch, touched) = (fetch.as_mut()?, master.table().touched());
        for &(session, _) in missing.iter().flatten().filter(|(_, is_absent)| *is_absent) {
            if let Some(copy) = fetch.copies.get_mut(&session).and_then(Option::take)
                && master.use_copy(session, copy.clone())
            {
                self.backups.store.keep_used(key, session, copy);
                stand_ins.since.insert(session, self.now);
                self.backups.is_used = true;
            }
        }
        let mut servers = self.state.servers().keys();
        let is_hopeless = servers.all(|it| fetch.exhausted.contains(it))
            || self.now.since(fetch.first_asked.unwrap_or(fetch.began)) >= FETCH_US_MAX;
        if is_hopeless && master.copies_awaited().next().is_some() {
            master.stop_awaiting_copies();
        }
        self.backlog.charge(master, touched, &self.outputs);
        Some(())
    }

    /// Ends a recovery that waits only for absent sessions without a copy, if that lets another lockspace be served.
    fn proceed_without_copies(&mut self, key: Key) -> Option<()> {
        let mastered = self.masters.all.get(&key)?;
        let fetch = mastered.fetch.as_ref()?;
        let mut running = self.state.running();
        running
            .all(|it| fetch.exhausted.contains(&it.server))
            .then_some(())?;
        let patience_us = fetch.patience_us.saturating_mul(UNCOPIED_FACTOR);
        let (mut absent, mut closed) = (Vec::new(), BTreeSet::new());
        for session in mastered.master.awaited() {
            (self.silence_us(session, fetch) >= patience_us).then_some(())?;
            absent.push(session);
            closed.extend(self.state.lockspaces_of(session));
        }
        (closed.len() < self.state.lockspaces().len()).then_some(())?;
        let mastered = self.masters.all.get_mut(&key)?;
        let touched = mastered.master.table().touched();
        for session in absent {
            if mastered.master.proceed_without(session) {
                mastered.stand_ins.since.insert(session, self.now);
                self.backups.is_used = true;
            }
        }
        self.backlog
            .charge(&mastered.master, touched, &self.outputs);
        Some(())
    }

    /// Notices the absent sessions that have died or come back. Evicts those that renew their leases but stay away,
    /// like any session that does not claim its locks.
    pub(super) fn check_stand_ins(&mut self) {
        if !self.backups.is_used {
            return;
        }
        let (now, deadline_us) = (self.now, self.reassert_us_max());
        let is_steady = self.lease.holds(now) && now.since(self.lease.steady_since) >= deadline_us;
        let waiting = self.masters.all.iter().filter(|(_, it)| it.stand_ins.any());
        for key in Vec::from_iter(waiting.map(|(&key, _)| key)) {
            let mastered = self.masters.all.get_mut(&key).expect("it was just listed");
            let StandIns { since, any_back } = &mut mastered.stand_ins;
            let sessions = self.state.sessions();
            since.retain(|it, _| sessions.get(it).is_some_and(|it| it.is_live()));
            for (&session, &since) in since.iter() {
                if self.streams.heard_at(session) >= Some(since) {
                    *any_back = true;
                } else if is_steady
                    && now.since(since) >= deadline_us
                    && !self.needs.is_excused(session)
                {
                    self.masters.evict.insert(session, Death::NotReasserted);
                }
            }
            if *any_back && let Some(fetch) = &mastered.fetch {
                let patience_us = fetch.patience_us.saturating_mul(PATIENCE_FACTOR);
                let next = (Epoch(key.1.0 + 1), patience_us);
                self.backups.patience.insert(key.0, next);
            }
            if *any_back || since.is_empty() || !self.masters.evict.is_empty() {
                self.proposals.hurry();
            }
        }
    }
}
