//! The locking policies for a direct I/O whose buffer lies in mappings of other files. The I/O needs the cluster locks
//! of those files while it holds the lock of its own file, the target, so it can deadlock with another node.

use core::fmt;
use core::str::FromStr;

/// The policies. They exist to be compared; `Ordered` is the one to use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Policy {
    /// Waits for each lock in any order while holding the others. Deadlocks.
    Block,
    /// gfs2 since Linux 5.16: never take a page fault under the target's lock. At a missing page, drop the lock, fault
    /// in a part of the buffer, and try again. A write that makes no progress falls back to buffered I/O.
    Nofault,
    /// As bcachefs does, and as proposed in May 2023: use a trylock for a lock that is out of order. If the trylock
    /// fails, release the target, wait for the other lock, release that lock at once, and retry.
    TryCycle,
    /// Glockwork's policy: like `TryCycle`, but every lock is kept until the I/O ends, so that every retry makes
    /// progress and the number of retries is bounded.
    Ordered,
}

impl Policy {
    /// All policies, in the order in which reports list them.
    pub const ALL: [Self; 4] = [Self::Block, Self::Nofault, Self::TryCycle, Self::Ordered];

    /// Returns the name used on the command line and in reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Block => "block",
            Self::Nofault => "nofault",
            Self::TryCycle => "try-cycle",
            Self::Ordered => "ordered",
        }
    }
}

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The error for a name that matches no policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownPolicy;

impl fmt::Display for UnknownPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a policy is one of block, nofault, try-cycle, ordered")
    }
}

impl core::error::Error for UnknownPolicy {}

impl FromStr for Policy {
    type Err = UnknownPolicy;

    fn from_str(text: &str) -> Result<Self, UnknownPolicy> {
        Self::ALL
            .into_iter()
            .find(|policy| policy.name() == text)
            .ok_or(UnknownPolicy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_back() {
        for policy in Policy::ALL {
            assert_eq!(policy.name().parse(), Ok(policy));
        }
        assert_eq!("Ordered".parse::<Policy>(), Err(UnknownPolicy));
    }
}
