//! Decides, at the leader, when an *unresponsive* session dies: one that can pause, and has not renewed its lease.
//!
//! | its lease is over, and | it |
//! |---|---|
//! | an operator confirms its fence, or its client has given it up | dies |
//! | it has been so for the limit | dies |
//! | it is in its grace after a general outage | lives |
//! | a master says that it is needed (`needs.rs`), or cannot say | dies |
//! | it has a journal to replay | dies |
//! | otherwise | lives |
//!
//! This only delays deaths. An unresponsive session uses no lock until it is renewed, and keeps all of them until it is
//! dead. **Once its death is decided, it is never renewed**, because that entry may be in the log already.
//!
//! The leader asks about a session from half its lease on. So a waiter loses no time by the question, and one that is
//! in the same outage is known to be absent too.
//!
//! All times are the coordinator's counted time.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::cluster::ClusterState;
use dlm_core::{ServerId, SessionId, Tick};
use glockwork_proto::wire::InquiredSession;

/// How long a session may be unresponsive if nobody needs it, unless the settings say otherwise.
pub const SILENCE_US_MAX_DEFAULT: u64 = 300_000_000;

/// How long a session may stay away after a general outage. A port under the spanning tree protocol takes 30 s.
pub const GRACE_US: u64 = 45_000_000;

const ASK_EVERY_US: u64 = 100_000;

/// How long an answer counts. The waiter may give up.
const NEED_LASTS_US: u64 = 5 * ASK_EVERY_US;

/// A running master that has not answered for this long may have waiters.
const MUTE_US: u64 = 3_000_000;

/// The leader's question to the masters.
pub type Inquiry = Vec<InquiredSession>;

#[derive(Debug, Default)]
pub(super) struct UnresponsiveSessions {
    /// With 0, every session dies with its lease.
    pub(super) limit_us: u64,
    silent: BTreeMap<SessionId, Unresponsive>,
    /// The sessions whose death is decided.
    ended: BTreeSet<SessionId>,
    /// When the next inquiry is due, unless the last one was empty.
    ask_at: Option<Tick>,
    /// When each master got the first inquiry that it has not answered.
    unanswered: BTreeMap<ServerId, Tick>,
}

#[derive(Debug, Default)]
struct Unresponsive {
    /// `None` while the session has most of a new leader's lease.
    lease_end: Option<Tick>,
    grace_end: Option<Tick>,
    needed_until: Tick,
    /// When it reaches the limit, if it fell unresponsive under an earlier leader.
    inherited_end: Option<Tick>,
}

impl UnresponsiveSessions {
    fn entry(&mut self, session: SessionId, state: &ClusterState) -> Option<&mut Unresponsive> {
        let may_live = self.limit_us > 0
            && state.pausable().contains(&session)
            && state
                .sessions()
                .get(&session)
                .is_some_and(|one| one.is_live())
            && !self.ended.contains(&session);
        may_live.then(|| self.silent.entry(session).or_default())
    }

    pub(super) fn give_grace(&mut self, session: SessionId, end: Tick, state: &ClusterState) {
        if let Some(silent) = self.entry(session, state) {
            silent.grace_end = Some(end);
        }
    }

    /// Counts a session's silence under earlier leaders towards the limit. This leader's time starts at 0.
    pub(super) fn inherit(&mut self, session: SessionId, silent_us: u64, state: &ClusterState) {
        let end = Tick(self.limit_us.saturating_sub(silent_us));
        if let Some(silent) = self.entry(session, state) {
            silent.inherited_end = Some(end);
        }
    }

    /// Returns whether a session, whose lease is at least half over, has to die now.
    pub(super) fn must_die(
        &mut self,
        now: Tick,
        (session, lease_end): (SessionId, Tick),
        has_replay: bool,
        state: &ClusterState,
    ) -> bool {
        let is_unknown = self
            .unanswered
            .values()
            .any(|&asked| now.since(asked) > MUTE_US);
        let limit = lease_end.plus(self.limit_us);
        let Some(silent) = self.entry(session, state) else {
            return lease_end < now;
        };
        silent.lease_end = Some(lease_end);
        let is_too_long = now > silent.inherited_end.unwrap_or(limit);
        let is_needed = now < silent.needed_until || is_unknown || has_replay;
        let has_grace = Some(now) < silent.grace_end;
        (is_too_long || is_needed && !has_grace) && self.end(now, session)
    }

    /// Decides the death of an unresponsive session if its lease is over, and returns whether it was.
    pub(super) fn end(&mut self, now: Tick, session: SessionId) -> bool {
        let lease_end = self.silent.get(&session).and_then(|it| it.lease_end);
        let is_over = lease_end.is_some_and(|end| end < now);
        if is_over {
            self.silent.remove(&session);
            self.ended.insert(session);
        }
        is_over
    }

    /// Returns whether a session may be renewed even if its lease is over.
    pub(super) fn may_return(&self, session: SessionId) -> bool {
        self.silent.contains_key(&session)
    }

    /// Notes a renewal. If all of the `live` sessions were unresponsive until now, as behind a lone server's port, the
    /// outage was general too, and the others get their grace.
    pub(super) fn renewed(&mut self, now: Tick, session: SessionId, live: usize) {
        let were_all_silent = self.silent.len() == live;
        let lease_end = self.silent.remove(&session).and_then(|it| it.lease_end);
        if were_all_silent && lease_end.is_some_and(|end| end < now) {
            for other in self.silent.values_mut() {
                other.grace_end.get_or_insert_with(|| now.plus(GRACE_US));
            }
        }
    }

    /// Forgets a session that is dead or has left.
    pub(super) fn forget(&mut self, session: SessionId) {
        self.silent.remove(&session);
        self.ended.remove(&session);
    }

    /// Returns the inquiry for all running servers, if one is due. The last one is empty.
    pub(super) fn inquiry(&mut self, now: Tick, state: &ClusterState) -> Option<Inquiry> {
        if self.silent.is_empty() {
            self.unanswered.clear();
            return self.ask_at.take().map(|_| Inquiry::new());
        }
        if Some(now) < self.ask_at {
            return None;
        }
        self.ask_at = Some(now.plus(ASK_EVERY_US));
        let asked = |server| (server, self.unanswered.get(&server).copied().unwrap_or(now));
        self.unanswered = state.running().map(|one| asked(one.server)).collect();
        let all = self.silent.iter().map(|(session, it)| InquiredSession {
            session: session.0,
            grace_us: it.grace_us(now),
            expired: it.lease_end.is_some_and(|end| end < now),
        });
        Some(all.collect())
    }

    pub(super) fn answered(&mut self, now: Tick, master: ServerId, needed: &[SessionId]) {
        self.unanswered.remove(&master);
        for session in needed {
            if let Some(silent) = self.silent.get_mut(session) {
                silent.needed_until = now.plus(NEED_LASTS_US);
            }
        }
    }

    /// Lists the sessions that live without a lease, each with the time until the limit and the rest of its grace.
    pub(super) fn list(&self, now: Tick) -> impl Iterator<Item = (SessionId, u64, u64)> {
        self.silent.iter().filter_map(move |(&session, it)| {
            let lease_end = it.lease_end.filter(|&end| end < now)?;
            let limit = lease_end.plus(self.limit_us);
            let left_us = it.inherited_end.unwrap_or(limit).since(now);
            Some((session, left_us, it.grace_us(now).min(left_us)))
        })
    }
}

impl Unresponsive {
    fn grace_us(&self, now: Tick) -> u64 {
        self.grace_end.map_or(0, |end| end.since(now))
    }
}
