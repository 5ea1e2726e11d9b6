//! Maps fcntl(2) byte-range locks to the lock manager's modes.
//!
//! A file's offsets form a tree of nested ranges, the *blocks*, and each block has one cluster lock. Its mode says how
//! the owner holds the whole block, and how it holds parts of it (an intention lock).

/// The type of an advisory lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LockKind {
    /// `F_RDLCK`, `LOCK_SH`.
    Shared,
    /// `F_WRLCK`, `LOCK_EX`.
    Exclusive,
}

impl LockKind {
    /// Checks whether two owners' locks of these kinds conflict on the same byte.
    #[must_use]
    pub const fn excludes(self, other: Self) -> bool {
        matches!(self, Self::Exclusive) || matches!(other, Self::Exclusive)
    }
}

/// How a block is locked. The numbers are those of the lock manager's modes.
///
/// | | as a whole | within |
/// |---|---|---|
/// | CR | | shared |
/// | CW | | exclusive, perhaps shared |
/// | PR | shared | |
/// | PW | shared | exclusive |
/// | EX | exclusive | |
///
/// PW is transitional: it occurs while a part of a wholly shared block becomes exclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Access {
    /// CR: something within is shared.
    SharedWithin = 1,
    /// CW: something within is exclusive.
    ExclusiveWithin = 2,
    /// PR: all of it is shared.
    Shared = 3,
    /// PW: all of it is shared, and something within exclusive.
    SharedExclusiveWithin = 4,
    /// EX: all of it is exclusive.
    Exclusive = 5,
}

impl Access {
    /// All variants, the weakest first.
    pub const ALL: [Self; 5] = [
        Self::SharedWithin,
        Self::ExclusiveWithin,
        Self::Shared,
        Self::SharedExclusiveWithin,
        Self::Exclusive,
    ];

    /// Returns the access for a block that is locked as a whole.
    #[must_use]
    pub const fn whole(kind: LockKind) -> Self {
        match kind {
            LockKind::Shared => Self::Shared,
            LockKind::Exclusive => Self::Exclusive,
        }
    }

    /// Returns the access for a block of which a part is locked.
    #[must_use]
    pub const fn within(kind: LockKind) -> Self {
        match kind {
            LockKind::Shared => Self::SharedWithin,
            LockKind::Exclusive => Self::ExclusiveWithin,
        }
    }

    /// Returns the number of the lock manager's mode.
    #[must_use]
    pub const fn number(self) -> u8 {
        self as u8
    }

    /// Converts the number of a lock manager's mode. NL gives `None`.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|access| access.number() == number)
    }

    /// Returns how the whole block is locked.
    #[must_use]
    pub(crate) const fn as_whole(self) -> Option<LockKind> {
        match self {
            Self::SharedWithin | Self::ExclusiveWithin => None,
            Self::Shared | Self::SharedExclusiveWithin => Some(LockKind::Shared),
            Self::Exclusive => Some(LockKind::Exclusive),
        }
    }

    /// Returns how parts of the block are locked.
    const fn in_parts(self) -> Option<LockKind> {
        match self {
            Self::Shared | Self::Exclusive => None,
            Self::SharedWithin => Some(LockKind::Shared),
            Self::ExclusiveWithin | Self::SharedExclusiveWithin => Some(LockKind::Exclusive),
        }
    }

    /// Checks whether two owners' accesses to one block conflict. If both owners hold only parts of the block, there is
    /// no conflict at this level, and the locks on those parts decide.
    #[must_use]
    pub const fn excludes(self, other: Self) -> bool {
        clash(self.as_whole(), other.as_whole())
            || clash(self.as_whole(), other.in_parts())
            || clash(self.in_parts(), other.as_whole())
    }

    /// Returns the weakest access that conflicts with everything that `self` or `other` conflicts with. An owner holds
    /// this access while it changes from one to the other, because it must keep the old access until it has the new
    /// access.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        let covers_both = |access: Self| {
            let mut all = Self::ALL.into_iter();
            all.all(|third| {
                access.excludes(third) || !(self.excludes(third) || other.excludes(third))
            })
        };
        let found = Self::ALL.into_iter().find(|&access| covers_both(access));
        // `Exclusive` excludes everything.
        found.unwrap_or(Self::Exclusive)
    }
}

const fn clash(one: Option<LockKind>, other: Option<LockKind>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => one.excludes(other),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::Access::{Exclusive, ExclusiveWithin, Shared, SharedExclusiveWithin, SharedWithin};
    use super::*;

    #[test]
    fn combining_accesses_gives_the_weakest_that_covers_both() {
        assert_eq!(ExclusiveWithin.and(Shared), SharedExclusiveWithin);
        assert_eq!(SharedWithin.and(Shared), Shared);
        assert_eq!(SharedWithin.and(ExclusiveWithin), ExclusiveWithin);
        assert_eq!(SharedExclusiveWithin.and(Exclusive), Exclusive);
        for one in Access::ALL {
            assert_eq!(one.and(one), one);
            assert_eq!(Access::from_number(one.number()), Some(one));
            for other in Access::ALL {
                assert_eq!(one.and(other), other.and(one));
                assert_eq!(one.excludes(other), other.excludes(one));
            }
        }
    }
}
