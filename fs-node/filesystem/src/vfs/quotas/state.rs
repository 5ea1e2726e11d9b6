//! A node's state for disk quotas, and the checks against the limits. A node collects its changes of usage locally, and
//! later *publishes* them by adding them to the quota file that all nodes share.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Mutex;

use dlm_locks::glocks::Holder;
use fs_core::gfs2::Error;
use fs_core::gfs2::disk::QuotaRecord;
use fs_core::gfs2::quota::{Pending, QuotaId};

use crate::locked;
use crate::volume::Volume;

/// The quota mode, like gfs2's mount option `quota`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QuotaMode {
    /// Blocks are not counted. This is the default, as on gfs2.
    #[default]
    Off,
    /// Blocks are counted, but limits are not enforced.
    Account,
    /// Blocks are counted, and limits are enforced.
    On,
}

impl QuotaMode {
    /// All modes.
    pub const ALL: [Self; 3] = [Self::Off, Self::Account, Self::On];

    /// Returns the mode's name in the mount option.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Account => "account",
            Self::On => "on",
        }
    }
}

impl fmt::Display for QuotaMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for QuotaMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|mode| mode.name() == text);
        found.ok_or_else(|| format!("\"{text}\" is not a quota mode; use off, account or on"))
    }
}

pub(crate) struct Quotas {
    mode: QuotaMode,
    pub(super) pending: Mutex<Pending>,
}

/// A quota record, and the holder of its glock (cluster lock), which keeps the record current.
pub(crate) struct HeldQuota {
    pub(super) _holder: Holder,
    pub(super) record: QuotaRecord,
}

impl Quotas {
    /// Loads the changes that belong to journal `number`, whose glocks the node holds. Returns `None` if quotas are
    /// off.
    pub(crate) fn new(
        mode: QuotaMode,
        volume: &Volume,
        number: usize,
    ) -> Result<Option<Self>, Error> {
        if mode == QuotaMode::Off {
            return Ok(None);
        }
        let own = volume.system().journals[number].quota;
        Ok(Some(Self {
            mode,
            pending: Mutex::new(Pending::read(volume, own)?),
        }))
    }

    pub(crate) const fn mode(&self) -> QuotaMode {
        self.mode
    }

    pub(crate) const fn pending(&self) -> &Mutex<Pending> {
        &self.pending
    }

    /// Returns a quota whose limit forbids these allocations.
    pub(crate) fn exceeded(
        &self,
        used: &BTreeMap<QuotaId, i64>,
        held: &BTreeMap<QuotaId, HeldQuota>,
    ) -> Option<QuotaId> {
        let pending = locked(&self.pending);
        let is_over = |&(id, &more): &(&QuotaId, &i64)| {
            let record = held[id].record;
            let now = record.value.saturating_add(pending.change(*id));
            record.limit != 0 && more > 0 && now.saturating_add(more) > limit(&record)
        };
        if self.mode != QuotaMode::On {
            return None;
        }
        used.iter().find(is_over).map(|(&id, _)| id)
    }

    /// Lists the quotas to publish at once: those that would be at their limit if each of `nodes` nodes had allocated
    /// as much as this one (gfs2's `need_sync`), and those of which this node has freed more than it has allocated.
    /// Until then, other nodes would count the freed space as used.
    pub(crate) fn urgent(&self, held: &BTreeMap<QuotaId, HeldQuota>, nodes: usize) -> Vec<QuotaId> {
        let pending = locked(&self.pending);
        let is_urgent = |(id, held): &(&QuotaId, &HeldQuota)| {
            let (record, change) = (held.record, pending.change(**id));
            let all = change.saturating_mul(nodes as i64);
            let is_near =
                record.value < limit(&record) && record.value.saturating_add(all) >= limit(&record);
            record.limit != 0 && (change < 0 || is_near)
        };
        let urgent = held.iter().filter(is_urgent);
        urgent.map(|(&id, _)| id).collect()
    }
}

fn limit(record: &QuotaRecord) -> i64 {
    i64::try_from(record.limit).unwrap_or(i64::MAX)
}
