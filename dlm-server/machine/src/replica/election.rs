//! When to stand for election: the only random thing in Raft, from a stream of our own.
//!
//! `raft` draws a new timeout from the thread's generator whenever its term or role changes, and so no
//! run could be replayed. After everything that is done to it we put our own in its place. A timeout of
//! ours lasts until the role or the term changes, or until it has run out; so it does not matter whether
//! and when `raft` has drawn one for itself.
//!
//! **A candidate that has not won soon asks again**, since its votes were split: two lost patience at the same moment, and
//! each has its own vote. `raft` lets both wait for a whole patience then, which was one in fifty failovers, and added half a
//! second to it. Votes come back within a few milliseconds, unless disks are slow; so it waits a fraction of a patience
//! first, and each time twice as long, until a patience runs out before that.

use raft::{Raft, StateRole};

use super::Config;
use super::log_view::LogView;

pub(super) struct Election {
    /// The state of the stream (SplitMix64, Steele, Lea and Flood 2014).
    stream: u64,
    least: usize,
    timeout: usize,
    seen: Option<(StateRole, u64)>,
    /// How often a candidate has asked again, how many ticks ago it asked last, and after how many it does next.
    asked: u32,
    waited: usize,
    again: usize,
}

impl Election {
    pub(super) fn new(seed: u64, config: Config) -> Self {
        Self {
            stream: seed,
            least: config.election_ticks,
            timeout: config.election_ticks,
            seen: None,
            asked: 0,
            waited: 0,
            again: 0,
        }
    }

    /// A timeout that runs out with the next tick is followed by another one.
    pub(super) fn before_tick(&mut self, raft: &Raft<LogView>) {
        if raft.state != StateRole::Leader && raft.election_elapsed + 1 >= self.timeout {
            self.seen = None;
        }
    }

    /// Returns how many more ticks without a leader start an election.
    pub(super) fn ticks_left(&self, raft: &Raft<LogView>) -> usize {
        self.timeout.saturating_sub(raft.election_elapsed)
    }

    /// Puts our timeout in the place of `raft`'s.
    pub(super) fn settle(&mut self, raft: &mut Raft<LogView>) {
        let seen = Some((raft.state, raft.term));
        if self.seen != seen {
            self.seen = seen;
            self.timeout = self.least + (self.draw() % self.least as u64) as usize;
            self.ask_later();
        }
        raft.set_randomized_election_timeout(self.timeout);
    }

    /// After a tick: whether to ask for votes once more.
    pub(super) fn asks_again(&mut self, raft: &Raft<LogView>) -> bool {
        if !matches!(raft.state, StateRole::Candidate | StateRole::PreCandidate) {
            self.asked = 0;
            return false;
        }
        self.waited += 1;
        if self.waited < self.again {
            return false;
        }
        self.asked += 1;
        self.ask_later();
        true
    }

    /// From a fifth of the shortest patience to three fifths, the first time.
    fn ask_later(&mut self) {
        let fifth = self.least.div_ceil(5);
        let first = fifth + (self.draw() % (2 * fifth as u64)) as usize;
        self.waited = 0;
        self.again = first << self.asked.min(8);
    }

    fn draw(&mut self) -> u64 {
        self.stream = self.stream.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = self.stream;
        let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}
