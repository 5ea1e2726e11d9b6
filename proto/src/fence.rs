//! Decoded requests and replies of the container fencer (`dlm fence agent`). A lock server asks the fencer to kill the
//! containers of a dead session's node, so that the node cannot write after its locks are granted to other sessions.

use std::fmt;

use dlm_core::SessionId;

use crate::name::Name;

/// The maximum number of containers in a reply.
pub const FENCE_CONTAINERS_MAX: usize = 64;

/// A request to stop a dead session from writing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FenceOrder {
    pub session: SessionId,
    /// The session's name, which is the label of its node's containers.
    pub name: Name,
    /// The session's cluster, if known.
    pub cluster: Option<u128>,
    /// A lower bound on the time since the session joined, in microseconds.
    pub age_us: u64,
    /// How much longer the session may hold a lease by its own clock, in microseconds, if known.
    pub lease_left_us: Option<u64>,
}

/// Confirms that the session can no longer write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FenceAnswer {
    pub outcome: FenceOutcome,
    /// The containers labelled with the session's name.
    pub containers: Vec<String>,
}

/// Describes the outcome, for the fencer's log and for `dlm fence call`.
impl fmt::Display for FenceAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let containers = self.containers.join(", ");
        match self.outcome {
            FenceOutcome::Killed => write!(f, "{containers} was killed"),
            FenceOutcome::Down => write!(f, "{containers} is not running"),
            FenceOutcome::Earlier if containers.is_empty() => f.write_str("it was fenced earlier"),
            FenceOutcome::Earlier => {
                write!(f, "{containers} was started after the session had joined")
            }
            FenceOutcome::Lease => f.write_str("it has no container, and its lease has expired"),
        }
    }
}

/// Why a session can no longer write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FenceOutcome {
    /// Its containers were running, and the fencer killed them.
    Killed,
    /// Its containers are not running.
    Down,
    /// It was already fenced, or its containers were started after it joined.
    Earlier,
    /// It has no container, and its lease has expired.
    Lease,
}
