//! The client sessions in the lock servers' replicated state: how they join, leave and are declared dead. The module
//! `fencing` handles dead sessions. A client that rejoins can *attest* that its earlier session has stopped all
//! activity, so that the earlier session needs no fence.

use alloc::vec::Vec;
use core::fmt;

use super::ClusterState;
use super::command::{Attest, CommandRefusal, Join, Reply};
use super::effect::Effect;
use super::fencing::{Fence, Fenced, Replays};
use super::leases::SessionLease;
use super::limits::SESSIONS_MAX;
use super::servers::Versions;
use super::text::Name;
use crate::ids::{LockspaceId, LogIndex, SessionId};

/// A client of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// Chosen by the client; makes joining idempotent.
    pub nonce: u128,
    /// A display name, not necessarily unique.
    pub name: Name,
    /// The log entry that created it.
    pub joined: LogIndex,
    /// The negotiated protocol version.
    pub version: u32,
    pub phase: SessionPhase,
}

/// A session's life cycle. It only moves forward, and ends with the session's removal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionPhase {
    /// It renews its lease.
    Live,
    /// It is declared dead but may still be active, so it is being fenced.
    Dead {
        /// The entry that declared it dead.
        at: LogIndex,
        why: Death,
        /// The failed attempts so far.
        fence: Fence,
    },
    /// It is fenced, and its journals await replay.
    Fenced {
        /// The entry that declared it dead.
        at: LogIndex,
        why: Death,
        /// How it was fenced.
        fenced: Fenced,
        /// The pending replays. The session is in no other lockspace.
        replays: Replays,
    },
}

/// Why a session is dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Death {
    /// It did not renew its lease.
    LeaseRanOut,
    /// An operator evicted it.
    Evicted,
    /// It did not report ("claim") its locks in time to a server that was rebuilding a lost part of the lock table.
    NotReasserted,
    /// It did not respond to blocking callbacks in time.
    NotAnswering,
    /// It sent an invalid claim, or one that conflicts with a newer grant.
    Contradicted,
    /// It did not replay a journal assigned to it.
    ReplayFailed,
    /// Its client declared it ended.
    Attested,
    /// It was live when an operator recovered the cluster from the loss of a majority, and a lost log entry may have
    /// ended it.
    Forced,
}

impl fmt::Display for Death {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LeaseRanOut => "it did not renew its lease in time",
            Self::Evicted => "an operator evicted it",
            Self::NotReasserted => "it did not report its locks in a recovering slot in time",
            Self::NotAnswering => "it did not respond to blocking callbacks in time",
            Self::Contradicted => "it claimed locks that it cannot have",
            Self::ReplayFailed => "it did not replay a journal that was assigned to it",
            Self::Attested => "its client declared it ended",
            Self::Forced => "it was live when all slots were forced into new epochs, for example by force-single",
        })
    }
}

impl Session {
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.phase == SessionPhase::Live
    }
}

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
