//! The locking policies for a direct I/O whose buffer lies in mappings of other files. The I/O needs the cluster locks
//! of those files while it holds the lock of its own file, the target, so it can deadlock with another node.
//!
//! A policy is one file in this directory, which defines its [`Rules`], and one variant in `../policies.rs`. The
//! command lines, the gRPC service, the benchmarks, the reports and the model checks all follow from that list.
//! ARCHITECTURE.md has the steps to add a policy.

mod block;
mod escalate;
mod nofault;
mod ordered;
mod try_cycle;

use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use super::action::{Action, Trial};
use super::lock_set::{AfterSubmit, LockSet, Page};
use super::policies::{Policy, with_policies};

macro_rules! define_rules {
    ($($(#[$about:meta])+ $variant:ident => $module:ident,)+) => {
        impl Policy {
            pub(super) const fn rules(self) -> &'static Rules {
                match self {
                    $(Self::$variant => &$module::RULES,)+
                }
            }
        }
    };
}

with_policies!(define_rules);

/// What a policy promises. The invariants, the model checks and the workloads hold it to that promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guarantee {
    /// The I/O may deadlock.
    Nothing,
    /// The I/O waits only in lock order. It may retry for ever, or give up direct I/O after too many retries.
    NoDeadlock,
    /// The I/O waits only in lock order, and never gives up. Without transferring a byte, it retries at most
    /// `fault_ins` times after a fault-in, and once for each lock cycle. It needs at most one lock cycle for each
    /// mapping in its buffer.
    Bounded { fault_ins: u8 },
}

/// The definition of a policy. Its functions do no I/O, but append actions for the lock set's driver.
pub(super) struct Rules {
    /// The variant's name in kebab case.
    name: &'static str,
    /// A few words for a row of a table.
    title: &'static str,
    /// A sentence or two that tell the reader of a report what the policy does.
    method: &'static str,
    guarantee: Guarantee,
    /// Whether `page` looks at [`Page::resident`].
    tests_residency: bool,
    /// Whether a mapping's lock stays held after its pages are unpinned, and may be held while the task waits.
    pub(super) keeps_locks: bool,
    /// The limit on consecutive rounds without progress, for a policy that counts them.
    pub(super) rounds_max: u32,
    /// Handles the buffer's next page.
    pub(super) page: fn(&mut LockSet, Page, &mut Vec<Action>),
    /// Continues after [`LockSet::try_lock`] has failed.
    pub(super) refused: fn(&mut LockSet, Page, Trial, &mut Vec<Action>),
    /// Continues after [`LockSet::submit`].
    pub(super) submitted: fn(&mut LockSet, Page, AfterSubmit, &mut Vec<Action>),
}

impl Policy {
    /// Returns the name used on the command line and in reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.rules().name
    }

    /// Returns a few words for a row of a table, such as "today's gfs2".
    #[must_use]
    pub const fn title(self) -> &'static str {
        self.rules().title
    }

    /// Explains what the policy does.
    #[must_use]
    pub const fn method(self) -> &'static str {
        self.rules().method
    }

    #[must_use]
    pub const fn guarantee(self) -> Guarantee {
        self.rules().guarantee
    }

    #[must_use]
    pub const fn may_deadlock(self) -> bool {
        matches!(self.guarantee(), Guarantee::Nothing)
    }

    #[must_use]
    pub const fn is_bounded(self) -> bool {
        matches!(self.guarantee(), Guarantee::Bounded { .. })
    }

    /// Returns whether the policy's decisions depend on which pages are cached.
    #[must_use]
    pub const fn tests_residency(self) -> bool {
        self.rules().tests_residency
    }

    /// Lists the names of all policies, separated by commas.
    #[must_use]
    pub fn names() -> alloc::string::String {
        Self::ALL.map(Self::name).join(", ")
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
        write!(f, "a policy is one of {}", Policy::names())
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
    use serde::Deserialize;
    use serde::de::value::{Error, StrDeserializer};

    use super::*;

    #[test]
    fn names_are_read_back() {
        for policy in Policy::ALL {
            assert_eq!(policy.name().parse(), Ok(policy));
            let stored = StrDeserializer::<Error>::new(policy.name());
            assert_eq!(Policy::deserialize(stored), Ok(policy));
        }
        assert_eq!("Ordered".parse::<Policy>(), Err(UnknownPolicy));
    }
}
