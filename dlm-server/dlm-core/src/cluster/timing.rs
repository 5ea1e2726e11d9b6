//! Defines all timeouts and lease lengths of the lock service, and explains how they depend on each other.
//!
//! # Leases
//!
//! The holder of a lease (a server or a session) must stop using its locks before the leader gives them to anyone else,
//! however long messages are delayed. Three rules ensure this:
//!
//! 1. The leader acknowledges a renewal only after a majority of the servers has confirmed its leadership, in a round
//!    that began after the renewal arrived.
//! 2. The holder counts its lease from when it *sent* the renewal, and subtracts a margin and the possible clock drift.
//! 3. The leader counts the full lease from when it *received* a server's renewal, or *acknowledged* a session's
//!    renewal.
//!
//! The holder therefore stops at least one margin before the leader continues without it. Leaders never compare clocks.
//! Both sides use the holder's own lease length, which is in the Raft log, so the servers' settings may differ.
//!
//! # Failover time
//!
//! When a server fails, new masters rebuild its slots (shards of the lock table) from claims, which are the clients'
//! reports of their locks. If no client fails at the same time, the goal is to serve all slots again within a second.
//!
//! If a follower dies, the steps take 480 ms in total:
//!
//! - Its last renewal reaches the leader at most one round after its death: 10 ms.
//! - Its lease expires at the leader (350 ms), which notices at the next tick (10 ms).
//! - One round of log replication reassigns the slots: 10 ms.
//! - The clients receive the new slot map and send their claims, and the masters rebuild their tables: 100 ms.
//!
//! If the leader dies, an election comes first:
//!
//! - The followers wait for at most the longest election timeout (500 ms), and notice at the next tick (10 ms).
//! - Two rounds (pre-vote and vote) elect a new leader: 20 ms.
//! - The new leader restarts all leases. The dead leader gets only the rest of its lease, as reported by the voters,
//!   but at least one heartbeat interval: 50 ms. If a voter's version is too old to report this, the dead leader gets
//!   the whole 350 ms. The expiry is noticed at the next tick: 10 ms.
//! - One round of log replication and the claims follow, as above: 110 ms.
//!
//! The total is 700 ms in the worst case, or 1000 ms with an old voter, and the checks in this file allow for the
//! larger figure. On average, the first of two followers times out after 333 ms. After a split vote, each candidate
//! retries after a random delay of 50 to 150 ms. Split votes are rare, because the timeouts are spread over 250 ms, so
//! the totals do not include one.
//!
//! The benchmark program `failover` measures both cases and other failures; see docs/performance.md. It also measures
//! how often a healthy server loses its lease because of overload. That did not happen once in 20 s on two cores that
//! were shared with eight busy processes.
//!
//! A session's lease easily outlasts a failover. The session sent its last acknowledged keepalive at most one keepalive
//! interval plus one call timeout before the server died. Its next keepalive is acknowledged as soon as there is a
//! leader, which is early enough even after one split vote.

use crate::ids::Tick;

/// Two clocks are assumed to drift apart by at most `1 / DRIFT_ONE_IN`. Quartz is off by 1/20000 at worst, and time
/// synchronization may slew a clock by 1/2000.
pub const DRIFT_ONE_IN: u64 = 1000;

/// The assumed duration of a replication round: a network round trip plus a synchronous write on the remote server. The
/// write takes well under 1 ms on an idle disk, but 10 ms was measured on a busy disk. With a busy disk, the failover
/// times above are too small by that amount per round.
pub(crate) const ROUND_US: u64 = 10_000;

/// The assumed time for clients to learn of a slot's new master, connect to it and send their claims.
pub(crate) const REASSERT_US: u64 = 100_000;

/// The target for how long a slot goes unserved after its master is killed.
pub(crate) const FAILOVER_US_MAX: u64 = 1_000_000;

