//! Records the changes to copied locks for the backup, and delays a slot's events until the backup has the records.
//!
//! A master copies the locks of the sessions that could be absent from the next recovery: those on its own host, and
//! those that are dead, unresponsive or absent from a recovery already.

use std::collections::{BTreeSet, VecDeque};

use dlm_core::link::Event;
use dlm_core::outputs::{Change, Trace};
use dlm_core::recovery::PhaseName;
use dlm_core::{Incarnation, SessionId, Status};
use glockwork_proto::internal::backup::{CopyChange, FeedId, Record};

use super::state::{Delayed, Feed, SlotBackup};
use super::{COPIED_SESSIONS_MAX, COPY_LOCKS_MAX};
use crate::machine::ServerMachine;
use crate::machine::master_state::{Mastered, STEP_WORK};
use crate::machine::message::{Output, Proposal};
use crate::machine::per_slot::Key;

impl ServerMachine {
    /// Begins and discards copies, so that each slot has those of the sessions that need one.
    pub(super) fn review_copies(&mut self) {
        let feed = self.backups.feed.as_ref();
        if !self.backups.review_due || feed.is_none_or(|it| !it.is_open() || it.is_full()) {
            return;
        }
        let sessions = self.state.sessions();
        let dead = sessions.iter().filter(|(_, it)| !it.is_live());
        // A session that was absent from one recovery will probably be absent from the next.
        let wanted = (self.absent_with_copies().into_iter())
            .chain(dead.map(|(&session, _)| session))
            .chain(self.needs.expired_sessions())
            .chain(self.backups.local.iter().copied());
        let wanted: BTreeSet<SessionId> = wanted.take(COPIED_SESSIONS_MAX).collect();
        self.backups.finals_due = true;
        let mut work = 0;
        for key in Vec::from_iter(self.masters.all.keys().copied()) {
            work += self.review_slot(key, &wanted).unwrap_or(0);
            if work >= STEP_WORK {
                return;
            }
        }
        self.backups.review_due = false;
    }

    /// Begins and discards the copies of one slot, and returns how much work that took.
    fn review_slot(&mut self, key: Key, wanted: &BTreeSet<SessionId>) -> Option<u64> {
        let feed = self.backups.feed.as_mut()?;
        let mastered = self.masters.all.get_mut(&key)?;
        let Mastered { master, backup, .. } = mastered;
        if master.phase() != PhaseName::Serving || backup.is_none() && wanted.is_empty() {
            return None;
        }
        let backup = backup.get_or_insert_with(|| SlotBackup {
            feed: feed.id,
            sessions: BTreeSet::new(),
            finals: BTreeSet::new(),
            required: 0,
            delayed: VecDeque::new(),
        });
        if backup.feed != feed.id {
            return None;
        }
        self.backups.is_used = true;
        let mut work = 0;
        for session in &backup.sessions ^ wanted {
            let record = |change| Record {
                key,
                session,
                change,
            };
            if backup.sessions.remove(&session) {
                work += 1;
                backup.finals.remove(&session);
                let count = feed.push(record(CopyChange::Discard));
                // No recovery asks for a session that has left the cluster.
                if self.state.sessions().contains_key(&session) {
                    backup.required = count;
                }
            } else if let Some(claims) = master.copy_locks(session, COPY_LOCKS_MAX) {
                work += 1 + claims.len() as u64;
                backup.sessions.insert(session);
                feed.push(record(CopyChange::Begin(claims)));
            }
            if work >= STEP_WORK {
                break;
            }
        }
        Some(work)
    }

    /// Records the copied locks that a master's last step has changed.
    pub(in crate::machine) fn copy_changes(&mut self, key: Key) -> Option<()> {
        let Mastered { master, backup, .. } = self.masters.all.get_mut(&key)?;
        let backup = backup.as_mut()?;
        let mut feed = self.backups.feed.as_mut().filter(|it| it.id == backup.feed);
        for trace in self.outputs.table.traces.iter().flatten() {
            let Trace::Lock(view, change) = trace else {
                continue;
            };
            let is_unchanged = match *change {
                Change::Blocking { .. } => true,
                Change::Failed { status, .. } => {
                    status == Status::TryFailed && view.granted.is_none()
                }
                _ => false,
            };
            if is_unchanged || !backup.sessions.contains(&view.session) {
                continue;
            }
            let change = match master.copy_lock(view.session, view.lock) {
                Some(claim) => CopyChange::Put(Box::new(claim)),
                None => CopyChange::Remove(view.lock),
            };
            let record = Record {
                key,
                session: view.session,
                change,
            };
            // An abandoned feed gets no acknowledgement, so the events wait for the slot's next epoch.
            backup.required = feed.as_mut().map_or(u64::MAX, |feed| feed.push(record));
        }
        Some(())
    }

