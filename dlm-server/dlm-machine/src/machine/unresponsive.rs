//! Decides, on the leader, when an unresponsive session is declared dead.
//!
//! Declaring a session dead is expensive, because its host is fenced and its programs get errors. That is unnecessary
//! if the session can pause while it has no lease, and nobody needs its locks. When the lease of such a session
//! expires, the session only becomes *unresponsive*. The first matching row of this table then applies:
//!
//! | condition | the session |
//! |---|---|
//! | An operator confirms its fence, or its client has abandoned it. | dies |
//! | It has been unresponsive for the configured time limit. | dies |
//! | It is in its grace period after a cluster-wide outage. | lives |
//! | A master reports that it is needed (`needs.rs`), or a master cannot tell. | dies |
//! | It has been assigned a journal to replay. | dies |
//! | None of the above applies. | lives |
//!
//! This is safe because it only delays deaths. An unresponsive session uses no lock until its lease is renewed, and
//! keeps all its locks until it is dead. **Once the leader has decided that a session is dead, it never renews the
//! session's lease**, because the entry that records the death may already be in the log.
//!
//! The leader starts asking the masters about a session when half of its lease has passed. The inquiry therefore adds
//! no delay for a session that waits for a lock. Also, if the waiting session is affected by the same outage, the
//! masters already know that it is absent too, and ignore its requests.
//!
//! All times are in the coordinator's counted time (see `coordinator.rs`).
//!
//! The masters never report waiting requests on their own initiative. So while all sessions are healthy, waiting for a
//! lock causes no extra messages.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::cluster::ClusterState;
use dlm_core::{ServerId, SessionId, Tick};
use glockwork_proto::wire::InquiredSession;

/// How long a session may be unresponsive if nobody needs it, unless the settings say otherwise.
pub const SILENCE_US_MAX_DEFAULT: u64 = 300_000_000;

/// How long a session may stay unresponsive after a cluster-wide outage. With the spanning tree protocol, a switch port
/// takes 30 s to come up.
pub const GRACE_US: u64 = 45_000_000;

const ASK_EVERY_US: u64 = 100_000;

/// How long a master's reply that a session is needed stays valid. It expires because the waiter may give up.
const NEED_LASTS_US: u64 = 5 * ASK_EVERY_US;

/// If a running master has not replied for this long, the leader assumes that it has waiters.
const MUTE_US: u64 = 3_000_000;

/// The leader's query to the masters.
pub type Inquiry = Vec<InquiredSession>;

#[derive(Debug, Default)]
pub(super) struct UnresponsiveSessions {
    /// How long a session may be unresponsive. With 0, every session is declared dead when its lease expires.
    pub(super) limit_us: u64,
    sessions: BTreeMap<SessionId, Unresponsive>,
    /// The sessions that the leader has decided to declare dead.
    ended: BTreeSet<SessionId>,
    /// When the next inquiry is due, unless the last one was empty.
    ask_at: Option<Tick>,
    /// When each master got the first inquiry that it has not replied to.
    unanswered: BTreeMap<ServerId, Tick>,
}

#[derive(Debug, Default)]
struct Unresponsive {
    /// `None` while the session has most of a new leader's lease.
    lease_end: Option<Tick>,
    grace_end: Option<Tick>,
    needed_until: Tick,
    /// When the session reaches the time limit, if it became unresponsive under an earlier leader.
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
        may_live.then(|| self.sessions.entry(session).or_default())
    }

    pub(super) fn give_grace(&mut self, session: SessionId, end: Tick, state: &ClusterState) {
        if let Some(record) = self.entry(session, state) {
            record.grace_end = Some(end);
        }
    }

    /// Counts the time for which a session was unresponsive under earlier leaders towards the limit. This leader's time
    /// starts at 0.
    pub(super) fn inherit(
        &mut self,
        session: SessionId,
        unresponsive_us: u64,
        state: &ClusterState,
    ) {
        let end = Tick(self.limit_us.saturating_sub(unresponsive_us));
        if let Some(record) = self.entry(session, state) {
            record.inherited_end = Some(end);
        }
    }

    /// Returns whether a session, whose lease is at least half over, must be declared dead now.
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
        let Some(record) = self.entry(session, state) else {
            return lease_end < now;
        };
        record.lease_end = Some(lease_end);
        let is_too_long = now > record.inherited_end.unwrap_or(limit);
        let is_needed = now < record.needed_until || is_unknown || has_replay;
        let has_grace = Some(now) < record.grace_end;
        (is_too_long || is_needed && !has_grace) && self.end(now, session)
    }

    /// Declares an unresponsive session dead if its lease has expired. Returns whether it did so.
    pub(super) fn end(&mut self, now: Tick, session: SessionId) -> bool {
        let lease_end = self.sessions.get(&session).and_then(|it| it.lease_end);
        let is_over = lease_end.is_some_and(|end| end < now);
        if is_over {
            self.sessions.remove(&session);
            self.ended.insert(session);
        }
        is_over
    }

    /// Returns whether a session's lease may be renewed even if it has expired.
    pub(super) fn may_return(&self, session: SessionId) -> bool {
        self.sessions.contains_key(&session)
    }

    /// Notes a renewal. If all `live` sessions were unresponsive until now, for example because the only server's
    /// network port was down, that counts as a cluster-wide outage, and the other sessions get a grace period.
    pub(super) fn renewed(&mut self, now: Tick, session: SessionId, live: usize) {
        let were_all_unresponsive = self.sessions.len() == live;
        let lease_end = self.sessions.remove(&session).and_then(|it| it.lease_end);
        if were_all_unresponsive && lease_end.is_some_and(|end| end < now) {
            for other in self.sessions.values_mut() {
                other.grace_end.get_or_insert_with(|| now.plus(GRACE_US));
            }
        }
    }

    /// Forgets a session that is dead or has left.
    pub(super) fn forget(&mut self, session: SessionId) {
        self.sessions.remove(&session);
        self.ended.remove(&session);
    }

    /// Returns the inquiry for all running servers, if one is due. The final inquiry of a series is empty.
    pub(super) fn inquiry(&mut self, now: Tick, state: &ClusterState) -> Option<Inquiry> {
        if self.sessions.is_empty() {
            self.unanswered.clear();
            return self.ask_at.take().map(|_| Inquiry::new());
        }
        if Some(now) < self.ask_at {
            return None;
        }
        self.ask_at = Some(now.plus(ASK_EVERY_US));
        let asked = |server| (server, self.unanswered.get(&server).copied().unwrap_or(now));
        self.unanswered = state.running().map(|one| asked(one.server)).collect();
        let all = self.sessions.iter().map(|(session, it)| InquiredSession {
            session: session.0,
            grace_us: it.grace_us(now),
            expired: it.lease_end.is_some_and(|end| end < now),
        });
        Some(all.collect())
    }

    pub(super) fn answered(&mut self, now: Tick, master: ServerId, needed: &[SessionId]) {
        self.unanswered.remove(&master);
        for session in needed {
            if let Some(record) = self.sessions.get_mut(session) {
                record.needed_until = now.plus(NEED_LASTS_US);
            }
        }
    }

    /// Lists the sessions that are alive without a lease, each with the time until the limit and its remaining grace
    /// period.
    pub(super) fn list(&self, now: Tick) -> impl Iterator<Item = (SessionId, u64, u64)> {
        self.sessions.iter().filter_map(move |(&session, it)| {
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
