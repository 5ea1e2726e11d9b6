//! Reads the recorded and the actual disk usage of all users and groups on an unmounted gfs2 volume, and formats it for
//! `fs-node inspect` and `fs-node quotacheck`.

use std::collections::BTreeMap;

use fs_core::gfs2::disk::{Geometry, QuotaRecord};
use fs_core::gfs2::quota::{self, Pending, QuotaId};
use fs_core::gfs2::space::Index;
use fs_core::gfs2::{Blocks, Corrupt, Error, System};
use glockwork_common::size;
use glockwork_common::table::Table;
use serde::Serialize;

/// The recorded and the actual usage of a user or group, in blocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Quota {
    /// The quota record, plus the changes that are still in the nodes' quota change files.
    pub(crate) record: QuotaRecord,
    /// The blocks that the owner's inodes actually use.
    pub(crate) counted: i64,
}

impl Quota {
    pub(crate) const fn is_right(&self) -> bool {
        self.record.value == self.counted
    }
}

/// Returns all quotas, and the damaged inodes, which are not counted because their owners are unknown. `blocks` must
/// show the volume with its journals replayed.
pub(crate) fn read(
    blocks: &dyn Blocks,
    system: &System,
    index: &Index,
) -> Result<(BTreeMap<QuotaId, Quota>, Vec<Corrupt>), Error> {
    let mut quotas: BTreeMap<QuotaId, Quota> = BTreeMap::new();
    for entry in quota::records(blocks, system.quota, 0)? {
        let (id, record) = entry?;
        quotas.entry(id).or_default().record = record;
    }
    for files in &system.journals {
        for (id, change) in Pending::read(blocks, files.quota)?.changes() {
            let value = &mut quotas.entry(id).or_default().record.value;
            *value = value.saturating_add(change);
        }
    }
    let mut damaged = Vec::new();
    for (id, counted) in quota::count(blocks, index, |corrupt| damaged.push(corrupt))? {
        quotas.entry(id).or_default().counted = counted;
    }
    Ok((quotas, damaged))
}

/// A quota in the JSON output, in bytes.
#[derive(Debug, Serialize)]
pub(crate) struct Document {
    /// `user` or `group`.
    of: &'static str,
    id: u32,
    /// The actual usage. `bytes_said` is the recorded usage.
    bytes: i64,
    bytes_said: i64,
    bytes_warn: Option<u64>,
    bytes_max: Option<u64>,
}

impl Document {
    /// Converts all quotas, users first.
    pub(crate) fn all(quotas: &BTreeMap<QuotaId, Quota>, geometry: Geometry) -> Vec<Self> {
        let (groups, users): (Vec<_>, Vec<_>) = quotas.iter().partition(|(id, _)| id.is_group);
        let quotas = users.into_iter().chain(groups);
        let shift = geometry.block_shift();
        quotas
            .map(|(&id, quota)| Self::new(id, quota, shift))
            .collect()
    }

    fn new(id: QuotaId, quota: &Quota, shift: u32) -> Self {
        let limit = |blocks: u64| (blocks != 0).then(|| blocks.saturating_mul(1 << shift));
        let bytes = |blocks: i64| blocks.saturating_mul(1 << shift);
        Self {
            of: if id.is_group { "group" } else { "user" },
            id: id.id,
            bytes: bytes(quota.counted),
            bytes_said: bytes(quota.record.value),
            bytes_warn: limit(quota.record.warn),
            bytes_max: limit(quota.record.limit),
        }
    }

    /// Formats a table row: the owner, the actual usage, the two limits, and remarks.
    pub(crate) fn row(&self) -> [String; 5] {
        let limit = |bytes: Option<u64>| bytes.map_or_else(|| "-".into(), size::brief);
        let is_over = |limit: Option<u64>| {
            limit.is_some_and(|limit| self.bytes > limit.try_into().unwrap_or(i64::MAX))
        };
        let mut remarks = Vec::new();
        if is_over(self.bytes_max) {
            remarks.push("over its limit".to_owned());
        }
        if self.bytes_said != self.bytes {
            remarks.push(format!("its quota says {}", signed(self.bytes_said)));
        }
        [
            format!("{} {}", self.of, self.id),
            signed(self.bytes),
            limit(self.bytes_warn),
            limit(self.bytes_max),
            remarks.join("; "),
        ]
    }
}

/// Formats a byte count. Recorded usage can be negative if blocks were freed whose allocation was never counted.
fn signed(bytes: i64) -> String {
    let sign = if bytes < 0 { "-" } else { "" };
    format!("{sign}{}", size::brief(bytes.unsigned_abs()))
}

/// Returns a table with a row for each quota.
pub(crate) fn table(documents: &[Document]) -> Table {
    let mut table = Table::new(&["<QUOTA OF", ">USED", ">WARNING", ">LIMIT", "<"]);
    documents
        .iter()
        .for_each(|document| table.row(document.row()));
    table
}
