//! Tracks the ages of sessions at the lock servers' leader. A fence command that kills a dead session's process needs
//! the session's age, to distinguish that process from a later process with the same name.

use std::collections::BTreeMap;

use dlm_core::cluster::{ClusterState, Death, Effect, SessionPhase, Timing};
use dlm_core::{SessionId, Tick};

/// The times that a fence command is given about a dead session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionAge {
    /// A lower bound on the time since the session joined. A younger process cannot belong to the session.
    pub at_least_us: u64,
    /// An upper bound on how much longer the client may consider its lease valid.
    pub lease_left_us: u64,
}

/// When this server applied the entry by which each session joined. Followers record that too, because a new leader has
/// to fence sessions that joined before its election.
#[derive(Debug, Default)]
pub(super) struct Joins(BTreeMap<SessionId, Tick>);

impl Joins {
    pub(super) fn applied(&mut self, now: Tick, effects: &[Effect], state: &ClusterState) {
        for effect in effects {
            match *effect {
                Effect::SessionJoined { session } => _ = self.0.insert(session, now),
                Effect::SessionPurged { session, .. } => _ = self.0.remove(&session),
                _ => {}
            }
        }
        // A snapshot removes sessions without any effect.
        if self.0.len() > 2 * state.sessions().len() {
            self.0.retain(|it, _| state.sessions().contains_key(it));
        }
    }

    /// Raises the leader's bound on a session's age, if this server knew the session as a follower.
    pub(super) fn raise(&self, now: Tick, session: SessionId, mut age: SessionAge) -> SessionAge {
        let known_us = self.0.get(&session).map_or(0, |&joined| now.since(joined));
        age.at_least_us = age.at_least_us.max(known_us);
        age
    }
}

/// The times at which this leader saw each session.
#[derive(Debug, Default)]
pub(super) struct Ages(BTreeMap<SessionId, Record>);

#[derive(Debug)]
struct Record {
    /// When this leader first saw the session.
    first_seen: Tick,
    /// A lower bound on the session's age at the time `first_seen`.
    before_us: u64,
    lease_us: u64,
    /// When this leader first saw that it was dead.
    dead: Option<Tick>,
    /// Whether it died because its lease expired, and not for another reason, such as an eviction.
    ran_out: bool,
}

impl Ages {
    pub(super) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Records the sessions that joined, died or were purged.
    pub(super) fn update(
        &mut self,
        now: Tick,
        state: &ClusterState,
        changed: &[SessionId],
        timing: &Timing,
    ) {
        for &session in changed {
            let Some(one) = state.sessions().get(&session) else {
                self.0.remove(&session);
                continue;
            };
            let ran_out = match one.phase {
                SessionPhase::Live => None,
                SessionPhase::Dead { why, .. } | SessionPhase::Fenced { why, .. } => {
                    Some(why == Death::LeaseRanOut)
                }
            };
            let lease = state.lease_of(session, timing);
            // The lease expired under an earlier leader, so the session is at least one lease old. If the lease length
            // is only assumed, a leader of an older version may have used a shorter lease.
            let before_us = match ran_out {
                Some(true) if !lease.is_assumed => lease.us,
                _ => 0,
            };
            let record = self.0.entry(session).or_insert(Record {
                first_seen: now,
                before_us,
                lease_us: lease.us,
                dead: None,
                ran_out: false,
            });
            if let (Some(ran_out), None) = (ran_out, record.dead) {
                (record.dead, record.ran_out) = (Some(now), ran_out);
            }
        }
    }

    /// Returns a session's age. An evicted session may still hold a lease from any leader.
    pub(super) fn of(&self, now: Tick, session: SessionId, timing: &Timing) -> SessionAge {
        let Some(record) = self.0.get(&session) else {
            return SessionAge {
                at_least_us: 0,
                lease_left_us: timing.session_lease_us,
            };
        };
        let dead_us = record.dead.map_or(0, |dead| now.since(dead));
        SessionAge {
            at_least_us: record
                .before_us
                .saturating_add(now.since(record.first_seen)),
            lease_left_us: if record.ran_out {
                0
            } else {
                record.lease_us.saturating_sub(dead_us)
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests;

    const TIMING: Timing = Timing::DEFAULT;
    const LEASE_US: u64 = TIMING.session_lease_us;

    /// Makes a state with one session, and declares it dead if `dead` is set.
    fn state(dead: Option<Death>) -> (ClusterState, SessionId) {
        let (mut state, session) = (tests::state(), SessionId(1));
        if let Some(why) = dead {
            tests::expire(&mut state, session, why);
        }
        (state, session)
    }

    #[test]
    fn an_age_counts_from_when_the_leader_saw_the_session() {
        let mut ages = Ages::new();
        let (live, session) = state(None);
        ages.update(Tick(1_000), &live, &[SessionId(1)], &TIMING);
        let (dead, _) = state(Some(Death::LeaseRanOut));
        ages.update(Tick(900_000), &dead, &[SessionId(1)], &TIMING);
        let age = ages.of(Tick(1_001_000), session, &TIMING);
        assert_eq!((age.at_least_us, age.lease_left_us), (1_000_000, 0));
    }

    #[test]
    fn a_session_that_expired_under_an_earlier_leader_is_at_least_one_lease_old() {
        let mut ages = Ages::new();
        let (dead, session) = state(Some(Death::LeaseRanOut));
        ages.update(Tick(0), &dead, &[SessionId(1)], &TIMING);
        let age = ages.of(Tick(7), session, &TIMING);
        assert_eq!((age.at_least_us, age.lease_left_us), (LEASE_US + 7, 0));
    }

    #[test]
    fn an_evicted_session_may_still_have_a_lease() {
        let mut ages = Ages::new();
        let (dead, session) = state(Some(Death::Evicted));
        let age = ages.of(Tick(0), session, &TIMING);
        assert_eq!((age.at_least_us, age.lease_left_us), (0, LEASE_US));
        ages.update(Tick(0), &dead, &[SessionId(1)], &TIMING);
        let age = ages.of(Tick(LEASE_US - 1), session, &TIMING);
        assert_eq!((age.at_least_us, age.lease_left_us), (LEASE_US - 1, 1));
        assert_eq!(
            ages.of(Tick(2 * LEASE_US), session, &TIMING).lease_left_us,
            0
        );
    }
}
