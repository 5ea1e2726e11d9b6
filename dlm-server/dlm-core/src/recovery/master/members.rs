//! The records that a slot's master keeps of client sessions. A slot is a shard of the resources, and its master is the
//! state machine that owns its lock table.
//!
//! A server has up to 256 masters and thousands of sessions, and most sessions use only a few masters. So a master
//! records a session only when it first encounters it. Until the master serves its slot, it finds new sessions in its
//! *initial state*: the cluster's state when the master was created, shared by all masters of the same log entry.
//! Afterwards the server must [introduce](SlotMaster::introduce) each new session from the current state.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{MasterPhase, SlotMaster};
use crate::cluster::{ClusterState, Origin};
use crate::ids::{LockspaceId, SessionId, Tick};
use crate::message::LockspaceOptions;
use crate::recovery::{Begin, Config, SlotOutput};
use crate::slot::SlotId;

impl SlotMaster {
    /// Creates the master of a slot. `state` is the cluster's state just after the log entry that has moved the slot
    /// here. If the previous master was lost, the new one waits for claims (the sessions' records of their locks).
    /// Otherwise it waits for the previous master's table.
    ///
    /// The caller need not send `SlotInput::Joined`, but must call [`SlotMaster::introduce`] before it passes on a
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
