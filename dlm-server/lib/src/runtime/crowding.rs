//! Warns the operator if the session lease is too short for the number of sessions: after a server fails, they might
//! not all renew it in time. "Scale" in docs/performance.md has the measurement.

use tracing::warn;

/// With this many sessions per [`LEASE_STEP_MS`] of lease, idle sessions cost a tenth of a CPU and survive the loss of
/// the leader.
const SESSIONS_PER_STEP: usize = 1024;
const LEASE_STEP_MS: u64 = 5000;

#[derive(Debug, Default)]
pub(super) struct LeaseAdvice {
    /// The longest lease recommended so far.
    advised_ms: u64,
}

impl LeaseAdvice {
    pub(super) fn report(&mut self, sessions: usize, lease_us: u64) {
        if let Some(lease_ms) = self.advise(sessions, lease_us) {
            warn!(
                "{sessions} sessions may not all renew their leases in time if a server fails; set \
                 session-lease-ms = {lease_ms} on all servers"
            );
        }
    }

    /// Returns the lease to recommend in milliseconds, if it exceeds the current lease and all earlier advice.
    fn advise(&mut self, sessions: usize, lease_us: u64) -> Option<u64> {
        let needed_ms = sessions.div_ceil(SESSIONS_PER_STEP) as u64 * LEASE_STEP_MS;
        let is_needed =
            sessions > SESSIONS_PER_STEP && needed_ms > self.advised_ms.max(lease_us / 1000);
        is_needed.then(|| {
            self.advised_ms = needed_ms;
            needed_ms
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_longer_lease_is_advised_once() {
        let mut advisor = LeaseAdvice::default();
        assert_eq!(advisor.advise(3, 1_000_000), None);
        assert_eq!(advisor.advise(4096, 20_000_000), None);
        let advice = [1024, 1025, 2048, 4096, 3000].map(|count| advisor.advise(count, 5_000_000));
        assert_eq!(advice, [None, Some(10_000), None, Some(20_000), None]);
    }
}
