//! The records that a slot's master keeps of client sessions. A slot is a shard of the resources, and its master is the
//! state machine that owns its lock table.
//!
//! A server has up to 256 masters and thousands of sessions, and most sessions use only a few masters. So a master
//! records a session only when it first encounters it. Until the master serves its slot, it finds new sessions in its
//! *initial state*: the cluster's state when the master was created, shared by all masters of the same log entry.
//! Afterwards the server must [introduce](SlotMaster::introduce) each new session from the current state.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{MasterPhase, SlotMaster};
use crate::cluster::{ClusterState, Origin};
use crate::ids::{LockspaceId, SessionId, Tick};
use crate::message::LockspaceOptions;
use crate::recovery::{Begin, Config, SlotInput, SlotOutput};
use crate::slot::SlotId;

impl SlotMaster {
    /// Creates the master of a slot. `state` is the cluster's state just after the log entry that has moved the slot
    /// here. If the previous master was lost, the new one waits for claims (the sessions' records of their locks).
    /// Otherwise it waits for the previous master's table.
    ///
    /// The caller need not send [`SlotInput::Joined`], but must call [`SlotMaster::introduce`] before it passes on a
    /// session's operations or claims.
    #[must_use]
    pub fn take_over(
        now: Tick,
        config: Config,
        slot: SlotId,
        state: &Arc<ClusterState>,
        out: &mut Vec<SlotOutput>,
    ) -> Self {
        let at = state.slot(slot);
        let begin = Begin {
            slot,
            epoch: at.epoch,
            lockspaces: Vec::new(),
            members: Vec::new(),
        };
        let sessions = state.sessions().iter();
        let mut master = if at.origin == Origin::Lost {
            let live = sessions.clone().filter(|(_, one)| one.is_live());
            let mut master = Self::new(
                config,
                &begin,
                MasterPhase::recovering(now, live.map(|(&id, _)| id)),
            );
            let dead = sessions.filter(|(_, one)| !one.is_live());
            master
                .unknown
                .extend(dead.map(|(&id, _)| (id, state.lockspaces_of(id).collect())));
            master
        } else {
            Self::arrive(config, &begin, out)
        };
        master.initial_state = Some(Arc::clone(state));
        master.open_if_empty(now, out);
        master
    }

    /// Records a session unless it is already known. `state` may be ahead of the events that the master has received.
    /// Do not call this while the table is arriving: the master then uses its initial state.
    #[inline]
    pub fn introduce(&mut self, session: SessionId, state: &ClusterState) {
        if !self.members.contains_key(&session) {
            self.record(session, state);
        }
    }

    /// Records a session from the master's initial state.
    pub(super) fn record_from_initial_state(&mut self, session: SessionId) {
        if let Some(state) = self.initial_state.clone() {
            self.introduce(session, &state);
        }
    }

    #[cold]
    fn record(&mut self, session: SessionId, state: &ClusterState) {
        // Prefer the initial state to `state`, because a session's claims refer to the lockspaces that were open then.
        // No later change is lost: if the master had received an event of this session, the record would exist already,
        // so all such events are still to come.
        let initial = self
            .initial_state
            .clone()
            .filter(|initial| initial.sessions().contains_key(&session));
        let state = initial.as_deref().unwrap_or(state);
        let Some(known) = state.sessions().get(&session) else {
            return;
        };
        self.members.entry(session).or_default().dead = !known.is_live();
        self.table.add_session(session);
        for lockspace in state.lockspaces_of(session) {
            self.opened(
                session,
                lockspace,
                state.lockspaces()[&lockspace].options.locks,
            );
        }
    }

    pub(super) fn opened(
        &mut self,
        session: SessionId,
        lockspace: LockspaceId,
        options: LockspaceOptions,
    ) {
        if let Some(member) = self.members.get_mut(&session) {
            member.lockspaces.insert(lockspace);
            self.table.configure_lockspace(lockspace, options);
            self.table.open_lockspace(session, lockspace);
        }
    }
}

/// Returns the session whose record an event changes.
pub(super) const fn session_of(event: &SlotInput) -> Option<SessionId> {
    match *event {
        SlotInput::Died { session }
        | SlotInput::Purged { session, .. }
        | SlotInput::LockspaceOpened { session, .. }
        | SlotInput::LockspaceLeft { session, .. } => Some(session),
        _ => None,
    }
}

/// Sessions that died or were evicted before they claimed their locks, and the lockspaces where they may hold some.
#[derive(Clone, Debug, Default)]
pub(super) struct Unknown {
    sessions: BTreeMap<SessionId, BTreeSet<LockspaceId>>,
    /// The number of such sessions in each lockspace.
    counts: BTreeMap<LockspaceId, usize>,
}

impl Unknown {
    pub(super) fn insert(&mut self, session: SessionId, open: BTreeSet<LockspaceId>) {
        self.remove(session);
        for &lockspace in &open {
            *self.counts.entry(lockspace).or_default() += 1;
        }
        self.sessions.insert(session, open);
    }

    pub(super) fn extend(&mut self, all: impl Iterator<Item = (SessionId, BTreeSet<LockspaceId>)>) {
        all.for_each(|(session, open)| self.insert(session, open));
    }

    /// Removes a session, and returns the lockspaces that now have no unknown locks.
    pub(super) fn remove(&mut self, session: SessionId) -> BTreeSet<LockspaceId> {
        let mut open = self.sessions.remove(&session).unwrap_or_default();
        open.retain(|lockspace| {
            let count = self
                .counts
                .get_mut(lockspace)
                .expect("lockspace has a count");
            *count -= 1;
            *count == 0 && self.counts.remove(lockspace).is_some()
        });
        open
    }

    /// Removes a session from one lockspace, and returns whether the lockspace thereby lost its last unknown locks.
    pub(super) fn leave(&mut self, session: SessionId, lockspace: LockspaceId) -> bool {
        let Some(mut open) = self.sessions.get(&session).cloned() else {
            return false;
        };
        let was_there = open.remove(&lockspace);
        self.insert(session, open);
        was_there && !self.counts.contains_key(&lockspace)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&SessionId, &BTreeSet<LockspaceId>)> {
        self.sessions.iter()
    }

    pub(super) fn lockspaces(&self) -> impl Iterator<Item = LockspaceId> {
        self.counts.keys().copied()
    }
}
