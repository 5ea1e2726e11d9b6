//! The lease of a client's session, by the client's own clock. The client may use its locks only during the lease.
//!
//! The leader counts the lease from when it acknowledges a keepalive. The client counts from when it *sent* that
//! keepalive, minus a margin and the drift of clocks ([`Timing::session_ends`]). So the client's lease expires first,
//! regardless of network delays.
//!
//! The first lease counts from the first `Join`, because a repeated `Join` does not renew it. If the first `Join` was
//! sent long ago, the session waits until a keepalive is acknowledged.

use dlm_core::Tick;
use dlm_core::cluster::Timing;

/// How many keepalives fit into a lease, so that some may be lost.
const KEEPALIVES_PER_LEASE: u64 = 5;

/// The largest factor by which a long lease stretches the keepalive period. It is limited because keepalives also
/// deliver updates if all streams are broken.
const STRETCH_MAX: u64 = 4;

/// How long the session lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lease {
    /// When the lease expires, unless another renewal is acknowledged.
    pub(super) ends: Tick,
    /// When the last acknowledged renewal was sent.
    pub(super) renewed: Tick,
}

impl Lease {
    /// Starts a lease from a call that was sent at `sent`.
    pub(super) const fn new(timing: &Timing, sent: Tick) -> Self {
        Self {
            ends: timing.session_ends(sent),
            renewed: sent,
        }
    }

    /// Renews the lease from a keepalive that was sent at `sent`, unless a later keepalive was acknowledged.
    pub(super) fn renewed(&mut self, timing: &Timing, sent: Tick) {
        if sent > self.renewed {
            *self = Self::new(timing, sent);
        }
    }
}

/// Adapts the timing to the lease that the cluster granted. A lease longer than the configured one is renewed
/// proportionally less often, which makes thousands of idle sessions cheap.
pub(super) fn with_lease(timing: Timing, lease_us: u64) -> Timing {
    let stretch = (lease_us / timing.session_lease_us.max(1)).clamp(1, STRETCH_MAX);
    Timing {
        session_lease_us: lease_us,
        keepalive_us: timing
            .keepalive_us
            .saturating_mul(stretch)
            .min(lease_us / KEEPALIVES_PER_LEASE)
            .max(1),
        ..timing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_counts_from_the_send_time_of_the_call() {
        let timing = Timing::DEFAULT;
        let mut lease = Lease::new(&timing, Tick(1000));
        let held_us = 5_000_000 - 500_000 - 5_000;
        assert_eq!(lease.ends, Tick(1000 + held_us));
        lease.renewed(&timing, Tick(700));
        assert_eq!(lease.ends, Tick(1000 + held_us), "an old answer");
        lease.renewed(&timing, Tick(2000));
        assert_eq!(lease.ends, Tick(2000 + held_us));
    }

    #[test]
    fn a_long_lease_is_renewed_less_often() {
        let period_s = |lease_s: u64| {
            with_lease(Timing::DEFAULT, lease_s * 1_000_000).keepalive_us / 1_000_000
        };
        assert_eq!([5, 9, 10, 20, 600].map(period_s), [1, 1, 2, 4, 4]);
    }

    #[test]
    fn a_short_lease_is_renewed_more_often() {
        let timing = with_lease(Timing::DEFAULT, 1_000_000);
        assert_eq!(timing.keepalive_us, 200_000);
        assert_eq!(with_lease(timing, 0).session_ends(Tick(7)), Tick(7));
    }
}
