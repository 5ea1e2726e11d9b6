//! The client sessions in the lock servers' replicated state: how they join, leave and are declared dead. The module
//! `fencing` handles dead sessions. A client that rejoins can *attest* that its earlier session has stopped all
//! activity, so that the earlier session needs no fence.

use alloc::vec::Vec;

use super::ClusterState;
use super::command::{Attest, CommandRefusal, Join, Reply};
use super::effect::Effect;
use super::limits::SESSIONS_MAX;
use super::records::{Death, Fence, Fenced, Session, SessionLease, SessionPhase, Versions};
use crate::ids::{LockspaceId, LogIndex, SessionId};

impl ClusterState {
    /// Returns the session if it is live.
    pub(super) fn live(&self, session: SessionId) -> Result<&Session, CommandRefusal> {
        match self.sessions.get(&session) {
            None => Err(CommandRefusal::NoSuchSession),
            Some(known) if known.is_live() => Ok(known),
            Some(_) => Err(CommandRefusal::SessionDead),
        }
    }

    /// Returns the newest protocol version that the servers and the client all support.
    fn version_with(&self, theirs: Versions) -> Result<u32, CommandRefusal> {
        let Some(ours) = self.versions() else {
            // The leader that proposed this is running, but its `ServerStarted` may not be applied yet.
            return Err(CommandRefusal::NotRunning);
        };
        let newest = ours.max.min(theirs.max);
        if newest < ours.min || newest < theirs.min {
            let Versions { min, max } = ours;
            return Err(CommandRefusal::Versions { min, max });
        }
        Ok(newest)
    }

    pub(super) fn join(
        &mut self,
        at: LogIndex,
        join: Join,
        lease_us: Option<u64>,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, CommandRefusal> {
        let Join {
            nonce,
            name,
            versions,
            attests,
        } = join;
        if let Some(&session) = self.indexes.by_nonce.get(&nonce) {
            let known = &self.sessions[&session];
            return match known.phase {
                SessionPhase::Live => Ok(Reply::Joined {
                    session,
                    joined: known.joined,
                    version: known.version,
                }),
                _ => Err(CommandRefusal::SessionDead),
            };
        }
        let version = self.version_with(versions)?;
        let attested = self.attestable(attests)?;
        if self.sessions.len() >= SESSIONS_MAX {
            return Err(CommandRefusal::Sessions);
        }
        let session = self.session_next;
        let next = session.0.checked_add(1).ok_or(CommandRefusal::Exhausted)?;
        self.session_next = SessionId(next);
        let record = Session {
            nonce,
            name,
            joined: at,
            version,
            phase: SessionPhase::Live,
        };
        self.sessions.insert(session, record);
        if let Some(us) = lease_us {
            let is_assumed = false;
            self.leases.insert(session, SessionLease { us, is_assumed });
        }
        self.assume_leases();
        self.indexes.by_nonce.insert(nonce, session);
        effects.push(Effect::SessionJoined { session });
        if let Some(earlier) = attested {
            self.attest(at, earlier, effects);
        }
        Ok(Reply::Joined {
            session,
            joined: at,
            version,
        })
    }

    /// Returns the attested session, unless it is already fenced or purged.
    fn attestable(&self, attests: Option<Attest>) -> Result<Option<SessionId>, CommandRefusal> {
        let Some(Attest { session, nonce }) = attests else {
            return Ok(None);
        };
        match self.sessions.get(&session) {
            None => Ok(None),
            Some(known) if known.nonce != nonce => Err(CommandRefusal::NotYours),
            Some(known) => Ok(match known.phase {
                SessionPhase::Live | SessionPhase::Dead { .. } => Some(session),
                SessionPhase::Fenced { .. } => None,
            }),
        }
    }

    /// Accepts the client's attestation in place of a fence.
    fn attest(&mut self, at: LogIndex, session: SessionId, effects: &mut Vec<Effect>) {
        let why = Death::Attested;
        if let Some(known) = self.sessions.get_mut(&session)
            && known.is_live()
        {
            let fence = Fence::default();
            known.phase = SessionPhase::Dead { at, why, fence };
            effects.push(Effect::SessionDied { session, why });
        }
        self.fenced(session, Fenced::Attested, effects);
    }

    pub(super) fn goodbye(
        &mut self,
        session: SessionId,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, CommandRefusal> {
        self.live(session)?;
        let open: Vec<LockspaceId> = self.lockspaces_of(session).collect();
        let owes =
            |&lockspace: &LockspaceId| self.replays_owed(session, lockspace).next().is_some();
        if open.iter().any(owes) {
            return Err(CommandRefusal::ReplayOwed);
        }
        // A session that leaves cleanly releases its locks first. It may have been writing under any PW or EX lock that
        // remains, so those values become invalid, as when a node leaves in fs/dlm.
        self.purge(session, true, effects);
        Ok(Reply::Done)
    }

    pub(super) fn expire(
        &mut self,
        at: LogIndex,
        session: SessionId,
        why: Death,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, CommandRefusal> {
        self.live(session)?;
        if let Some(known) = self.sessions.get_mut(&session) {
            let fence = Fence::default();
            known.phase = SessionPhase::Dead { at, why, fence };
        }
        self.indexes.dead.insert(session);
        effects.push(Effect::SessionDied { session, why });
        effects.push(Effect::FenceWanted {
            session,
            need: self.fence_need(session),
        });
        Ok(Reply::Done)
    }

    /// Removes a session from the cluster and from all its lockspaces.
    pub(super) fn purge(&mut self, session: SessionId, dirty: bool, effects: &mut Vec<Effect>) {
        if let Some(purged) = self.sessions.remove(&session) {
            self.indexes.by_nonce.remove(&purged.nonce);
        }
        self.leases.remove(&session);
        self.pausable.remove(&session);
        effects.push(Effect::SessionPurged { session, dirty });
        let open: Vec<LockspaceId> = self.lockspaces_of(session).collect();
        for lockspace in open {
            self.close_lockspace(session, lockspace, effects);
        }
    }
}
