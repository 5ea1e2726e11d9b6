//! Reading and setting user and group quotas.

use fs_core::gfs2::disk::QuotaRecord;
use fs_core::gfs2::quota::QuotaId;

use super::Node;
use crate::error::IoError;
use crate::vfs::{QuotaMode, Quotas};

/// The limits and usage of a user or group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quota {
    /// The hard limit. `None` means unlimited.
    pub bytes_max: Option<u64>,
    /// The warning threshold, for programs that issue warnings. `None` means never.
    pub bytes_warn: Option<u64>,
    /// Bytes in use, as far as this node knows: each node counts locally and publishes within a minute. Can be negative
    /// if uncounted blocks were freed.
    pub bytes: i64,
}

/// One page of a quota listing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuotaPage {
    /// In the order of [`QuotaId::index`].
    pub quotas: Vec<(QuotaId, Quota)>,
    /// The start of the next page, or `None` if this is the last.
    pub next: Option<u64>,
}

impl Quota {
    fn new(record: &QuotaRecord, shift: u32) -> Self {
        let limit = |blocks: u64| (blocks != 0).then(|| blocks.saturating_mul(1 << shift));
        Self {
            bytes_max: limit(record.limit),
            bytes_warn: limit(record.warn),
            bytes: record.value.saturating_mul(1 << shift),
        }
    }
}

impl Node {
    #[must_use]
    pub fn quota_mode(&self) -> QuotaMode {
        let quotas = self.inner.filesystem.quotas.as_ref();
        quotas.map_or(QuotaMode::Off, Quotas::mode)
    }

    /// Returns the limits and usage of a user or group. Only nodes with quotas enabled count usage
    /// ([`crate::QuotaMode`]).
    pub fn quota(&self, id: QuotaId) -> Result<Quota, IoError> {
        let filesystem = &self.inner.filesystem;
        Ok(Quota::new(&filesystem.quota(id)?, filesystem.block_shift()))
    }

    /// Lists at most `count` quotas, starting at `from`: 0, or [`QuotaPage::next`].
    pub fn quotas(&self, from: u64, count: usize) -> Result<QuotaPage, IoError> {
        let filesystem = &self.inner.filesystem;
        let shift = filesystem.block_shift();
        let (quotas, next) = filesystem.quotas(from, count)?;
        let quotas = quotas.into_iter();
        let quotas = quotas.map(|(id, record)| (id, Quota::new(&record, shift)));
        Ok(QuotaPage {
            quotas: quotas.collect(),
            next,
        })
    }

    /// Sets the limits of a user or group, rounded down to whole blocks but at least one. Blocks that are already
    /// allocated stay.
    pub fn set_quota(
        &self,
        id: QuotaId,
        bytes_max: Option<u64>,
        bytes_warn: Option<u64>,
    ) -> Result<(), IoError> {
        let filesystem = &self.inner.filesystem;
        let shift = filesystem.block_shift();
        let blocks = |bytes: Option<u64>| bytes.map_or(0, |bytes| (bytes >> shift).max(1));
        filesystem.set_quota(id, blocks(bytes_max), blocks(bytes_warn))
    }
}
