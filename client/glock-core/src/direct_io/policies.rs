//! The list of the locking policies. Each variant names the file in `policy/` that defines the policy's rules.

use serde::{Deserialize, Serialize};

/// Passes the list to another macro, so that the enum and every table over it have the same variants.
macro_rules! with_policies {
    ($define:ident) => {
        $define! {
            /// Waits for each lock in any order while holding the others. Deadlocks.
            Block => block,
            /// gfs2 since Linux 5.16: never take a page fault under the target's lock. At a missing page, drop the lock, fault
            /// in a part of the buffer, and try again. A write that makes no progress falls back to buffered I/O.
            Nofault => nofault,
            /// As bcachefs does, and as proposed in May 2023: use a trylock for a lock that is out of order. If the trylock
            /// fails, release the target, wait for the other lock, release that lock at once, and retry.
            TryCycle => try_cycle,
            /// Glockwork's policy: like `TryCycle`, but every lock is kept until the I/O ends, so that every retry makes
            /// progress and the number of retries is bounded.
            Ordered => ordered,
            /// Like `Nofault` until a retry makes no progress, and then like `Ordered`.
            Escalate => escalate,
        }
    };
}
pub(super) use with_policies;

macro_rules! define_enum {
    ($($(#[$about:meta])+ $variant:ident => $module:ident,)+) => {
        /// The policies. They exist to be compared; `Ordered` is the one to use.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(rename_all = "kebab-case")]
        pub enum Policy {
            $($(#[$about])+ $variant,)+
        }

        impl Policy {
            /// All policies, in the order in which reports list them.
            pub const ALL: [Self; [$(Self::$variant),+].len()] = [$(Self::$variant),+];
        }
    };
}

with_policies!(define_enum);
