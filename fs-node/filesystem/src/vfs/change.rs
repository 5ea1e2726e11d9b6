//! Runs the operations that change the volume, and adds each operation to the journal atomically.
//!
//! An operation holds the glocks of its inodes, but it does not know in advance which resource groups it will need.
//! Locking a group in the middle of a transaction could deadlock, so the operation is retried instead:
//!
//! 1. The operation runs with the groups that it holds so far.
//! 2. If it needs another group, it fails without any effect.
//! 3. The task locks that group, and runs the operation again.
//!
//! Groups are locked in address order: before a task waits for a group, it releases all groups at higher addresses. So
//! no task waits for a glock inside a transaction, and no two nodes wait for each other's groups.

mod groups;
mod quotas;
mod room;
mod spares;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dlm_locks::glocks::{GlockError, Holder};
use dlm_locks::{GlockName, Owner, State};
use fs_core::gfs2::placement::{Remap, Windows};
use fs_core::gfs2::quota::{self, Pending, QuotaId};
use fs_core::gfs2::space::Space;
use fs_core::gfs2::{Changes, Error, Need, Progress, Transaction};

pub(super) use self::room::Room;
use super::Filesystem;
use super::orphans::{Scope, SpaceWait};
use super::quotas::HeldQuota;
use crate::error::IoError;
use crate::locked;
use crate::trylock::Trylock;
use crate::volume::now;

/// The state that an operation keeps between attempts.
pub(crate) struct Change<'a> {
    filesystem: &'a Filesystem,
    owner: Owner,
    /// The block to allocate near.
    goal: u64,
    /// The locked resource groups, by index.
    held: BTreeMap<usize, Holder>,
    /// The group that new blocks come from.
    source: Option<usize>,
    /// Groups that had too little space.
    full: BTreeSet<usize>,
    /// Blocks whose former inode's glock is still held elsewhere.
    avoided: BTreeSet<u64>,
    /// The block for a new inode, whose glocks the node has already requested.
    spare: Option<u64>,
    /// Whether the operation now waits for groups instead of using trylocks.
    patient: bool,
    /// If set, returns how long the operation may wait for the group with a given index.
    group_wait_max: Option<&'a dyn Fn(usize) -> Duration>,
    /// Whether a search for space has already failed, and the journal was flushed to make freed blocks usable.
    is_last_search: bool,
    /// Whether the operation is a write-back that has found the volume full, or a quota (`reserve.rs`).
    uses_reserve: bool,
    exceeds_quotas: bool,
    /// How many attempts have found no usable block in their groups.
    shortages: u32,
    /// The blocks that are reserved for growing files. The operation avoids them for as long as it can find other
    /// blocks.
    windows: Option<Arc<Windows>>,
    outlook: Outlook,
    /// False if the caller holds a glock that the freeing of unlinked inodes needs.
    may_await_freeing: bool,
    /// The quotas of the users and groups that gain or lose blocks.
    quotas: BTreeMap<QuotaId, HeldQuota>,
    /// Set if the operation *publishes* quota changes, which means that it adds them to the shared quota file: the
    /// node's pending changes, and the deltas that cancel them.
    publishing: Option<(&'a Mutex<Pending>, BTreeMap<QuotaId, i64>)>,
}

/// What an operation has seen of the sources of more space.
struct Outlook {
    /// The operation's waits for unlinked inodes to be freed.
    waits: BTreeMap<Scope, SpaceWait>,
    /// How many groups the node knew when the operation began, or when it last checked for new groups.
    groups_known: usize,
}

impl Outlook {
    fn of(filesystem: &Filesystem) -> Self {
        Self {
            waits: BTreeMap::new(),
            groups_known: filesystem.volume.index().groups().len(),
        }
    }
}

/// The result of running an operation, not yet committed.
struct Attempt<T> {
    value: T,
    changes: Changes,
    /// The inodes that it created.
    new: Vec<u64>,
    remaps: Vec<Remap>,
    /// The change of each quota in blocks, if quotas are enabled.
    used: BTreeMap<QuotaId, i64>,
}

