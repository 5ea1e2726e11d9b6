//! The part of the lock servers' replicated state that remembers which sessions an operator has evicted. This lets a
//! client that was disconnected at the time learn of its eviction, so that it does not rejoin. A session is identified
//! by the nonce that it joined with.
//!
//! Servers of earlier versions do not record evictions, so this list may differ between replicas. No other part of the
//! state may depend on it.

use alloc::vec::Vec;

use super::ClusterState;
use super::command::{CommandRefusal, Reply};
use super::effect::Effect;
use super::limits::EVICTIONS_MAX;
use super::records::Death;
use crate::ids::{LogIndex, SessionId};

impl ClusterState {
    /// Returns whether the session that joined with this nonce is among the most recently evicted sessions.
    #[must_use]
    pub fn was_evicted(&self, nonce: u128) -> bool {
        self.evicted.contains(&nonce)
    }

    /// Returns the nonces that a snapshot stores beside the [`Parts`](super::Parts), oldest first.
    pub fn evictions(&self) -> impl Iterator<Item = u128> {
        self.evicted.iter().copied()
    }

    /// Adds an eviction, and forgets the oldest if there are too many.
    pub fn remember_eviction(&mut self, nonce: u128) {
        if self.evicted.len() >= EVICTIONS_MAX {
            self.evicted.pop_front();
        }
        self.evicted.push_back(nonce);
    }

    /// Evicts a session. If it is already dead, only the eviction is remembered: its cause of death and its fencing do
    /// not change.
    pub(super) fn evict(
        &mut self,
        at: LogIndex,
        session: SessionId,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, CommandRefusal> {
        let known = self.sessions.get(&session);
        let known = known.ok_or(CommandRefusal::NoSuchSession)?;
        let (nonce, is_live) = (known.nonce, known.is_live());
        if is_live {
            self.expire(at, session, Death::Evicted, effects)?;
        } else if self.was_evicted(nonce) {
            return Err(CommandRefusal::SessionDead);
        }
        self.remember_eviction(nonce);
        Ok(Reply::Done)
    }
}
