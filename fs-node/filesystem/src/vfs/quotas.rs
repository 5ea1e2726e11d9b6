//! Quota accounting and enforcement: blocks are charged to their inode's user and group.
//!
//! Each quota has a glock, whose value block holds the limits and the published usage. An operation that changes the
//! usage holds that glock in SH, so that no node publishes meanwhile. A node keeps its changes in its own file
//! ([`quota::Pending`]) until it *publishes* them, which means adding them to the global quota file. As in gfs2, it
//! does so periodically, when it leaves, and as soon as the limit could be exceeded if every node had used as much.
//! Until then, the nodes together can exceed the limit. Unlike gfs2, a node publishes freed space of a limited quota at
//! once, so no node counts more than the true usage.

mod state;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use dlm_locks::glocks::Holder;
use dlm_locks::{GlockName, HolderFlags, Owner, State};
use fs_core::gfs2::Error;
use fs_core::gfs2::disk::QuotaRecord;
use fs_core::gfs2::quota::{self, Pending, QuotaId};

use super::Filesystem;
use super::change::Change;
use crate::error::IoError;
use crate::locked;

pub use state::QuotaMode;
pub(crate) use state::{HeldQuota, Quotas};

/// The maximum number of quotas that are published together. They must fit into one transaction.
const TOGETHER_MAX: usize = 32;

impl Filesystem {
    /// Locks a quota in SH, and returns its published record.
    pub(super) fn hold_quota(&self, owner: Owner, id: QuotaId) -> Result<HeldQuota, IoError> {
        loop {
            let holder = self.lock_quota(owner, id, State::Sh)?;
            let value = holder.value();
            if let Some(record) = QuotaRecord::from_value(&value.bytes).filter(|_| value.valid) {
                return Ok(HeldQuota {
                    _holder: holder,
                    record,
                });
            }
            drop(holder);
            // The value block was never set, or was lost with a server.
            let holder = self.lock_quota(owner, id, State::Ex)?;
            let record = self.read_quota(owner, id)?;
            holder.set_value(record.to_value())?;
        }
    }

    fn lock_quota(&self, owner: Owner, id: QuotaId, state: State) -> Result<Holder, IoError> {
        Ok(self.lock_glock(owner, id.glock(), state, HolderFlags::empty())?)
    }

    fn read_quota(&self, owner: Owner, id: QuotaId) -> Result<QuotaRecord, IoError> {
        let all = self.volume.system().quota;
        let _all = self.hold(owner, all, State::Sh)?;
        quota::record(&*self.volume, all, id).map_err(|error| self.log_damage(error))
    }

    /// Returns a quota's limits and usage, including this node's unpublished changes.
    pub(crate) fn quota(&self, id: QuotaId) -> Result<QuotaRecord, IoError> {
        let mut record = self.hold_quota(Owner(0), id)?.record;
        if let Some(quotas) = &self.quotas {
            record.value += locked(&quotas.pending).change(id);
        }
        Ok(record)
    }

    /// Returns at most `count` quotas from the index `from`, and the index to continue at.
    pub(crate) fn quotas(
        &self,
        from: u64,
        count: usize,
    ) -> Result<(BTreeMap<QuotaId, QuotaRecord>, Option<u64>), IoError> {
        let all = self.volume.system().quota;
        let mut quotas: BTreeMap<QuotaId, QuotaRecord> = {
            let _all = self.hold(Owner(0), all, State::Sh)?;
            let on_disk = quota::records(&*self.volume, all, from);
            let on_disk =
                on_disk.and_then(|on_disk| on_disk.take(count + 1).collect::<Result<_, _>>());
            on_disk.map_err(|error| self.log_damage(error))?
        };
        if let Some(own) = &self.quotas {
            let pending = locked(&own.pending);
            let changes = pending.changes().filter(|(id, _)| id.index() >= from);
            for (id, change) in changes {
                let record = quotas.entry(id).or_default();
                record.value = record.value.saturating_add(change);
            }
        }
        // Quotas known only to this node may sort among the records read, or after them.
        let next = quotas.keys().nth(count).map(|id| id.index());
        if let Some(next) = next {
            quotas.retain(|id, _| id.index() < next);
        }
        Ok((quotas, next))
    }

    /// Sets a quota's limit and warning threshold in blocks. 0 means none.
    pub(crate) fn set_quota(&self, id: QuotaId, limit: u64, warn: u64) -> Result<(), IoError> {
        let all = self.volume.system().quota;
        let holder = self.lock_quota(Owner(0), id, State::Ex)?;
        let _all = self.hold(Owner(0), all, State::Ex)?;
        let record =
            quota::record(&*self.volume, all, id).map_err(|error| self.log_damage(error))?;
        let record = QuotaRecord {
            limit,
            warn,
            ..record
        };
        Change::of_quota_file(self, all).run(
            None,
            |transaction| quota::set_record(transaction, all, id, record),
            |_| {},
        )?;
        Ok(holder.set_value(record.to_value())?)
    }