/// All durations, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// How often a server checks its clock while it has work.
    pub tick_us: u64,
    /// The Raft leader's heartbeat interval.
    pub heartbeat_us: u64,
    /// The shortest election timeout.
    pub election_us_min: u64,
    /// The longest election timeout. Each timeout is drawn at random between the two.
    pub election_us_max: u64,
    /// How long a server serves without another renewal.
    pub server_lease_us: u64,
    /// The longest time between a server's renewals, unless it has no peers.
    pub server_renewal_us: u64,
    /// How long before its lease expires a server stops serving. It checks the time once per tick.
    pub server_margin_us: u64,
    /// How long a new session stays alive without another keepalive. The session keeps this lease length until it ends.
    pub session_lease_us: u64,
    /// How often a session sends a keepalive.
    pub keepalive_us: u64,
    /// How long before its lease expires a session ends, so that work in flight can finish. This is the only fence if
    /// no command is configured.
    pub session_margin_us: u64,
    /// How long a live session may take to send its claims for a recovering slot before it is evicted. A session that
    /// was paused for less than its lease meets this deadline.
    pub reassert_us_max: u64,
    /// How long the transfer of a slot's table to another server may take before the slot is rebuilt from the clients'
    /// claims instead.
    pub handover_us_max: u64,
    /// How long a journal replay may take before the assigned session is fenced. The lease detects a dead session,
    /// whereas this timeout detects a live session that is stuck. The largest filesystem journals are a gigabyte, which
    /// takes minutes on a slow disk. If the timeout were too short, the survivors would be fenced one after another,
    /// and each would leave another journal to replay.
    pub replay_us_max: u64,
    /// How long the fence command may take. Power-cycling a host takes up to a minute.
    pub fence_us_max: u64,
    /// The delay before a failed fence is retried.
    pub fence_retry_us: u64,
    /// How long a client waits for the reply to a call before it asks another server.
    pub call_us_max: u64,
    /// The initial delay before a client reconnects a broken stream.
    pub reconnect_us_min: u64,
    /// The reconnect delay after many failures.
    pub reconnect_us_max: u64,
}

/// The text of a rule that the durations violate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimingRule(pub &'static str);

impl core::fmt::Display for TimingRule {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(self.0)
    }
}

impl core::error::Error for TimingRule {}

impl Timing {
    pub const DEFAULT: Self = Self {
        tick_us: 10_000,
        heartbeat_us: 50_000,
        election_us_min: 250_000,
        election_us_max: 500_000,
        server_lease_us: 350_000,
        server_renewal_us: 70_000,
        server_margin_us: 40_000,
        session_lease_us: 5_000_000,
        keepalive_us: 1_000_000,
        session_margin_us: 500_000,
        reassert_us_max: 10_000_000,
        handover_us_max: 10_000_000,
        replay_us_max: 600_000_000,
        fence_us_max: 60_000_000,
        fence_retry_us: 5_000_000,
        call_us_max: 500_000,
        reconnect_us_min: 20_000,
        reconnect_us_max: 1_000_000,
    };

    /// Returns when a server must stop, on its own clock, given when it sent its last acknowledged renewal.
    #[must_use]
    pub const fn server_stops(&self, sent: Tick) -> Tick {
        sent.plus(held_us(self.server_lease_us, self.server_margin_us))
    }

    /// Returns when the leader may continue without a server, on the leader's clock. Counts from when it received
    /// the renewal or became leader, or from any later time.
    #[must_use]
    pub(crate) const fn server_expires(&self, acknowledged: Tick) -> Tick {
        acknowledged.plus(self.server_lease_us)
    }

    /// Returns when a session ends, on its own clock, given when it sent its last acknowledged keepalive.
    #[must_use]
    pub const fn session_ends(&self, sent: Tick) -> Tick {
        sent.plus(held_us(self.session_lease_us, self.session_margin_us))
    }

    /// Returns when the leader may declare a session dead, on the leader's clock. Counts from when it acknowledged the
    /// keepalive or became leader.
    #[must_use]
    pub const fn session_expires(&self, acknowledged: Tick) -> Tick {
        acknowledged.plus(self.session_lease_us)
    }

    /// Returns the longest time that a follower's slots go unserved after it is killed.
    #[must_use]
    pub(crate) const fn failover_us(&self) -> u64 {
        // The sum of: the round for the last renewal, the lease, the tick that notices its expiry, one round of log
        // replication, and the clients' claims.
        ROUND_US + self.server_lease_us + self.tick_us + ROUND_US + REASSERT_US
    }

    /// Returns the longest time that the leader's slots go unserved after it is killed, assuming no split vote.
    #[must_use]
    pub(crate) const fn failover_of_leader_us(&self) -> u64 {
        self.election_us() + self.server_lease_us + self.tick_us + ROUND_US + REASSERT_US
    }

    /// Returns the longest time from a leader's death to its successor's election, assuming no split vote.
    #[must_use]
    pub const fn election_us(&self) -> u64 {
        self.election_us_max + self.tick_us + 2 * ROUND_US
    }

    /// Checks that the durations fit together, and returns the first violated rule.
    pub const fn check(&self) -> Result<(), TimingRule> {
        let broken = self.broken_by_servers();
        let broken = if broken.is_some() {
            broken
        } else {
            self.broken_by_sessions()
        };
        match broken {
            Some(rule) => Err(TimingRule(rule)),
            None => Ok(()),
        }
    }

