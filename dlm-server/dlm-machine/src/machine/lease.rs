//! A lock server's own lease from the Raft leader. Without a valid lease, the server grants nothing.
//!
//! If a server is partitioned from the others, the leader reassigns its resources. The server must have stopped
//! granting locks by then, or two servers could grant the same lock. So **a server serves only while its lease is valid
//! by its own clock, counted from when it sent the last renewal that the leader acknowledged.** The leader acknowledges
//! a renewal only after a majority has confirmed its leadership, and starts its own count later than the server does.
//! The lease therefore always expires at the server first. [`Timing`] has the arithmetic.

use dlm_core::Tick;
use dlm_core::cluster::Timing;

/// The shortest time without a valid lease that counts as an outage. A shorter gap is caused by an election or by a
/// brief overload, and clients hardly notice it.
const OUTAGE_US_MIN: u64 = 1_000_000;

/// How much time without a valid lease may accumulate between renewals before the lease counts as unreliable. If a slow
/// leader is the cause, it has transferred the leadership by then.
const LAPSED_US_MAX: u64 = 2_500_000;

/// Time with a valid lease reduces the accumulated time without one, at a rate of `1 / FORGIVEN_ONE_IN`.
const FORGIVEN_ONE_IN: u64 = 2;

#[derive(Debug)]
pub(super) struct Lease {
    timing: Timing,
    /// The expiry time, or `None` before the first acknowledged renewal.
    until: Option<Tick>,
    /// The lease is not valid before this time, even if it is renewed.
    pub(super) from: Tick,
    pub(super) renew_at: Tick,
    /// When the lease began, or came back after an outage.
    pub(super) steady_since: Tick,
    /// Whether the lease was valid at the last call of [`Lease::ran_out`].
    held: bool,
    renewed_at: Tick,
    lapsed_us: u64,
}

impl Lease {
    pub(super) const fn new(timing: Timing) -> Self {
        Self {
            timing,
            until: None,
            from: Tick(0),
            renew_at: Tick(0),
            steady_since: Tick(0),
            held: false,
            renewed_at: Tick(0),
            lapsed_us: 0,
        }
    }

    pub(super) fn holds(&self, now: Tick) -> bool {
        self.until
            .is_some_and(|until| (self.from..until).contains(&now))
    }

    /// Returns the remaining time, or `None` if the lease is not valid.
    pub(super) fn left_us(&self, now: Tick) -> Option<u64> {
        let until = self.until.filter(|_| self.holds(now))?;
        Some(until.since(now))
    }

    /// Returns whether the lease has expired since the last call.
    pub(super) fn ran_out(&mut self, now: Tick) -> bool {
        let holds = self.holds(now);
        std::mem::replace(&mut self.held, holds) && !holds
    }

    /// Returns whether to send a renewal now. While the lease is not valid, a renewal is due at every tick.
    pub(super) fn due(&mut self, now: Tick) -> bool {
        if now < self.renew_at {
            return false;
        }
        let period_us = if self.holds(now) {
            self.timing.server_renewal_us
        } else {
            self.timing.tick_us
        };
        self.renew_at = now.plus(period_us);
        true
    }

    /// If a renewal would become due before the next Raft heartbeat, makes it due now, so that it shares a network
    /// frame with the current heartbeat's traffic.
    pub(super) fn heartbeat(&mut self, now: Tick) {
        if self.renew_at < now.plus(self.timing.heartbeat_us) {
            self.renew_at = self.renew_at.min(now);
        }
    }

    /// Makes a renewal due, after a change of leader or incarnation.
    pub(super) const fn hurry(&mut self) {
        (self.renew_at, self.lapsed_us) = (Tick(0), 0);
    }

    /// Extends the lease from the time at which the renewal was `sent`.
    pub(super) fn renewed(&mut self, now: Tick, sent: Tick) {
        if self
            .until
            .is_none_or(|until| sent.since(until) >= OUTAGE_US_MIN)
        {
            self.steady_since = sent;
        }
        // Cap the effect of a single long gap. Such a gap is caused by an outage or a slow disk, which also affected
        // other servers.
        let passed_us = now.since(self.renewed_at).min(LAPSED_US_MAX / 10);
        let lapsed_us = now.since(self.until.unwrap_or(sent)).min(passed_us);
        let forgiven_us = (passed_us - lapsed_us) / FORGIVEN_ONE_IN;
        self.lapsed_us = (self.lapsed_us + lapsed_us)
            .saturating_sub(forgiven_us)
            .min(2 * LAPSED_US_MAX);
        self.renewed_at = now;
        self.until = self.until.max(Some(self.timing.server_stops(sent)));
    }

    /// Returns whether the lease keeps expiring although the current leader renews it. The leader cannot detect this,
    /// because it counts the lease from the arrival of each renewal.
    pub(super) const fn lapses(&self) -> bool {
        self.lapsed_us >= LAPSED_US_MAX
    }

    /// Drops the lease, for a new incarnation.
    pub(super) const fn lose(&mut self) {
        self.until = None;
        self.held = false;
        self.hurry();
    }
}
