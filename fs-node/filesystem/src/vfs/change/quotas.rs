//! Locks and checks the disk quotas that an operation affects. A node collects its changes of usage locally, and
//! *publishes* them by adding them to the quota file that all nodes share.

use std::collections::{BTreeMap, BTreeSet};

use fs_core::gfs2::Error;
use fs_core::gfs2::quota::QuotaId;

use super::Change;
use crate::error::IoError;
use crate::vfs::orphans::Scope;

impl Change<'_> {
    /// Locks the affected quotas and checks their limits. Returns `false` if the operation must run again: quotas
    /// precede resource groups in the lock order, so locking a missing quota releases the resource groups.
    pub(super) fn hold_quotas(&mut self, used: &BTreeMap<QuotaId, i64>) -> Result<bool, IoError> {
        let Some(quotas) = &self.filesystem.quotas else {
            return Ok(true);
        };
        if used.keys().all(|id| self.quotas.contains_key(id)) {
            return match quotas.exceeded(used, &self.quotas) {
                None => Ok(true),
                Some(_) if self.exceeds_quotas => Ok(true),
                Some(id) if self.await_freeing(Scope::Quota(id))? => Ok(false),
                // The wait has released the quotas' glocks.
                Some(_) if self.filesystem.groups.reserve.is_write_back(self.owner) => {
                    self.exceeds_quotas = true;
                    Ok(false)
                }
                Some(_) => Err(Error::QuotaExceeded.into()),
            };
        }
        self.held.clear();
        self.source = None;
        let held = std::mem::take(&mut self.quotas).into_keys();
        let ids: BTreeSet<QuotaId> = held.chain(used.keys().copied()).collect();
        for id in ids {
            let quota = self.filesystem.hold_quota(self.owner, id)?;
            self.quotas.insert(id, quota);
        }
        Ok(false)
    }

    /// Publishes the changes to quotas that other nodes need for their checks.
    pub(super) fn publish_urgent_quotas(self) -> Result<(), IoError> {
        let filesystem = self.filesystem;
        let Some(quotas) = &filesystem.quotas else {
            return Ok(());
        };
        let nodes = filesystem.volume.system().journals.len();
        let urgent = quotas.urgent(&self.quotas, nodes);
        drop(self);
        match urgent.is_empty() {
            true => Ok(()),
            false => filesystem.publish_some(quotas.pending(), &urgent),
        }
    }
}
