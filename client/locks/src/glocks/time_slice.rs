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

use dlm_core::Tick;
use glock_core::GlockName;
use glock_core::glock::HoldTime;

/// The longest slice, in microseconds. It equals gfs2's longest hold time, and it bounds another node's wait. Two
/// glocks reach it with a one-way delay of 25 ms.
pub(super) const SLICE_US_MAX: u64 = 200_000;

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

    /// Returns the slice in microseconds. It is never shorter than `hold.together`, and a hold time that the user has
    /// fixed stays as it is.
    pub(super) fn micros(&self, hold: HoldTime) -> u64 {
        if hold.min == hold.max {
            return hold.together;
        }
        let demotion_us = self.samples.iter().flatten().copied().min().unwrap_or(0);
        let glocks = self.glocks.max(GLOCKS_MIN) as u64;
        let hand_over_us = demotion_us.saturating_mul(2 * glocks);
        hand_over_us.min(SLICE_US_MAX).max(hold.together)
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
