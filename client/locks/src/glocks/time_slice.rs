//! Adapts the length of the time slice to the latency of the link to the lock server. The time slice is the period for
//! which a node keeps all glocks of an operation before it hands them over to another node.
//!
//! A node acquires its glocks one at a time, and its slice starts when it gets the first. Each further glock takes
//! about two round trips to the lock server: one for the request and the blocking callback, and one for the other
//! node's demotion and the grant. With a one-way delay of 5 ms, that adds up to 20 ms. A fixed slice of 20 ms would
//! expire before the node had its second glock, so the nodes would complete only one operation per hand-over.
//!
//! So the node measures how long its own demotions take, from the start of the write-back to the server's reply. The
//! slice is twice that time for each glock of the operation. The measurement includes one round trip, but no wait for
//! another node, so the slices of other nodes cannot inflate it.
//!
//! Like TCP's round-trip time estimator, the node times one demotion at a time. Like BBR, it uses the minimum of the
//! recent samples, so that a single slow reply, for example during a failover, does not lengthen the slice.
//!
//! The lock order does not treat the nodes alike. A node whose glocks come last waits behind chains of other nodes, and
//! gets fewer turns. So a long wait earns a longer turn. An operation with G glocks can conflict with 2(G - 1) nodes of
//! a ring, and a turn lasts 1 / (2G - 1) of the wait for it. With any larger fraction, the turns of those nodes would
//! lengthen each other until all had reached the limit.

use dlm_core::Tick;
use glock_core::GlockName;
use glock_core::glock::HoldTime;

/// The longest slice, in microseconds. It equals gfs2's longest hold time, and it bounds another node's wait. Two
/// glocks reach it with a one-way delay of 25 ms.
pub(super) const SLICE_US_MAX: u64 = 200_000;

/// The longest hold period, in time slices of the configured length: the first slice and its extensions.
pub(super) const PERIOD_SLICES: u64 = 5;

/// The longest hold period, in time slices that have been lengthened. On a slow link, hand-overs then take about a
/// quarter of the time. A longer period would gain little throughput, and other nodes would wait longer.
pub(super) const SLOW_PERIOD_SLICES: u64 = 3;

/// The estimate is the minimum of this many demotions.
const SAMPLES: usize = 4;

/// An operation that keeps glocks together has at least this many.
const GLOCKS_MIN: usize = 2;

#[derive(Debug, Default)]
pub(super) struct TimeSlice {
    /// The demotion that is being timed, and its start.
    timed: Option<(GlockName, Tick)>,
    /// The durations of the latest demotions in microseconds, newest first.
    samples: [Option<u64>; SAMPLES],
    /// The number of glocks in the latest operation.
    glocks: usize,
    /// The slice that the latest wait for a set of glocks has earned.
    earned_us: u64,
}

impl TimeSlice {
    /// Starts to time a demotion. It replaces an unfinished one, whose glock may never get a reply.
    pub(super) const fn demotion_began(&mut self, name: GlockName, now: Tick) {
        self.timed = Some((name, now));
    }

    pub(super) fn demotion_ended(&mut self, name: GlockName, now: Tick) {
        if let Some((_, began)) = self.timed.take_if(|(timed, _)| *timed == name) {
            self.samples.rotate_right(1);
            self.samples[0] = Some(now.since(began));
        }
    }

    /// Records how many glocks an operation holds.
    pub(super) const fn operation_holds(&mut self, glocks: usize) {
        if glocks >= GLOCKS_MIN {
            self.glocks = glocks;
        }
    }

    /// Returns how long to keep a set of glocks that the node has waited `waited_us` for. Lengthens the slice, if that
    /// period needs it.
    pub(super) fn period_after(&mut self, waited_us: u64, hold: HoldTime) -> u64 {
        let after_short_wait = waited_us + waited_us / 2;
        if hold.min == hold.max {
            return after_short_wait.min(hold.together.saturating_mul(PERIOD_SLICES));
        }
        let contenders = 2 * self.glocks.max(GLOCKS_MIN) as u64 - 1;
        self.earned_us = (waited_us / contenders / SLOW_PERIOD_SLICES).min(SLICE_US_MAX);
        let usual_us = (SLOW_PERIOD_SLICES * self.hand_over_us()).max(hold.together);
        (SLOW_PERIOD_SLICES * self.earned_us).max(usual_us.min(after_short_wait))
    }

