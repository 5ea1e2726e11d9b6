//! What a master remembers about unresponsive sessions, so that `needs.rs` can tell whether their locks are needed.

use std::collections::BTreeMap;

use dlm_core::recovery::SlotMaster;
use dlm_core::{SessionId, Tick};

#[derive(Debug, Default)]
pub(super) struct Needs {
    /// The unresponsive sessions in the leader's last inquiry, each with the end of its grace period.
    pub(super) silent: BTreeMap<SessionId, Tick>,
    pub(super) asked_at: Tick,
    /// When this server first learned that each of these sessions had no lease.
    pub(super) expired: BTreeMap<SessionId, Tick>,
    /// When each session was last without its lease, or in its grace period. Kept for as long as a session may take to
    /// send its claims.
    pub(super) excused: BTreeMap<SessionId, Tick>,
    /// When each unresponsive session last blocked a trylock.
    pub(super) tried: BTreeMap<SessionId, Tick>,
    /// When a trylock last met a recovery that was waiting for each unresponsive session.
    pub(super) tried_in_recovery: BTreeMap<SessionId, Tick>,
    pub(super) check_at: Tick,
    /// For each session, the number of consecutive checks in which it was needed and had no stream.
    pub(super) missing: BTreeMap<SessionId, u64>,
}

impl Needs {
    #[inline]
    pub(super) fn any_silent(&self) -> bool {
        !self.silent.is_empty()
    }

    /// Returns whether a session is unresponsive or has just come back.
    pub(super) fn is_excused(&self, session: SessionId) -> bool {
        self.excused.contains_key(&session)
    }

    /// Lists the live sessions that have no lease.
    pub(super) fn expired_sessions(&self) -> impl Iterator<Item = SessionId> {
        let expired = self.expired.keys().copied();
        expired.filter(|it| self.silent.contains_key(it))
    }

    /// Returns whether a master awaits the claims of a session that is unresponsive or has just come back.
    pub(super) fn excuses(&self, master: &SlotMaster) -> bool {
        !self.excused.is_empty() && master.awaited().any(|it| self.excused.contains_key(&it))
    }

    /// Returns how long each unresponsive session has been without its lease, for the next leader.
    pub(super) fn unresponsive(&self, now: Tick) -> impl Iterator<Item = (SessionId, u64)> {
        let known = self
            .expired
            .iter()
            .filter(|(it, _)| self.silent.contains_key(it));
        known.map(move |(&session, &at)| (session, now.since(at)))
    }

    /// Returns the grace periods that the previous leader gave, for the next leader.
    pub(super) fn graces(&self, now: Tick) -> impl Iterator<Item = (SessionId, u64)> {
        let running = self.silent.iter().filter(move |(_, end)| now < **end);
        running.map(move |(&session, end)| (session, end.since(now)))
    }
}
