//! Quotas: the block usage and limits of each user and group.
//!
//! As in gfs2, a node records each operation's change in usage ([`used`]) in its own file ([`Pending`]). It does so in
//! the same transaction, so that a crash loses nothing. Periodically it adds these changes to the shared quota file
//! ([`publish`]). Until then other nodes do not see them, as with a node's changes to the statfs counts.

mod count;
mod pending;
mod record;

pub use count::{count, used};
pub use pending::{Duplicate, Pending};
pub use record::{Records, publish, record, records, set_record};

use glock_core::{GlockName, GlockType};

/// A user or a group. The order is user 0, group 0, user 1, and so on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QuotaId {
    pub id: u32,
    pub is_group: bool,
}

impl QuotaId {
    #[must_use]
    pub const fn user(id: u32) -> Self {
        Self {
            id,
            is_group: false,
        }
    }

    #[must_use]
    pub const fn group(id: u32) -> Self {
        Self { id, is_group: true }
    }

    /// Returns the index of its record in the quota file.
    #[must_use]
    pub const fn index(self) -> u64 {
        2 * self.id as u64 + self.is_group as u64
    }

    /// Returns the owner of a record, or `None` if the id would exceed 32 bits.
    #[must_use]
    pub(crate) fn of_index(index: u64) -> Option<Self> {
        let id = u32::try_from(index / 2).ok()?;
        Some(Self {
            id,
            is_group: index % 2 == 1,
        })
    }

    #[must_use]
    pub const fn glock(self) -> GlockName {
        GlockName {
            kind: GlockType::Quota,
            number: self.index(),
        }
    }
}
