//! Computes how many holes a FUSE mount may let the kernel cache, from the reserve (`reserve.rs`) and the quotas.
//!
//! Only write-backs change the reserve, and other nodes use only their own shares. So a node can measure the reserve
//! from the groups' headers on the disk, without any glock. A group that is short of its reserve regains it when blocks
//! in that group are freed.

use fs_core::gfs2::quota::QuotaId;

use super::reserve::Measurement;
use super::{Filesystem, QuotaMode};
use crate::error::IoError;
use crate::volume::GROUPS_AT_ONCE;

/// The largest part of the volume's reserve on which one node relies for the holes that its kernel caches.
const SHARE_BYTES_MAX: u64 = 128 << 20;

/// How many groups a measurement of the reserve reads while the volume has other space.
const MEASURED_GROUPS_MAX: usize = 1024;

/// The limits, in blocks, for the holes that the kernel may cache.
#[derive(Clone, Copy)]
pub struct HoleLimits {
    /// What write-backs can certainly allocate, for all files together.
    pub node: u64,
    /// What the quotas of one file allow. This is 0 if the volume is full and stores have reached the reserve.
    pub file: u64,
}

impl Filesystem {
    /// Returns the limits for a file of this user and group. If `is_decisive`, this relies on no earlier measurement.
    pub fn hole_limits(
        &self,
        (uid, gid): (u32, u32),
        is_decisive: bool,
    ) -> Result<HoleLimits, IoError> {
        if is_decisive || !self.groups.reserve.is_measured() {
            self.measure_reserve();
        }
        let (share, used) = self.groups.reserve.share_and_use();
        let node = share.saturating_sub(used.unwrap_or(0));
        let mut file = if used.is_some() { 0 } else { node };
        if self.quotas.iter().any(|it| it.mode() == QuotaMode::On) {
            for id in [QuotaId::user(uid), QuotaId::group(gid)] {
                let quota = self.quota(id)?;
                if quota.limit != 0 {
                    file = file.min(quota.limit.saturating_add_signed(-quota.value.max(0)));
                }
            }
        }
        Ok(HoleLimits { node, file })
    }

    /// Renews the node's share. If the node has used part of it and the volume is still full, the node gets back only
    /// what the reserve has regained.
    fn measure_reserve(&self) {
        let reserve = &self.groups.reserve;
        let nodes = match self.directories {
            Some(_) => self.volume.system().journals.len() as u64,
            None => 1,
        };
        let wanted = nodes * (SHARE_BYTES_MAX >> self.block_shift());
        let (share, used_before) = reserve.share_and_use();
        let (mut found, mut seen, mut may_renew) = (0, 0, used_before.is_none());
        let mut order = self.groups.order(&self.volume, 0);
        while !may_renew || found < wanted && seen < MEASURED_GROUPS_MAX {
            let batch = Vec::from_iter(order.by_ref().take(GROUPS_AT_ONCE));
            if batch.is_empty() {
                break;
            }
            let counts = self.volume.free_blocks(&batch, &vec![false; batch.len()]);
            for (&group, free) in batch.iter().zip(counts) {
                let free = free.unwrap_or(0);
                let unreserved = self.volume.index().unreserved(group, free);
                found += u64::from(free - unreserved);
                may_renew |= unreserved > 0;
            }
            seen += batch.len();
        }
        let measurement = match may_renew {
            true => Measurement::Renewed {
                share_blocks: found.min(wanted) / nodes,
            },
            false => Measurement::Full {
                missing_blocks: (nodes * share).saturating_sub(found),
            },
        };
        reserve.note_measurement(measurement, used_before);
    }
}
