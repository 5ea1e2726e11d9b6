//! Tracks which certificate owns each session, to enforce the limit on sessions per certificate.
//!
//! The replicated state does not name the owner: it stores only one digest of the session's secret nonce and the
//! certificate's name. A field cannot be added, because older servers must still read that state. So each server notes
//! the owner whenever it sees a join or keepalive succeed, and asks the other servers about the remaining sessions.
//!
//! If unknown owners decide whether a join is within the limit, the leader waits to learn them. That takes one lease at
//! most, because a live session presents its certificate to some server once per lease.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use dlm_core::cluster::Session;
use dlm_core::{SessionId, Tick};

use super::nonce::bind;

type Sessions = BTreeMap<SessionId, Session>;

/// The sessions' owners, keyed by the nonces as the cluster state stores them.
#[derive(Debug, Default)]
pub(crate) struct Owners {
    known: HashMap<u128, String>,
    /// Admitted joins that have no reply yet. They count towards the limit even if their client has disconnected.
    joining: HashMap<u128, (String, Tick)>,
    /// Sessions with an unknown owner, and when each was first seen.
    unknown: HashMap<u128, Tick>,
    /// The owners that the server stores on disk, so that they survive a restart (`rpc/attestation.rs`).
    pub(crate) noted: BTreeSet<String>,
}

/// Whether a certificate's limit leaves room for another session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reservation {
    Reserved,
    Full,
    /// The result depends on sessions whose owners are not known yet.
    InDoubt,
}

impl Owners {
    pub(crate) fn of(&self, nonce: u128) -> Option<&str> {
        self.known.get(&nonce).map(String::as_str)
    }

    pub(crate) fn learn(&mut self, nonce: u128, owner: &str) {
        self.known.entry(nonce).or_insert_with(|| owner.into());
    }

    /// Returns whether the session has joined with `nonce`, under any name that its owner may have.
    pub(crate) fn proves(&self, session: &Session, nonce: u128) -> bool {
        let likely = likely_owners(session);
        let mut names = self
            .known
            .get(&session.nonce)
            .into_iter()
            .chain(&likely)
            .chain(&self.noted);
        names.any(|name| bind(nonce, name) == session.nonce)
    }

    /// Records the owners of these sessions that cannot be derived from the session names. If any owner is new, returns
    /// all recorded owners, one per line.
    pub(crate) fn note<'a>(
        &mut self,
        sessions: impl Iterator<Item = &'a Session>,
    ) -> Option<String> {
        let mut needed = BTreeSet::from_iter(sessions.filter_map(|session| {
            let owner = self.known.get(&session.nonce)?;
            (!likely_owners(session).contains(owner)).then(|| owner.clone())
        }));
        if needed.is_subset(&self.noted) {
            return None;
        }
        // A session from before the restart may belong to any of the earlier names.
        if !self.unknown.is_empty() {
            needed.append(&mut self.noted);
        }
        self.noted = needed;
        Some(self.noted.iter().flat_map(|name| [name, "\n"]).collect())
    }

    /// Releases a join's reservation.
    pub(crate) fn answered(&mut self, nonce: u128) {
        self.joining.remove(&nonce);
    }

    /// Forgets the sessions that are gone, and returns those whose owner is not known.
    pub(crate) fn reconcile(&mut self, sessions: &Sessions, now: Tick) -> Vec<u128> {
        let mut known = HashMap::with_capacity(sessions.len());
        let mut unknown = HashMap::new();
        for &Session { nonce, .. } in sessions.values() {
            let joined = self.joining.remove(&nonce).map(|(owner, _)| owner);
            if let Some(owner) = joined.or_else(|| self.known.remove(&nonce)) {
                known.insert(nonce, owner);
            } else {
                unknown.insert(nonce, self.unknown.get(&nonce).copied().unwrap_or(now));
            }
        }
        self.joining.retain(|_, (_, until)| now < *until);
        (self.known, self.unknown) = (known, unknown);
        self.unknown.keys().copied().collect()
    }

    /// Counts a join against the limit, unless its owner has `max` sessions. Dead sessions count until they are purged.
    /// A reservation lasts for `patience_us`. A session with an unknown owner might belong to this owner, so it can
    /// make the result `InDoubt`, but only for `patience_us` after it was first seen.
    pub(crate) fn reserve(
        &mut self,
        (nonce, owner, max): (u128, &str, usize),
        sessions: &Sessions,
        (now, patience_us): (Tick, u64),
    ) -> Reservation {
        // Counting is unnecessary while the whole cluster has fewer than `max` sessions.
        if sessions.len() + self.joining.len() >= max && !self.joining.contains_key(&nonce) {
            self.reconcile(sessions, now);
            if self.known.contains_key(&nonce) || self.unknown.contains_key(&nonce) {
                // A repeated join creates no new session.
                return Reservation::Reserved;
            }
            let joining = self.joining.values().map(|(owner, _)| owner);
            let own = joining
                .chain(self.known.values())
                .filter(|one| *one == owner)
                .count();
            let awaited = self
                .unknown
                .values()
                .filter(|&&since| now.since(since) < patience_us);
            if own >= max {
                return Reservation::Full;
            }
            if own + awaited.count() >= max {
                return Reservation::InDoubt;
            }
        }
        self.joining
            .insert(nonce, (owner.into(), now.plus(patience_us)));
        Reservation::Reserved
    }
}

