//! Records the length of each session's and each server's lease in the lock servers' replicated state.
//!
//! A session or server keeps the lease length that it started with, because it cannot know that a setting has changed
//! since. If the leader used its own, possibly shorter, setting, it could declare a session dead while that session
//! still relies on its lease. The leader therefore reads each length from the Raft log:
//!
//! - A session's lease is in its `Join` entry.
//! - A server process's lease is in its `ServerStarted` entry, which announces the process to the cluster.
//!
//! Older versions recorded neither length, and required the same settings on all servers. For a session that an older
//! server admitted, the length must therefore be assumed. If an older server has confirmed that its settings equal
//! those of a newer server, the session gets the lease from those settings. Otherwise the operator may have shortened
//! the setting during the upgrade, so the session gets at least [`ASSUMED_LEASE_US_MIN`].

use alloc::collections::BTreeSet;

use super::ClusterState;
use super::records::SessionLease;
use super::timing::Timing;
use crate::ids::{Incarnation, SessionId};

/// The shortest lease that is assumed for a session whose lease is unknown: three times the lease that the largest
/// cluster needs. A dead session blocks other sessions for this long. Assuming the maximum setting of one hour instead
/// would stall clusters in which no setting was changed.
pub const ASSUMED_LEASE_US_MIN: u64 = 60_000_000;

/// The lease lengths that a server process is configured with.
///
/// They are encoded in the upper bits of the process's nonce. The nonce is the only part of a `ServerStarted` entry
/// that leaders of older versions, and their snapshots, preserve without interpreting it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseSettings {
    /// The lease of the sessions that the process admits.
    pub session_us: u64,
    /// The process's own lease.
    pub server_us: u64,
    /// Whether a server of an older version in the cluster is known to have the same settings. Only the
    /// stored nonces of releases up to 0.1.4 have this bit.
    pub are_inherited: bool,
}

/// The layout of a nonce, from the lowest bit: the random part, both leases in milliseconds, `are_inherited`, and
/// [`MARK`].
const RANDOM_BITS: u32 = 48;
const LEASE_BITS: u32 = 24;
const LEASE_MS_MAX: u128 = (1 << LEASE_BITS) - 1;
const INHERITED_AT: u32 = RANDOM_BITS + 2 * LEASE_BITS;

/// A 31-bit magic number that distinguishes a nonce with lease settings from an older server's fully random nonce.
const MARK: u128 = 0x4c65_6173;

impl LeaseSettings {
    #[must_use]
    pub const fn of(timing: &Timing) -> Self {
        Self {
            session_us: timing.session_lease_us,
            server_us: timing.server_lease_us,
            are_inherited: false,
        }
    }

    /// Makes a process's nonce from the lowest bits of `random`. Leases are rounded up.
    #[must_use]
    pub fn nonce(self, random: u128) -> u128 {
        let ms = |us: u64| u128::from(us.div_ceil(1000)).min(LEASE_MS_MAX);
        (MARK << (INHERITED_AT + 1))
            | (u128::from(self.are_inherited) << INHERITED_AT)
            | (ms(self.session_us) << (RANDOM_BITS + LEASE_BITS))
            | (ms(self.server_us) << RANDOM_BITS)
            | (random & ((1 << RANDOM_BITS) - 1))
    }

    /// Decodes the lease settings from a process's nonce. Returns `None` for the nonce of an older server.
    #[must_use]
    pub(crate) fn in_nonce(nonce: u128) -> Option<Self> {
        let us = |at: u32| ((nonce >> at) & LEASE_MS_MAX) as u64 * 1000;
        (nonce >> (INHERITED_AT + 1) == MARK).then(|| Self {
            session_us: us(RANDOM_BITS + LEASE_BITS),
            server_us: us(RANDOM_BITS),
            are_inherited: (nonce >> INHERITED_AT) & 1 == 1,
        })
    }
}

impl ClusterState {
    /// Returns a session's lease. The caller's own `timing` is used only if no lease is stored. That is the case for a
    /// session that an older server admitted, until a server of this version has started.
    #[must_use]
    pub fn lease_of(&self, session: SessionId, timing: &Timing) -> SessionLease {
        self.stored_lease(session)
            .unwrap_or_else(|| self.assumed_lease(timing.session_lease_us))
    }

    /// Returns the longest lease of any session, including one that a server with this `timing` would admit.
    #[must_use]
    pub fn longest_lease_us(&self, timing: &Timing) -> u64 {
        let assumed = (self.leases.len() < self.sessions.len())
            .then(|| self.assumed_lease(timing.session_lease_us));
        let all = self.leases.values().chain(&assumed);
        all.fold(timing.session_lease_us, |us, lease| us.max(lease.us))
    }

    /// Returns the lease of a running process, or `None` if it is an older server's.
    #[must_use]
    pub fn server_lease_us(&self, incarnation: Incarnation) -> Option<u64> {
        let process = self.servers[&self.server_of(incarnation)?].process()?;
        Some(LeaseSettings::in_nonce(process.nonce)?.server_us)
    }

    /// Returns a session's lease as a snapshot stores it, beside the [`Parts`](super::Parts).
    #[must_use]
    pub fn stored_lease(&self, session: SessionId) -> Option<SessionLease> {
        self.leases.get(&session).copied()
    }

    /// Restores a session's lease after [`from_parts`](Self::from_parts). Ignores an unknown session.
    pub fn restore_lease(&mut self, session: SessionId, lease: SessionLease) {
        if self.sessions.contains_key(&session) {
            self.leases.insert(session, lease);
        }
    }

    /// Returns the sessions that pause at the end of their lease. Older servers record none.
    #[must_use]
    pub const fn pausable(&self) -> &BTreeSet<SessionId> {
        &self.pausable
    }

    /// Records that a session can pause. Call it after applying the session's log entry or restoring a snapshot.
    /// Ignores an unknown session.
    pub fn allow_pause(&mut self, session: SessionId) {
        if self.sessions.contains_key(&session) {
            self.pausable.insert(session);
        }
    }

    /// Stores an assumed lease for each session that has none, so that later changes of the settings do not shorten it.
    pub(super) fn assume_leases(&mut self) {
        if self.leases.len() == self.sessions.len() || self.lease_settings().next().is_none() {
            return;
        }
        let assumed = self.assumed_lease(0);
        for &session in self.sessions.keys() {
            self.leases.entry(session).or_insert(assumed);
        }
    }

    fn assumed_lease(&self, setting_us: u64) -> SessionLease {
        let inherited = self.lease_settings().filter(|one| one.are_inherited);
        let reported_us = inherited.map(|one| one.session_us).max();
        let guessed_us = self
            .lease_settings()
            .map(|one| one.session_us)
            .fold(setting_us.max(ASSUMED_LEASE_US_MIN), u64::max);
        SessionLease {
            us: reported_us.unwrap_or(guessed_us),
            is_assumed: true,
        }
    }

    fn lease_settings(&self) -> impl Iterator<Item = LeaseSettings> {
        let processes = self.servers.values().filter_map(|one| one.process());
        processes.filter_map(|process| LeaseSettings::in_nonce(process.nonce))
    }
}
