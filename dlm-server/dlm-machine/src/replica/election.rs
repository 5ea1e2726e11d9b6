//! Election timeouts. They are the only randomness in Raft, and come from our own seeded generator.
//!
//! The `raft` crate draws a new timeout from the thread's generator whenever its term or role changes, which would make
//! runs impossible to replay. So the replica overwrites that timeout with ours after every operation on `raft`. Ours
//! lasts until the role or the term changes, or until it expires, so it does not matter whether or when `raft` drew its
//! own.
//!
//! **A candidate that does not win quickly asks for votes again**, because the vote was probably split: two servers
//! timed out at the same moment, and each voted for itself. `raft` alone makes both wait a full election timeout, which
//! affected one in fifty failovers and added half a second to each. Votes arrive within a few milliseconds unless disks
//! are slow. So the candidate first waits a fraction of the timeout, and doubles the wait each time, until the election
//! timeout expires first.

use raft::{Raft, StateRole};

use super::Config;
use super::log_view::LogView;

pub(super) struct Election {
    /// The generator's state (SplitMix64, Steele, Lea and Flood 2014).
    rng: u64,
    /// The shortest election timeout, in ticks.
    timeout_min: usize,
    timeout: usize,
    /// The role and term for which `timeout` was drawn.
    drawn_for: Option<(StateRole, u64)>,
    /// How often the candidate has asked for votes again.
    retries: u32,
    /// The ticks since its last request for votes, and from that request to the next.
    waited: usize,
    retry_after: usize,
}

impl Election {
    pub(super) fn new(seed: u64, config: Config) -> Self {
        Self {
            rng: seed,
            timeout_min: config.election_ticks,
            timeout: config.election_ticks,
            drawn_for: None,
            retries: 0,
            waited: 0,
            retry_after: 0,
        }
    }

    /// Arranges for a new timeout to be drawn if the current one expires on the next tick.
    pub(super) fn before_tick(&mut self, raft: &Raft<LogView>) {
        if raft.state != StateRole::Leader && raft.election_elapsed + 1 >= self.timeout {
            self.drawn_for = None;
        }
    }

    /// Returns how many more ticks without a leader start an election.
    pub(super) fn ticks_left(&self, raft: &Raft<LogView>) -> usize {
        self.timeout.saturating_sub(raft.election_elapsed)
    }

    /// Overwrites `raft`'s timeout with ours.
    pub(super) fn override_timeout(&mut self, raft: &mut Raft<LogView>) {
        let drawn_for = Some((raft.state, raft.term));
        if self.drawn_for != drawn_for {
            self.drawn_for = drawn_for;
            self.timeout = self.timeout_min + (self.draw() % self.timeout_min as u64) as usize;
            self.schedule_retry();
        }
        raft.set_randomized_election_timeout(self.timeout);
    }

    /// Returns whether to ask for votes again. Called after each tick.
    pub(super) fn asks_again(&mut self, raft: &Raft<LogView>) -> bool {
        if !matches!(raft.state, StateRole::Candidate | StateRole::PreCandidate) {
            self.retries = 0;
            return false;
        }
        self.waited += 1;
        if self.waited < self.retry_after {
            return false;
        }
        self.retries += 1;
        self.schedule_retry();
        true
    }

    /// Schedules the next retry. The first comes after one to three fifths of the shortest election timeout.
    fn schedule_retry(&mut self) {
        let fifth = self.timeout_min.div_ceil(5);
        let first = fifth + (self.draw() % (2 * fifth as u64)) as usize;
        self.waited = 0;
        self.retry_after = first << self.retries.min(8);
    }

    fn draw(&mut self) -> u64 {
        self.rng = self.rng.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = self.rng;
        let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}
