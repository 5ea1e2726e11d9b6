//! The minimum hold time of a glock (a cluster lock that a node caches): how long a page that was faulted in may be
//! used before the node gives up the lock for another node.

use core::str::FromStr;

use serde::{Deserialize, Serialize};

/// Decides which demotions are delayed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HoldRule {
    /// Time slices: a demotion is delayed after a page fault, and if an operation needs several glocks together. Nodes
    /// that contend for those glocks get alternating time slices.
    #[default]
    Turns,
    /// For comparison, the rule in `fs/gfs2/glock.c` of Linux 6.1 and 6.12: a demotion is delayed if the glock has a
    /// holder or a waiter when the blocking callback arrives. The hold time counts from the lock manager's last reply,
    /// so each further reply postpones the demotion. Releases neither shorten nor extend the delay, and there are no
    /// time slices. A demotion between SH and DF is queued at the lock master.
    Gfs2,
}

impl HoldRule {
    pub const ALL: &[Self] = &[Self::Turns, Self::Gfs2];

    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Turns => "turns",
            Self::Gfs2 => "gfs2",
        }
    }

    /// Returns the hold time that goes with the rule, unless the user has fixed one.
    #[must_use]
    pub const fn time(self, fixed_us: Option<u64>) -> HoldTime {
        match (fixed_us, self) {
            (Some(us), _) => HoldTime::fixed(us),
            (None, Self::Turns) => HoldTime::GLOCKWORK,
            (None, Self::Gfs2) => HoldTime::GFS2,
        }
    }
}

impl FromStr for HoldRule {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut all = Self::ALL.iter().copied();
        all.find(|it| it.name().eq_ignore_ascii_case(text))
            .ok_or("the hold rule must be `turns` or `gfs2`")
    }
}

/// Minimum hold time of a glock and how it adapts; everything in microseconds.
///
/// It has the same purpose as the minimum hold time that gfs2 added in 2007. Without it, nodes that store to one shared
/// mapping each fault the page in and lose the lock before the store is retried, so no store ever completes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct HoldTime {
    /// The current hold time.
    pub now: u64,
    /// The lower bound of `now`.
    pub min: u64,
    /// The upper bound of `now`.
    pub max: u64,
    /// Added when a local holder had a long wait ([`crate::limits::WAIT_LONG_US`]): the lock is contended, and moving
    /// it less often is cheaper.
    pub increase: u64,
    /// Subtracted when the lock manager replies with a state other than the requested one: another node has a
    /// conflicting lock, and keeping ours longer makes the conflict worse.
    pub decrease: u64,
    /// The *time slice*: how long to keep glocks that one operation needs together ([`super::Glock::useful_until`]).
    /// Moving a glock to another node costs a round of messages, a write-back and a refill of the cache. So a set of
    /// glocks must stay on a node longer to be worth moving, although other nodes wait meanwhile. If the glocks are
    /// still in use near the end of the time slice, the time slice restarts, up to four times. The glock does not adapt
    /// this value. A glock table increases it if hand-overs are slow, unless `min` equals `max`.
    pub together: u64,
}

impl HoldTime {
    /// gfs2's values: 1/5 s initially and at most, ten jiffies (of 4 ms) at least, in steps of +1/20 s and -1/40 s.
    pub(crate) const GFS2: Self = Self {
        now: 200_000,
        min: 40_000,
        max: 200_000,
        increase: 50_000,
        decrease: 25_000,
        together: 200_000,
    };

    /// Glockwork's values. A thread runs again about 60 microseconds after its fault is served, even on another
    /// CPU, so a hundredth of gfs2's time is ample. The ratios of the steps to the time are gfs2's.
    ///
    /// Measured with the `cross` workload (direct I/O between files, through mapped buffers) in rings, on three nodes
    /// of one host with two CPUs: 90 operations a second at 50 ms, 280 at 10 ms, 560 at 2 ms, and 750 with no
    /// hold time, which takes 50% more messages than 2 ms.
    pub const GLOCKWORK: Self = Self {
        now: 2_000,
        min: 1_000,
        max: 20_000,
        increase: 500,
        decrease: 250,
        together: 20_000,
    };

    /// No hold time, for glocks that cover no page faults.
    pub const NONE: Self = Self::fixed(0);

    /// Returns a hold time of `micros` that never adapts.
    #[must_use]
    pub const fn fixed(micros: u64) -> Self {
        Self {
            now: micros,
            min: micros,
            max: micros,
            increase: 0,
            decrease: 0,
            together: micros,
        }
    }

    /// Lengthens the time after a local holder had a long wait.
    pub(crate) fn lengthen(&mut self) {
        self.now = self.now.saturating_add(self.increase).min(self.max);
    }

    /// Shortens the time after a reply with a state other than the requested one.
    pub(crate) fn shorten(&mut self) {
        self.now = self.now.saturating_sub(self.decrease).max(self.min);
    }
}

impl Default for HoldTime {
    fn default() -> Self {
        Self::GLOCKWORK
    }
}

const _: () = {
    // A default outside its own bounds would jump at the first adaptation.
    let all = [HoldTime::GFS2, HoldTime::GLOCKWORK, HoldTime::NONE];
    let mut at = 0;
    while at < all.len() {
        assert!(all[at].min <= all[at].now && all[at].now <= all[at].max);
        at += 1;
    }
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hold_time_adapts_within_its_bounds() {
        let mut hold = HoldTime::GLOCKWORK;
        for _ in 0..100 {
            hold.lengthen();
        }
        assert_eq!(hold.now, hold.max);
        hold.shorten();
        assert_eq!(hold.now, hold.max - hold.decrease);
        for _ in 0..100 {
            hold.shorten();
        }
        assert_eq!(hold.now, hold.min);
    }

    #[test]
    fn a_fixed_hold_time_does_not_adapt() {
        let mut hold = HoldTime::fixed(7);
        hold.lengthen();
        assert_eq!(hold.now, 7);
        hold.shorten();
        assert_eq!(hold, HoldTime::fixed(7));
    }
}
