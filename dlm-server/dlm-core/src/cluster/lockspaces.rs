//! The lockspaces in the lock servers' replicated state, and which sessions have them open.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::ClusterState;
use super::command::{CommandRefusal, Reply};
use super::effect::Effect;
use super::limits::{LOCKSPACES_MAX, LOCKSPACES_OF_SESSION_MAX};
use super::records::{ClusterOptions, Lockspace};
use super::text::Name;
use crate::ids::{LockspaceBase, LockspaceId, SessionId};

impl ClusterState {
    /// Returns the lockspaces that a session has open, in order.
    pub fn lockspaces_of(&self, session: SessionId) -> impl Iterator<Item = LockspaceId> {
        let from = self.indexes.open.range((session, LockspaceId(0))..);
        from.map_while(move |&(of, lockspace)| (of == session).then_some(lockspace))
    }

    /// Adds a session to the lockspace `name`, and creates the lockspace if necessary. Refuses if `wanted` differs from
    /// an existing lockspace's options. The reply lists the dead sessions whose journals this session must replay.
    pub(super) fn open_lockspace(
        &mut self,
        session: SessionId,
        name: Name,
        wanted: Option<ClusterOptions>,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, CommandRefusal> {
        self.live(session)?;
        let known = self.lockspaces.iter().find(|(_, one)| one.name == name);
        let known = known.map(|(&id, lockspace)| (id, lockspace));
        if let Some((_, lockspace)) = known
            && wanted.is_some_and(|wanted| wanted != lockspace.options)
        {
            return Err(CommandRefusal::Options(lockspace.options));
        }
        let opened = known.is_some_and(|(_, one)| one.sessions.contains(&session));
        if !opened && self.lockspaces_of(session).count() >= LOCKSPACES_OF_SESSION_MAX {
            return Err(CommandRefusal::LockspacesOfSession);
        }
        let id = match known {
            Some((id, _)) => id,
            None => self.make_lockspace(name, wanted.unwrap_or_default())?,
        };
        let Some(lockspace) = self.lockspaces.get_mut(&id) else {
            return Err(CommandRefusal::LockspaceNotOpen);
        };
        let options = lockspace.options;
        if lockspace.sessions.insert(session) {
            self.indexes.open.insert((session, id));
            effects.push(Effect::LockspaceOpened {
                session,
                lockspace: id,
            });
            // Dead sessions' journals may have no replayer yet. The new session can replay them.
            let unassigned = self.indexes.unassigned.range((id, SessionId(0))..);
            let unassigned = unassigned.map_while(|&(of, dead)| (of == id).then_some((dead, id)));
            self.assign_replays(unassigned.collect(), effects);
        }
        Ok(Reply::LockspaceOpened {
            lockspace: id,
            options,
            replays: self.replays_owed(session, id).collect(),
        })
    }

    fn make_lockspace(
        &mut self,
        name: Name,
        options: ClusterOptions,
    ) -> Result<LockspaceId, CommandRefusal> {
        if self.lockspaces.len() >= LOCKSPACES_MAX {
            return Err(CommandRefusal::Lockspaces);
        }
        let open = |base: LockspaceBase| self.lockspaces.keys().any(|id| id.base() == base);
        let id = self.numbers.take(&name, open);
        let id = id.ok_or(CommandRefusal::Exhausted)?;
        let lockspace = Lockspace {
            name,
            options,
            sessions: BTreeSet::new(),
        };
        self.lockspaces.insert(id, lockspace);
        Ok(id)
    }

    pub(super) fn leave_lockspace(
        &mut self,
        session: SessionId,
        lockspace: LockspaceId,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, CommandRefusal> {
        self.live(session)?;
        let known = self.lockspaces.get(&lockspace);
        if !known.is_some_and(|known| known.sessions.contains(&session)) {
            return Err(CommandRefusal::LockspaceNotOpen);
        }
        if self.replays_owed(session, lockspace).next().is_some() {
            return Err(CommandRefusal::ReplayOwed);
        }
        effects.push(Effect::LockspaceLeft {
            session,
            lockspace,
            dirty: false,
        });
        self.close_lockspace(session, lockspace, effects);
        Ok(Reply::Done)
    }

    /// Removes a session from a lockspace. The lockspace ends with its last session. `numbers`, the id allocator, then
    /// remembers the name, so that fencing tokens keep growing if the name is reopened.
    pub(super) fn close_lockspace(
        &mut self,
        session: SessionId,
        lockspace: LockspaceId,
        effects: &mut Vec<Effect>,
    ) {
        let Some(known) = self.lockspaces.get_mut(&lockspace) else {
            return;
        };
        known.sessions.remove(&session);
        self.indexes.open.remove(&(session, lockspace));
        if known.sessions.is_empty() {
            let ended = self.lockspaces.remove(&lockspace);
            if let Some(Lockspace { name, .. }) = ended {
                self.numbers.end(lockspace, name, self.applied);
            }
            effects.push(Effect::LockspaceEnded { lockspace });
        }
    }
}
