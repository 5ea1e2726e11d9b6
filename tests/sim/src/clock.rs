//! A simulated host's clock: monotonic, with an offset and drift from *world time*, the simulator's true time.

use dlm_core::Tick;
use dlm_core::cluster::timing::DRIFT_ONE_IN;

use crate::Random;

/// The largest drift in either direction, in parts per million. A fast and a slow clock then differ by less than one in
/// [`DRIFT_ONE_IN`].
pub(crate) const RATE_PPM_MAX: i64 = 1_000_000 / (2 * DRIFT_ONE_IN as i64) - 1;

/// The largest initial offset from world time: hosts may have been up for a long time.
const AHEAD_US_MAX: u64 = 86_400_000_000;

/// A clock that counts from its host's boot (`CLOCK_BOOTTIME`). It runs while a process or the whole host is suspended,
/// and restarts on reboot.
#[derive(Clone, Debug)]
pub struct Clock {
    /// When the current rate began, in world time and in the clock's own time.
    since: Tick,
    own: Tick,
    /// Drift from world time in parts per million; positive is faster.
    ppm: i64,
}

impl Clock {
    /// Creates a clock with a random uptime and rate.
    #[must_use]
    pub fn new(now: Tick, random: &mut Random) -> Self {
        let own = Tick(random.below(AHEAD_US_MAX));
        let (since, ppm) = (now, rate(random));
        Self { since, own, ppm }
    }

    /// Creates a clock that shows world time.
    #[must_use]
    pub const fn exact() -> Self {
        let (since, own, ppm) = (Tick(0), Tick(0), 0);
        Self { since, own, ppm }
    }

    /// Restarts the clock, as on a reboot.
    pub fn boot(&mut self, now: Tick, random: &mut Random) {
        let own = Tick(random.below(20_000_000));
        let (since, ppm) = (now, rate(random));
        *self = Self { since, own, ppm };
    }

    /// Picks a new rate within the bound, without a jump.
    pub fn slew(&mut self, now: Tick, random: &mut Random) {
        self.own = self.read(now);
        self.since = now;
        self.ppm = rate(random);
    }

    /// Returns the clock's reading at world time `now`.
    #[must_use]
    pub fn read(&self, now: Tick) -> Tick {
        let passed = now.since(self.since);
        self.own
            .plus(scaled(passed, 1_000_000 + self.ppm, 1_000_000))
    }

    /// Returns the world time at which the clock reaches `own` at its current rate, or `now` if it already has.
    #[must_use]
    pub fn when(&self, now: Tick, own: Tick) -> Tick {
        let left = own.since(self.read(now));
        if left == 0 {
            return now;
        }
        let after = scaled(left, 1_000_000, 1_000_000 + self.ppm);
        let mut at = now.plus(after);
        while self.read(at) < own {
            at = at.plus(1);
        }
        at
    }
}

/// Draws a rate within the bound. One in four is an extreme, because extremes expose timing errors.
fn rate(random: &mut Random) -> i64 {
    let drawn = random.between(0, 2 * RATE_PPM_MAX as u64) as i64 - RATE_PPM_MAX;
    match random.below(8) {
        0 => RATE_PPM_MAX,
        1 => -RATE_PPM_MAX,
        _ => drawn,
    }
}

fn scaled(micros: u64, by: i64, of: i64) -> u64 {
    let scaled = u128::from(micros) * by as u128 / of as u128;
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_never_goes_back_and_drifts_within_the_bound() {
        let mut random = Random::new(7);
        for _ in 0..50 {
            let mut clock = Clock::new(Tick(0), &mut random);
            let (mut now, mut last) = (Tick(0), clock.read(Tick(0)));
            for _ in 0..200 {
                let passed = random.below(3_000_000);
                now = now.plus(passed);
                let own = clock.read(now);
                assert!(own >= last);
                let off = own.since(last).abs_diff(passed);
                assert!(off <= passed / (2 * DRIFT_ONE_IN) + 2, "{off} of {passed}");
                last = own;
                if random.per_mille(300) {
                    clock.slew(now, &mut random);
                    assert_eq!(
                        clock.read(now),
                        last,
                        "a change of rate does not move the clock"
                    );
                }
            }
        }
    }

    #[test]
    fn an_alarm_is_not_early() {
        let mut random = Random::new(11);
        for _ in 0..1000 {
            let clock = Clock::new(Tick(random.below(1_000_000)), &mut random);
            let now = Tick(2_000_000);
            let own = clock.read(now).plus(random.below(10_000_000));
            let at = clock.when(now, own);
            assert!(clock.read(at) >= own);
            assert!(at == now || clock.read(Tick(at.0 - 2)) < own, "nor late");
        }
        let past = Tick(1);
        assert_eq!(Clock::exact().when(Tick(5), past), Tick(5));
    }
}
