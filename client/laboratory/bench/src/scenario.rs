//! The scenarios that `dlm bench` can measure, and their requirements.

use clap::ValueEnum;

/// The number of clients in the `handoff` scenario.
const HANDOFF: usize = 8;
/// The number of requests in flight in the `pipelined` scenario.
pub const IN_FLIGHT: u32 = 500;

/// A pattern of lock requests to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Scenario {
    /// One client locks and unlocks, and waits for both replies; with --start, client and servers share one CPU
    Seq,
    /// Each client locks its own resource and, as programs do, does not wait for the unlock
    Conc,
    /// Like conc, but each client waits for the unlock
    Waited,
    /// One client moves from lock to lock, and so from server to server, without waiting for the unlock
    Spread,
    /// One client with 500 requests in flight; with --start, the client has its own CPU
    Pipelined,
    /// One thread takes a cached lock repeatedly, which needs no message
    Cached,
    /// Like cached, with one thread per CPU (at most 4), each with its own lock
    Threads,
    /// Eight clients compete for one lock; counts how often it changes hands
    Handoff,
    /// All clients compete for one lock; nine in ten requests are for reading
    Shared,
    /// Each client converts its own lock from PR to EX and back
    Convert,
    /// The memory that all servers use for 100,000 held locks; requires --start
    Memory,
    /// The longest wait for a lock after the leader is killed; requires --start 3 or more
    Failover,
}

impl Scenario {
    /// Returns whether the scenario runs only once instead of repeatedly, because it changes the servers for good.
    pub(crate) const fn is_once(self) -> bool {
        matches!(self, Self::Memory | Self::Failover)
    }

    #[must_use]
    pub fn name(self) -> String {
        let value = self.to_possible_value().expect("none is skipped");
        value.get_name().to_owned()
    }

    /// Returns whether the scenario can run if the benchmark starts `started` servers.
    pub(crate) const fn can_run(self, started: Option<u64>) -> bool {
        match (self, started) {
            (Self::Memory, None) => false,
            (Self::Failover, Some(servers)) => servers >= 3,
            (Self::Failover, None) => false,
            _ => true,
        }
    }

    /// Returns how many of `all` clients the scenario uses.
    pub(crate) fn clients(self, all: usize) -> usize {
        match self {
            Self::Seq | Self::Spread | Self::Pipelined | Self::Cached | Self::Threads => 1,
            Self::Handoff => HANDOFF.min(all),
            _ => all,
        }
    }

    /// Returns the scenario that the echo servers run as a baseline, always with two round trips per lock and unlock.
    /// Returns `None` if round trips do not determine the result.
    pub(crate) const fn baseline(self) -> Option<Self> {
        match self {
            Self::Seq => Some(Self::Seq),
            Self::Conc | Self::Waited | Self::Convert => Some(Self::Waited),
            _ => None,
        }
    }

    /// Returns whether a client waits for each unlock before its next request.
    pub(crate) const fn waits(self) -> bool {
        matches!(self, Self::Seq | Self::Waited)
    }

    /// Returns whether other lock services can run the scenario. None of them converts or caches locks, or
    /// divides them among servers.
    pub(crate) const fn is_common(self) -> bool {
        !matches!(
            self,
            Self::Cached | Self::Threads | Self::Convert | Self::Spread
        )
    }
}