/// Returns the host that a session is named after, both unchanged and in the form that `dlm cluster` writes into a
/// certificate.
fn likely_owners(session: &Session) -> [String; 2] {
    let host = session.name.as_str().split(':').next().unwrap_or_default();
    let short = host.split('.').next().unwrap_or_default();
    [host.to_owned(), short.to_ascii_lowercase()]
}

#[cfg(test)]
mod tests {
    use dlm_core::LogIndex;
    use dlm_core::cluster::{Name, SessionPhase};

    use super::Reservation::{Full, InDoubt, Reserved};
    use super::*;

    /// Tries to join with a limit of two, while the sessions in `existing` exist.
    fn join(
        owners: &mut Owners,
        (nonce, owner): (u128, &str),
        existing: &[u128],
        now: u64,
    ) -> Reservation {
        let session = |&nonce| Session {
            nonce,
            name: Name::lossy("a"),
            joined: LogIndex(1),
            version: 1,
            phase: SessionPhase::Live,
        };
        let sessions = (1..)
            .map(SessionId)
            .zip(existing.iter().map(session))
            .collect();
        owners.reserve((nonce, owner, 2), &sessions, (Tick(now), 10))
    }

    #[test]
    fn a_join_counts_from_admission_until_its_session_is_gone() {
        let owners = &mut Owners::default();
        assert_eq!(join(owners, (1, "a"), &[], 0), Reserved);
        assert_eq!(join(owners, (2, "a"), &[], 0), Reserved);
        assert_eq!(join(owners, (3, "a"), &[], 0), Full);
        assert_eq!(join(owners, (2, "a"), &[], 0), Reserved);
        assert_eq!(join(owners, (4, "b"), &[], 0), Reserved);
        assert_eq!(join(owners, (3, "a"), &[1, 2], 99), Full);
        assert_eq!(join(owners, (2, "a"), &[1, 2], 99), Reserved);
        assert_eq!(join(owners, (3, "a"), &[2], 99), Reserved);
    }

    #[test]
    fn a_new_leader_waits_for_the_owners_but_not_for_ever() {
        let owners = &mut Owners::default();
        assert_eq!(join(owners, (9, "a"), &[1, 2, 3, 4], 0), InDoubt);
        owners.learn(1, "a");
        owners.learn(2, "a");
        assert_eq!(join(owners, (9, "a"), &[1, 2, 3, 4], 1), Full);
        assert_eq!(join(owners, (8, "b"), &[1, 2, 3, 4], 9), InDoubt);
        assert_eq!(join(owners, (8, "b"), &[1, 2, 3, 4], 10), Reserved);
    }
}