    /// Publishes all of this node's quota changes, as [`Self::publish_all_within`] does.
    pub(crate) fn publish_quotas_within(
        &self,
        owner: Owner,
        patience: Duration,
    ) -> Result<bool, IoError> {
        match &self.quotas {
            Some(quotas) => self.publish_all_within(owner, &quotas.pending, patience),
            None => Ok(true),
        }
    }

    /// Publishes the quota changes of the former owner of journal `number`, as [`Self::publish_all_within`] does. The
    /// caller holds that journal's glock.
    pub(super) fn publish_left_quotas(
        &self,
        number: usize,
        patience: Duration,
    ) -> Result<bool, IoError> {
        if self.quotas.is_none() {
            return Ok(true);
        }
        let own = self.volume.system().journals[number].quota;
        // If this node died with the glock cached, the journal's next owner could not mount until the fence.
        let _own = self.hold_with(Owner(0), own, State::Ex, HolderFlags::NOCACHE)?;
        let left = Pending::read(&*self.volume, own).map_err(|error| self.log_damage(error))?;
        self.erase_duplicates(number, &left)?;
        self.publish_all_within(Owner(0), &Mutex::new(left), patience)
    }

    /// Publishes quota changes if each of their glocks is granted in time, which shows that no unresponsive node holds
    /// it. Returns whether it has published them.
    fn publish_all_within(
        &self,
        owner: Owner,
        pending: &Mutex<Pending>,
        patience: Duration,
    ) -> Result<bool, IoError> {
        let mut names = Vec::from_iter(locked(pending).changes().map(|(id, _)| id.glock()));
        if !names.is_empty() {
            names.push(GlockName::inode(self.volume.system().quota));
        }
        for name in names {
            if self.take_within(owner, name, patience)?.is_none() {
                return Ok(false);
            }
        }
        self.publish_all(pending).map(|()| true)
    }

    /// Erases duplicates from the quota changes inherited with this node's journal `number`, before any task adds more.
    pub(crate) fn repair_quota_changes(&self, number: usize) -> Result<(), IoError> {
        let Some(quotas) = &self.quotas else {
            return Ok(());
        };
        let found = locked(&quotas.pending).clone();
        self.erase_duplicates(number, &found)
    }

    fn erase_duplicates(&self, number: usize, pending: &Pending) -> Result<(), IoError> {
        let duplicates = pending.duplicates();
        if let Some(first) = duplicates.first() {
            tracing::error!(
                "quota_change{number} is damaged: slot {} is a duplicate entry for {} {} ({} in all); the first entry \
                 counts and duplicates are erased; run fs-node quotacheck when no node has the volume mounted",
                first.slot,
                if first.id.is_group { "group" } else { "user" },
                first.id.id,
                duplicates.len(),
            );
        }
        let file = self.volume.system().journals[number].quota;
        for some in duplicates.chunks(Pending::ERASED_MAX) {
            self.change(Owner(0), file, |transaction| {
                pending.erase(transaction, some)
            })?;
        }
        Ok(())
    }

    fn publish_all(&self, pending: &Mutex<Pending>) -> Result<(), IoError> {
        let changed: Vec<QuotaId> = locked(pending).changes().map(|(id, _)| id).collect();
        let mut pieces = changed.chunks(TOGETHER_MAX);
        pieces.try_for_each(|ids| self.publish_some(pending, ids))
    }

    /// Publishes the changes to `ids`, which must be sorted.
    pub(super) fn publish_some(
        &self,
        pending: &Mutex<Pending>,
        ids: &[QuotaId],
    ) -> Result<(), IoError> {
        let mut holders = BTreeMap::new();
        for &id in ids {
            holders.insert(id, self.lock_quota(Owner(0), id, State::Ex)?);
        }
        let all = self.volume.system().quota;
        let _all = self.hold(Owner(0), all, State::Ex)?;
        // These values are stable: a task that would change them waits for the glocks.
        let changes: BTreeMap<QuotaId, i64> = {
            let pending = locked(pending);
            let changes = ids.iter().map(|&id| (id, pending.change(id)));
            changes.filter(|&(_, change)| change != 0).collect()
        };
        let published = Change::publishing_quotas(self, all, pending, &changes).run(
            None,
            |tx| quota::publish(tx, all, &changes),
            |_| {},
        );
        let now = match published {
            // The global quota file may need a block on a full volume. The changes then stay in this node's file, and
            // pass to its next owner if necessary.
            Err(IoError::Filesystem(Error::NoSpace)) => return Ok(()),
            published => published?,
        };
        for (id, record) in now {
            holders[&id].set_value(record.to_value())?;
        }
        Ok(())
    }
}