    fn hand_over_us(&self) -> u64 {
        let demotion_us = self.samples.iter().flatten().copied().min().unwrap_or(0);
        let glocks = self.glocks.max(GLOCKS_MIN) as u64;
        demotion_us.saturating_mul(2 * glocks).min(SLICE_US_MAX)
    }

    /// Returns the slice in microseconds. It is never shorter than `hold.together`, and a hold time that the user has
    /// fixed stays as it is.
    pub(super) fn micros(&self, hold: HoldTime) -> u64 {
        if hold.min == hold.max {
            return hold.together;
        }
        self.hand_over_us().max(self.earned_us).max(hold.together)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: GlockName = GlockName::inode(1);

    fn after(demotions_us: &[u64]) -> TimeSlice {
        let mut slice = TimeSlice::default();
        for &took in demotions_us {
            slice.demotion_began(FILE, Tick(7));
            slice.demotion_ended(FILE, Tick(7 + took));
        }
        slice
    }

    #[test]
    fn the_slice_grows_with_the_demotion_time_between_its_limits() {
        for (demotions_us, expected) in [
            (&[][..], 20_000),
            (&[300], 20_000),
            (&[10_000], 40_000),
            (&[20_000], 80_000),
            (&[5_000_000], SLICE_US_MAX),
        ] {
            let slice = after(demotions_us).micros(HoldTime::GLOCKWORK);
            assert_eq!(slice, expected, "{demotions_us:?}");
        }
    }

    #[test]
    fn only_a_lasting_delay_lengthens_the_slice_and_one_fast_demotion_shortens_it() {
        let micros = |demotions_us: &[u64]| after(demotions_us).micros(HoldTime::GLOCKWORK);
        assert_eq!(micros(&[300, 20_000, 20_000, 20_000]), 20_000);
        assert_eq!(micros(&[300, 20_000, 20_000, 20_000, 20_000]), 80_000);
        assert_eq!(micros(&[20_000, 20_000, 300]), 20_000);
    }

    #[test]
    fn an_operation_with_more_glocks_gets_a_longer_slice() {
        let mut slice = after(&[10_000]);
        slice.operation_holds(4);
        slice.operation_holds(1);
        assert_eq!(slice.micros(HoldTime::GLOCKWORK), 80_000);
    }

    #[test]
    fn a_long_wait_earns_a_fraction_of_itself_up_to_a_limit() {
        for (glocks, waited_us, period_us) in [
            (2, 2_000, 3_000),
            (2, 30_000, 20_000),
            (2, 270_000, 90_000),
            (4, 630_000, 90_000),
            (2, 60_000_000, 3 * SLICE_US_MAX),
        ] {
            let mut slice = TimeSlice::default();
            slice.operation_holds(glocks);
            let found = slice.period_after(waited_us, HoldTime::GLOCKWORK);
            assert_eq!(found, period_us, "{glocks} glocks, {waited_us} us");
            assert!(period_us <= SLOW_PERIOD_SLICES * slice.micros(HoldTime::GLOCKWORK));
        }
    }

    #[test]
    fn a_fixed_hold_time_stays_fixed() {
        for fixed_us in [0, 5_000, 900_000] {
            assert_eq!(after(&[20_000]).micros(HoldTime::fixed(fixed_us)), fixed_us);
        }
    }

    #[test]
    fn the_end_of_another_glocks_demotion_is_no_sample() {
        let mut slice = TimeSlice::default();
        slice.demotion_began(FILE, Tick(0));
        slice.demotion_ended(GlockName::inode(2), Tick(40_000));
        assert_eq!(slice.micros(HoldTime::GLOCKWORK), 20_000);
    }
}