    const fn broken_by_servers(&self) -> Option<&'static str> {
        if self.tick_us == 0 || self.heartbeat_us < self.tick_us {
            return Some(
                "the heartbeat interval must be at least one tick, and a tick must be longer than 0",
            );
        }
        // A heartbeat that is lost, or late by a tick or two, must not depose the leader.
        if self.election_us_min < 3 * self.heartbeat_us {
            return Some("an election must wait for at least three heartbeats");
        }
        if self.election_us_max < self.election_us_min + 10 * self.tick_us {
            return Some("elections must be spread over at least ten ticks to avoid split votes");
        }
        // The server may notice the deadline one tick late, and then needs time to send the replies in progress.
        if self.server_margin_us < 2 * self.tick_us {
            return Some("a server's margin must be at least two ticks");
        }
        let held_us = held_us(self.server_lease_us, self.server_margin_us);
        if held_us < 3 * self.server_renewal_us + ROUND_US || self.server_renewal_us == 0 {
            return Some("a server's lease must survive two missed renewals");
        }
        None
    }

    const fn broken_by_sessions(&self) -> Option<&'static str> {
        let held_us = held_us(self.session_lease_us, self.session_margin_us);
        // Worst case: the last keepalive was sent one interval before the leader died, the election is repeated after a
        // split vote, the call in flight times out, and another goes to the new leader.
        let silence_us =
            self.keepalive_us + self.election_us() + self.election_us_max + 2 * self.call_us_max;
        if held_us < silence_us || self.keepalive_us == 0 {
            return Some("a session must outlive an election with split votes");
        }
        if held_us < self.failover_of_leader_us() + self.keepalive_us {
            return Some("a session must outlive the failure of a server");
        }
        if self.reassert_us_max < self.session_lease_us + self.keepalive_us {
            return Some(
                "a session must have its lease plus one keepalive interval to reassert its locks",
            );
        }
        if self.reconnect_us_min == 0 || self.reconnect_us_max < self.reconnect_us_min {
            return Some("the minimum reconnect delay must be above 0 and at most the maximum");
        }
        None
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// Returns how long a holder relies on a lease after it sent the renewal. The leader's clock may run faster by one part
/// in [`DRIFT_ONE_IN`], which shortens the lease by that much on the holder's clock.
const fn held_us(lease_us: u64, margin_us: u64) -> u64 {
    let drift_us = lease_us.div_ceil(DRIFT_ONE_IN);
    lease_us.saturating_sub(margin_us).saturating_sub(drift_us)
}

const _: () = assert!(Timing::DEFAULT.check().is_ok());
const _: () = assert!(Timing::DEFAULT.failover_us() <= FAILOVER_US_MAX / 2);
const _: () = assert!(Timing::DEFAULT.failover_of_leader_us() <= FAILOVER_US_MAX);
// The lease holder stops strictly before the leader continues without it, even if both count from the same moment.
const _: () = {
    let timing = Timing::DEFAULT;
    let zero = Tick(0);
    assert!(timing.server_stops(zero).0 < timing.server_expires(zero).0);
    assert!(timing.session_ends(zero).0 < timing.session_expires(zero).0);
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failover_times_match_the_module_documentation() {
        assert_eq!(Timing::DEFAULT.failover_us(), 480_000);
        assert_eq!(Timing::DEFAULT.failover_of_leader_us(), 1_000_000);
    }

    /// Assumes the worst case: the leader's clock runs faster by the maximum drift, and messages take no time.
    #[test]
    fn a_holder_stops_first_however_clocks_drift() {
        let timing = Timing::DEFAULT;
        let by_leaders_clock = |us: u64| us + us.div_ceil(DRIFT_ONE_IN);
        let stops_us = by_leaders_clock(timing.server_stops(Tick(0)).0);
        assert!(stops_us + timing.server_margin_us - 1000 < timing.server_expires(Tick(0)).0);
        let ends_us = by_leaders_clock(timing.session_ends(Tick(0)).0);
        assert!(ends_us + timing.session_margin_us - 1000 < timing.session_expires(Tick(0)).0);
    }

    #[test]
    fn inconsistent_durations_report_the_violated_rule() {
        let changes: [fn(&mut Timing); 8] = [
            |timing| timing.tick_us = 0,
            |timing| timing.election_us_min = 100_000,
            |timing| timing.election_us_max = 260_000,
            |timing| timing.server_margin_us = 10_000,
            |timing| timing.server_renewal_us = 150_000,
            |timing| timing.session_lease_us = 2_000_000,
            |timing| timing.reassert_us_max = 5_000_000,
            |timing| timing.reconnect_us_min = 0,
        ];
        for change in changes {
            let mut timing = Timing::DEFAULT;
            change(&mut timing);
            assert!(timing.check().is_err(), "{timing:?}");
        }
    }

    #[test]
    fn huge_durations_do_not_overflow() {
        let timing = Timing::DEFAULT;
        assert_eq!(timing.session_ends(Tick(u64::MAX)), Tick(u64::MAX));
        let none = Timing {
            server_lease_us: 0,
            ..timing
        };
        assert_eq!(none.server_stops(Tick(5)), Tick(5));
    }
}
