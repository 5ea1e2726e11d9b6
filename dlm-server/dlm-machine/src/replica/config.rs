//! The limits and timing of a lock server's Raft replica.

use dlm_core::ServerId;
use dlm_core::cluster::Timing;
use raft::ReadOnlyOption;
use thiserror::Error;

/// A replica's parameters. All servers of a cluster should use the same values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// The period of Raft's clock, in microseconds.
    pub tick_us: u64,
    /// The leader's heartbeat interval, in ticks.
    pub heartbeat_ticks: usize,
    /// The minimum election timeout, in ticks. Each server waits a random time between this and twice as much, so that
    /// they do not all campaign at once. A leader steps down after this long without contact with a majority.
    pub election_ticks: usize,
    /// A snapshot is requested once this many entries were applied since the last one.
    pub snapshot_entries: u64,
    /// A snapshot is also requested once this many bytes of entries were applied since the last snapshot.
    pub snapshot_bytes: usize,
    /// How many entries before a snapshot are kept, so that a lagging server can catch up without the snapshot. A
    /// running server that gets a snapshot has to rejoin without its lock tables. So this is large: a few times
    /// the number of entries that it takes to move all lock tables at once.
    pub entries_kept: u64,
    /// How long a snapshot may be in flight before it counts as lost, in microseconds.
    pub snapshot_wait_us: u64,
}

/// The maximum size of an entry. Entries are cluster events, such as a session's join or a lock table's move.
pub const PROPOSAL_BYTES_MAX: usize = 64 << 10;

/// The most bytes of entries in one message, unless a single entry is larger.
const MESSAGE_ENTRIES_BYTES_MAX: u64 = 256 << 10;

/// The most append messages in flight to one server.
const MESSAGES_UNANSWERED_MAX: usize = 64;

/// The most uncommitted bytes. Further proposals are refused: cluster events are small and rare, so a longer queue
/// would not be committed soon.
const UNCOMMITTED_BYTES_MAX: u64 = 4 << 20;

/// The most bytes of committed entries emitted at once.
const COMMITTED_BYTES_MAX: u64 = 1 << 20;

impl Config {
    /// The configuration for [`Timing::DEFAULT`].
    pub const DEFAULT: Self = Self::of(&Timing::DEFAULT);

    /// Derives the configuration from the cluster's timing.
    #[must_use]
    pub const fn of(timing: &Timing) -> Self {
        Self {
            tick_us: timing.tick_us,
            heartbeat_ticks: (timing.heartbeat_us / timing.tick_us) as usize,
            election_ticks: (timing.election_us_min / timing.tick_us) as usize,
            snapshot_entries: 4096,
            snapshot_bytes: 8 << 20,
            entries_kept: 4096,
            snapshot_wait_us: 1_000_000,
        }
    }

    pub(super) fn check(&self) -> Result<(), ReplicaError> {
        let fits = self.tick_us > 0
            && self.heartbeat_ticks > 0
            && self.election_ticks > self.heartbeat_ticks
            && self.snapshot_entries > 0;
        fits.then_some(()).ok_or(ReplicaError::Config)
    }

    pub(super) fn raft(&self, server: ServerId, applied: u64) -> raft::Config {
        raft::Config {
            id: server.0,
            applied,
            election_tick: self.election_ticks,
            min_election_tick: self.election_ticks,
            max_election_tick: 2 * self.election_ticks,
            heartbeat_tick: self.heartbeat_ticks,
            max_size_per_msg: MESSAGE_ENTRIES_BYTES_MAX,
            max_inflight_msgs: MESSAGES_UNANSWERED_MAX,
            max_uncommitted_size: UNCOMMITTED_BYTES_MAX,
            max_committed_size_per_ready: COMMITTED_BYTES_MAX,
            check_quorum: true,
            pre_vote: true,
            read_only_option: ReadOnlyOption::Safe,
            ..raft::Config::default()
        }
    }
}

// The election timeout is drawn between `election_ticks` and twice that. The failover arithmetic relies on both bounds.
const _: () = {
    let timing = Timing::DEFAULT;
    assert!(
        timing.heartbeat_us.is_multiple_of(timing.tick_us)
            && timing.election_us_min.is_multiple_of(timing.tick_us)
    );
    assert!(timing.election_us_max == 2 * timing.election_us_min);
};

/// Why a replica cannot be created.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ReplicaError {
    /// The configuration is inconsistent.
    #[error(
        "the replica's timing is invalid: an election must take longer than a heartbeat, and neither they nor the \
         snapshot interval may be 0"
    )]
    Config,
    /// `raft` rejected the configuration or the stored log.
    #[error("cannot load the log: {0}")]
    Raft(String),
}