impl Filesystem {
    /// Runs an operation for the task `owner`, allocating near `goal`. The task holds the glocks of all inodes
    /// involved. If the operation fails, or cannot be locked or journaled, nothing changes.
    pub(crate) fn change<T>(
        &self,
        owner: Owner,
        goal: u64,
        operation: impl Fn(&mut Transaction<'_>) -> Result<T, Error>,
    ) -> Result<T, IoError> {
        self.change_data(owner, goal, None, operation, |_| {})
    }

    /// Works like [`Self::change`], but waits for each resource group only as long as `wait_max` returns for the
    /// group's index. After a timeout, fails with [`Need::Group`].
    pub(super) fn change_within<T>(
        &self,
        owner: Owner,
        goal: u64,
        wait_max: &dyn Fn(usize) -> Duration,
        operation: impl Fn(&mut Transaction<'_>) -> Result<T, Error>,
    ) -> Result<T, IoError> {
        let mut change = Change::new(self, owner, goal);
        change.group_wait_max = Some(wait_max);
        change.run(None, operation, |_| {})
    }

    /// Works like [`Self::change`] for an operation that always allocates. Locks a group first, which saves an attempt.
    pub(crate) fn grow<T>(
        &self,
        owner: Owner,
        goal: u64,
        operation: impl Fn(&mut Transaction<'_>) -> Result<T, Error>,
    ) -> Result<T, IoError> {
        self.change_after(owner, goal, true, operation, |_| Ok(()))
    }

    /// Works like [`Self::grow`] if `allocates`, and otherwise like [`Self::change`]. Calls `write` before the journal
    /// gets the change, to queue the contents of its new data blocks.
    pub(super) fn change_after<T>(
        &self,
        owner: Owner,
        goal: u64,
        allocates: bool,
        operation: impl Fn(&mut Transaction<'_>) -> Result<T, Error>,
        write: impl FnOnce(&T) -> io::Result<()>,
    ) -> Result<T, IoError> {
        let mut change = Change::new(self, owner, goal);
        if allocates {
            change.find_space()?;
        }
        change.run_after(None, operation, write, |_| {})
    }

    /// Works like [`Self::change`] for an operation that allocates data blocks to the inode `data_of`. `then` dirties
    /// their pages, atomically with the change.
    pub(crate) fn change_data<T>(
        &self,
        owner: Owner,
        goal: u64,
        data_of: Option<u64>,
        operation: impl Fn(&mut Transaction<'_>) -> Result<T, Error>,
        then: impl FnOnce(&T),
    ) -> Result<T, IoError> {
        Change::new(self, owner, goal).run(data_of, operation, then)
    }
}

impl<'a> Change<'a> {
    /// Creates a change that publishes a node's pending quota changes.
    pub(super) fn publishing_quotas(
        filesystem: &'a Filesystem,
        goal: u64,
        pending: &'a Mutex<Pending>,
        changes: &BTreeMap<QuotaId, i64>,
    ) -> Self {
        let gone = changes.iter().map(|(&id, &change)| (id, -change)).collect();
        Self {
            publishing: Some((pending, gone)),
            ..Self::of_quota_file(filesystem, goal)
        }
    }

    /// Creates a change to the quota file, for a caller that holds the glocks of that file and of its quotas.
    pub(super) fn of_quota_file(filesystem: &'a Filesystem, goal: u64) -> Self {
        Self {
            may_await_freeing: false,
            ..Self::new(filesystem, Owner(0), goal)
        }
    }

    fn new(filesystem: &'a Filesystem, owner: Owner, goal: u64) -> Self {
        Self {
            filesystem,
            owner,
            goal,
            held: BTreeMap::new(),
            source: None,
            full: BTreeSet::new(),
            avoided: BTreeSet::new(),
            spare: None,
            patient: false,
            group_wait_max: None,
            is_last_search: false,
            uses_reserve: filesystem.groups.reserve.is_open_to(owner),
            exceeds_quotas: false,
            shortages: 0,
            windows: Some(filesystem.groups.windows()).filter(|it| !it.is_empty()),
            outlook: Outlook::of(filesystem),
            may_await_freeing: true,
            quotas: BTreeMap::new(),
            publishing: None,
        }
    }

    pub(super) fn run<T>(
        self,
        data_of: Option<u64>,
        operation: impl Fn(&mut Transaction<'_>) -> Result<T, Error>,
        then: impl FnOnce(&T),
    ) -> Result<T, IoError> {
        self.run_after(data_of, operation, |_| Ok(()), then)
    }

    /// Repeats the operation until it has all the glocks that it needs, and then adds its changes to the journal. Calls
    /// `write` before the journal gets the changes, and `then` atomically with them.
    fn run_after<T>(
        mut self,
        data_of: Option<u64>,
        operation: impl Fn(&mut Transaction<'_>) -> Result<T, Error>,
        write: impl FnOnce(&T) -> io::Result<()>,
        then: impl FnOnce(&T),
    ) -> Result<T, IoError> {
        let filesystem = self.filesystem;
        filesystem.volume.writable()?;
        loop {
            for &group in self.held.keys() {
                filesystem.check_group(group)?;
            }
            let done = match self.attempt(&operation) {
                Ok(done) => done,
                Err(error @ Error::Needs(Need::Inode(_))) => {
                    // Inodes precede groups in the lock order, so the caller must start over.
                    return Err(IoError::Filesystem(error));
                }
                Err(Error::Needs(need)) => {
                    self.satisfy(need)?;
                    continue;
                }
                // The block may be in a group that another node has added.
                Err(Error::Corrupt(_)) if self.finds_new_groups()? => continue,
                Err(error) => return Err(filesystem.log_damage(error)),
            };
            if !self.hold_quotas(&done.used)? {
                continue;
            }
            // The new inodes stay locked until the journal has the change.
            let Some(_new) = self.new_inodes(&done.new)? else {
                continue;
            };
            for &number in &done.new {
                filesystem.volume.log().creating(number);
            }
            let Attempt {
                value,
                changes,
                used,
                remaps,
                ..
            } = done;
            write(&value).map_err(|error| filesystem.withdraw(&error))?;
            if changes.is_empty() {
                then(&value);
                return Ok(value);
            }
            filesystem.note_change(self.owner);
            let taken = changes.statfs.free.min(0).unsigned_abs();
            self.commit(changes, &used, data_of, || {
                for remap in &remaps {
                    filesystem.volume.forget_extents(remap.inode, &remap.blocks);
                    filesystem.groups.move_windows(remap);
                }
                then(&value);
            })?;
            if self.uses_reserve {
                filesystem.groups.reserve.note_use(taken);
            }
            self.update_group_values()?;
            self.publish_urgent_quotas()?;
            return Ok(value);
        }
    }

    fn attempt<T>(
        &self,
        operation: &impl Fn(&mut Transaction<'_>) -> Result<T, Error>,
    ) -> Result<Attempt<T>, Error> {
        let volume = &self.filesystem.volume;
        let others = self.held.keys().copied();
        let others = others.filter(|&group| Some(group) != self.source);
        let held: Vec<usize> = self.source.into_iter().chain(others).collect();
        let is_pending = |block: u64| {
            self.avoided.contains(&block)
                || self.filesystem.groups.spares().blocks.contains(&block)
                || volume.log().is_pending(block)
        };
        let space = Space {
            index: &volume.index(),
            held: &held,
            is_pending: &is_pending,
        };
        let mut transaction = Transaction::new(&**volume, space, now());
        // A crash rolls the group's generation counter back. The file handle of a file that was lost in the crash must
        // not match the next file that is created.
        transaction.skip_generations(RandomState::new().hash_one(()) as u32 >> 2);
        if let Some(spare) = self.spare {
            transaction.prefer_inode_block(spare);
        }
        if let Some(windows) = &self.windows {
            transaction.respect(windows);
        }
        if !self.uses_reserve {
            transaction.keep_reserve();
        }
        let value = operation(&mut transaction)?;
        let used = match self.filesystem.quotas {
            Some(_) => quota::used(&transaction)?,
            None => BTreeMap::new(),
        };
        Ok(Attempt {
            value,
            new: transaction.new_inodes().collect(),
            remaps: transaction.take_remaps(),
            changes: transaction.finish(),
            used,
        })
    }

    /// Adds a whole operation to the journal, together with its quota changes.
    fn commit(
        &self,
        mut changes: Changes,
        used: &BTreeMap<QuotaId, i64>,
        data_of: Option<u64>,
        then: impl FnOnce(),
    ) -> Result<(), IoError> {
        let volume = &self.filesystem.volume;
        let counted = match (&self.publishing, &self.filesystem.quotas) {
            (Some((pending, gone)), _) => Some((*pending, gone)),
            (None, Some(quotas)) if !used.is_empty() => Some((quotas.pending(), used)),
            _ => None,
        };
        // Held until the journal has the changes, because all operations write the same few blocks.
        let mut pending = None;
        if let Some((all, used)) = counted {
            let index = volume.index();
            let space = Space::new(&index, &[]);
            let mut transaction = Transaction::new(&**volume, space, now());
            let all = pending.insert(locked(all));
            let added = all.add(&mut transaction, used);
            added.map_err(|error| self.filesystem.log_damage(error))?;
            changes.blocks.extend(transaction.finish().blocks);
        }
        let added = volume.log().add(volume, changes, data_of, then);
        added.map_err(|error| self.filesystem.withdraw(&error))
    }

    /// Meets the `need` that ended the last attempt.
    fn satisfy(&mut self, need: Need) -> Result<(), IoError> {
        match need {
            Need::Inode(_) => unreachable!("`run_after` returns this need to its caller"),
            Need::Truncation(number) => self.finish_truncation(number),
            Need::Group(group) => self.take(group),
            Need::Space { .. } if self.filesystem.end_spares() => Ok(()),
            Need::Space { .. } => self.find_more_space(),
        }
    }

    /// Waits for the space in `scope` that any node is about to free, and returns whether another attempt is
    /// worthwhile.
    fn await_freeing(&mut self, scope: Scope) -> Result<bool, IoError> {
        // The freeing needs the glocks of groups and quotas, so release them.
        self.held.clear();
        self.source = None;
        self.quotas.clear();
        if !self.may_await_freeing {
            return Ok(false);
        }
        let filesystem = self.filesystem;
        filesystem.check_caller(self.owner)?;
        let wait = self.outlook.waits.entry(scope).or_insert_with(|| {
            filesystem.note_all_closed();
            SpaceWait::new(scope)
        });
        let journals = filesystem.volume.system().journals.len();
        Ok(wait.wait(&filesystem.glocks, journals, self.owner)?)
    }

    fn finish_truncation(&mut self, number: u64) -> Result<(), IoError> {
        // The truncation may need groups below those held, and quotas precede groups in the lock order.
        self.held.clear();
        self.source = None;
        self.quotas.clear();
        while self.filesystem.free_past_end(self.owner, number)? == Progress::More {
            self.filesystem.check_caller(self.owner)?;
        }
        Ok(())
    }

    /// Locks the inodes that the operation created, because they can be looked up as soon as it commits. The glock of a
    /// former inode in the same block may still be held elsewhere. This function never waits: it then marks the block
    /// as avoided and returns `None`.
    ///
    /// The inode must be locked even if this node has its glock cached, as after freeing the former inode. A cached
    /// glock without a holder could be released during the change. If another node then changed the inode, this node's
    /// journal and cache would keep stale blocks.
    fn new_inodes(&mut self, new: &[u64]) -> Result<Option<Vec<Holder>>, IoError> {
        let mut holders = Vec::with_capacity(new.len());
        for &number in new {
            let (filesystem, name) = (self.filesystem, GlockName::inode(number));
            match filesystem.lock_glock(self.owner, name, State::Ex, Trylock::Optional.asking()) {
                Ok(holder) => holders.push(holder),
                Err(GlockError::TryFailed) => {
                    self.avoided.insert(number);
                    return Ok(None);
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Some(holders))
    }
}
