//! How complete a *view* is: a listing of locks that was collected from all lock servers. Resources are hashed into 256
//! *slots*, and each slot's locks are on one server, its master.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::slot::SLOTS;
use dlm_core::{ServerId, SlotId};

/// The slots that a view covers, and the servers that could not be queried.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// The slots that were read. The others are recovering or moving, or their master is missing or unreachable.
    pub slots: BTreeSet<SlotId>,
    /// The servers that did not reply.
    pub unreachable: BTreeMap<ServerId, Unreachable>,
}

/// A server that did not reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreachable {
    /// The address that was tried. `None` if the server has no known process.
    pub endpoint: Option<String>,
    /// A description of why there is no reply.
    pub why: String,
}

impl Coverage {
    /// Creates the coverage of one server that has read these slots.
    #[must_use]
    pub fn of(slots: impl IntoIterator<Item = SlotId>) -> Self {
        Self {
            slots: slots.into_iter().collect(),
            unreachable: BTreeMap::new(),
        }
    }

    /// Adds another server's coverage.
    pub fn merge(&mut self, other: Self) {
        self.slots.extend(other.slots);
        self.unreachable.extend(other.unreachable);
    }

    /// Returns whether nothing is missing.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.slots.len() == usize::from(SLOTS) && self.unreachable.is_empty()
    }
}