    /// Returns an event that may be sent now. Otherwise keeps it until the backup has the slot's records.
    pub(in crate::machine) fn delay_event(
        &mut self,
        key: Key,
        session: SessionId,
        event: Event,
        lazy: bool,
    ) -> Option<Event> {
        let Some(mastered) = self.masters.all.get_mut(&key) else {
            return Some(event);
        };
        // The session has not claimed its locks in this epoch, so it could not interpret the event.
        if mastered.stand_ins.has(session) {
            return None;
        }
        let Some(backup) = mastered.backup.as_mut() else {
            return Some(event);
        };
        let feed = self.backups.feed.as_mut().filter(|it| it.id == backup.feed);
        let stored = feed.as_deref().map_or(0, Feed::stored);
        if backup.required <= stored && backup.delayed.is_empty() {
            return Some(event);
        }
        // A callback must not overtake the grant of its lock.
        let is_callback = matches!(event, Event::Blocking { .. });
        if is_callback && !backup.may_delay_event_for(session) {
            return Some(event);
        }
        let is_awaited = !lazy && !matches!(event, Event::Queued { .. });
        if is_awaited && let Some(feed) = feed {
            feed.flush();
        }
        backup.delayed.push_back(Delayed {
            required: backup.required,
            session,
            event,
            lazy,
        });
        if backup.delayed.len() == 1 {
            self.backups.delaying.insert(key);
        }
        self.streams.held_back(session, true);
        None
    }

    /// Sends the events whose records the backup has acknowledged.
    pub(super) fn records_stored(&mut self, id: FeedId, count: u64, out: &mut Vec<Output>) {
        let Some(feed) = self.backups.feed.as_mut().filter(|feed| feed.id == id) else {
            return;
        };
        self.backups.review_due |= !feed.is_open();
        feed.acknowledge(count);
        let stored = feed.stored();
        for key in std::mem::take(&mut self.backups.delaying) {
            let mastered = self.masters.all.get_mut(&key);
            let backup = mastered.and_then(|it| it.backup.as_mut());
            let Some(backup) = backup.filter(|it| it.feed == id) else {
                continue;
            };
            let due = backup.delayed.partition_point(|it| it.required <= stored);
            let due: Vec<Delayed> = backup.delayed.drain(..due).collect();
            if !backup.delayed.is_empty() {
                self.backups.delaying.insert(key);
            }
            self.send_delayed(key, due, out);
        }
    }

    fn send_delayed(
        &mut self,
        key: Key,
        events: impl IntoIterator<Item = Delayed>,
        out: &mut Vec<Output>,
    ) {
        for Delayed {
            session,
            event,
            lazy,
            ..
        } in events
        {
            self.streams.held_back(session, false);
            match event {
                Event::Purged { op, locks } => self.purged(key, session, op, locks, out),
                event => self.send_event_now(session, Some(key), event, lazy, out),
            }
        }
    }

    /// Sends all delayed events of a slot whose copies can no longer be used.
    pub(in crate::machine) fn end_copies(&mut self, key: Key, out: &mut Vec<Output>) {
        let mastered = self.masters.all.get_mut(&key);
        if let Some(backup) = mastered.and_then(|it| it.backup.take()) {
            self.send_delayed(key, backup.delayed, out);
        }
    }

    /// Drops the delayed events of a master that has been dropped.
    pub(in crate::machine) fn drop_delayed(&mut self, backup: Option<SlotBackup>) {
        for delayed in backup.into_iter().flat_map(|it| it.delayed) {
            self.streams.held_back(delayed.session, false);
        }
    }

    pub(super) fn backup_lost(&mut self, lost: Incarnation, out: &mut Vec<Output>) {
        let is_there = |it: &Mastered| it.backup.as_ref().is_some_and(|it| it.feed.backup == lost);
        let masters = self.masters.all.iter().filter(|(_, it)| is_there(it));
        for key in Vec::from_iter(masters.map(|(&key, _)| key)) {
            self.end_copies(key, out);
        }
    }

    /// Returns the new epoch that a slot needs because of its copies, if any.
    pub(in crate::machine) fn epoch_for_copies(
        &self,
        key: Key,
        mastered: &Mastered,
    ) -> Option<Proposal> {
        let (slot, epoch) = key;
        let current = self.backups.feed.as_ref().map(|feed| feed.id);
        let is_abandoned = mastered
            .backup
            .as_ref()
            .is_some_and(|it| Some(it.feed) != current);
        // A slot that is not marked as served cannot begin a planned move.
        if mastered.stand_ins.any_back() || is_abandoned && mastered.stand_ins.any() {
            return Some(Proposal::Recover { slot, epoch });
        }
        (is_abandoned && self.state.slot(slot).serving)
            .then_some(Proposal::EpochExhausted { slot, epoch })
    }
}
