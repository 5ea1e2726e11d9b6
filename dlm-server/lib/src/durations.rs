//! The lock server's two configurable leases, and the durations derived from them. The session lease is how long a
//! client counts as alive without a renewal. The server lease is how long a server does.

use dlm_core::cluster::Timing;
use dlm_core::cluster::timing::TimingRule;

use crate::machine::SILENCE_US_MAX_DEFAULT;

/// The longest lease. A dead session keeps its locks this long, so more is useless. The limit also keeps sums of
/// durations from overflowing.
pub const LEASE_MS_MAX: u64 = 3_600_000;

/// The longest lease that a session may ask for, unless the settings say otherwise. A dead session blocks others for
/// its lease, and every failover waits for it.
const LEASE_US_MAX_DEFAULT: u64 = 120_000_000;

/// The longest lease that a session may ask for, and the longest time for which it may be unresponsive.
#[derive(Clone, Copy, Debug)]
pub struct SessionLimits {
    pub lease_us_max: u64,
    pub silence_us_max: u64,
}

impl SessionLimits {
    pub const DEFAULT: Self = Self {
        lease_us_max: LEASE_US_MAX_DEFAULT,
        silence_us_max: SILENCE_US_MAX_DEFAULT,
    };
}

/// Sets the session lease, and scales the durations that depend on it.
#[must_use]
pub fn with_session_lease(timing: Timing, lease_ms: u64) -> Timing {
    let session_lease_us = lease_ms * 1000;
    let scaled = |us: u64| us * session_lease_us / Timing::DEFAULT.session_lease_us;
    Timing {
        session_lease_us,
        keepalive_us: scaled(Timing::DEFAULT.keepalive_us),
        session_margin_us: scaled(Timing::DEFAULT.session_margin_us),
        reassert_us_max: Timing::DEFAULT.reassert_us_max.max(2 * session_lease_us),
        ..timing
    }
}

/// Sets the server lease, and scales the durations that depend on it.
#[must_use]
pub fn with_server_lease(timing: Timing, lease_ms: u64) -> Timing {
    let server_lease_us = lease_ms * 1000;
    let scaled = |us: u64| us * server_lease_us / Timing::DEFAULT.server_lease_us;
    let margin_us = scaled(Timing::DEFAULT.server_margin_us);
    Timing {
        server_lease_us,
        server_renewal_us: scaled(Timing::DEFAULT.server_renewal_us),
        // The server checks the time only once per tick, however short its lease is.
        server_margin_us: margin_us.max(2 * timing.tick_us),
        ..timing
    }
}

/// Applies a lease. If it breaks a timing rule, returns that rule and the shortest longer lease that fits.
pub fn checked(
    timing: Timing,
    with: fn(Timing, u64) -> Timing,
    lease_ms: u64,
) -> Result<Timing, (TimingRule, Option<u64>)> {
    let made = with(timing, lease_ms);
    let Err(rule) = made.check() else {
        return Ok(made);
    };
    let fits = |lease_ms: u64| with(timing, lease_ms).check().is_ok();
    let (mut bad_ms, mut good_ms) = (lease_ms, lease_ms.max(1));
    while !fits(good_ms) {
        (bad_ms, good_ms) = (good_ms, 2 * good_ms);
        if good_ms > LEASE_MS_MAX {
            return Err((rule, None));
        }
    }
    while good_ms - bad_ms > 1 {
        let middle_ms = u64::midpoint(bad_ms, good_ms);
        if fits(middle_ms) {
            good_ms = middle_ms;
        } else {
            bad_ms = middle_ms;
        }
    }
    Err((rule, Some(good_ms)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_leases_give_the_default_timing() {
        let timing = Timing::DEFAULT;
        assert_eq!(with_session_lease(timing, 5000), timing);
        assert_eq!(with_server_lease(timing, 350), timing);
    }

    #[test]
    fn a_too_short_lease_is_refused_with_the_minimum() {
        let (_, least_ms) = checked(Timing::DEFAULT, with_session_lease, 100).unwrap_err();
        let least_ms = least_ms.unwrap();
        assert!(checked(Timing::DEFAULT, with_session_lease, least_ms).is_ok());
        assert!(checked(Timing::DEFAULT, with_session_lease, least_ms - 1).is_err());
        let (_, least_ms) = checked(Timing::DEFAULT, with_server_lease, 1).unwrap_err();
        let least_ms = least_ms.unwrap();
        assert!(least_ms < 350, "{least_ms}");
        assert!(checked(Timing::DEFAULT, with_server_lease, least_ms).is_ok());
    }

    #[test]
    fn the_longest_leases_are_accepted() {
        assert!(checked(Timing::DEFAULT, with_session_lease, LEASE_MS_MAX).is_ok());
        // A session's lease must outlast a server's lease.
        assert!(checked(Timing::DEFAULT, with_server_lease, LEASE_MS_MAX).is_err());
        let long = with_session_lease(Timing::DEFAULT, LEASE_MS_MAX);
        assert!(checked(long, with_server_lease, LEASE_MS_MAX / 2).is_ok());
    }
}
