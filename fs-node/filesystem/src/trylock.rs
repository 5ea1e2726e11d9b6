//! Makes each trylock of a glock say whether a program needs it.
//!
//! The lock servers declare an unresponsive node dead once another node needs one of its locks, and a failed trylock
//! counts as such a need. A trylock for a side job, such as an access time, would thus get a briefly disconnected host
//! fenced. A test checks that no other file of the filesystem names the flags of a trylock.

use dlm_locks::HolderFlags;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trylock {
    /// A program waits or fails if the trylock fails.
    Needed,
    /// The caller has another way, or can do without.
    Optional,
}

impl Trylock {
    /// Returns the flags of a trylock that leaves the glock's holders alone.
    pub(crate) const fn quiet(self) -> HolderFlags {
        self.flags().union(HolderFlags::TRY)
    }

    /// Returns the flags of a trylock that asks the glock's holders to release it.
    pub(crate) const fn asking(self) -> HolderFlags {
        self.flags().union(HolderFlags::TRY_1CB)
    }

    const fn flags(self) -> HolderFlags {
        match self {
            Self::Needed => HolderFlags::empty(),
            Self::Optional => HolderFlags::OPTIONAL,
        }
    }
}

/// Returns whether a request with these flags never waits for another node.
pub(crate) fn is_trylock(flags: HolderFlags) -> bool {
    flags.intersects(HolderFlags::TRY | HolderFlags::TRY_1CB | HolderFlags::NOBLOCK)
}
