//! The filesystem: operations on names, inodes and data, each under the glocks that gfs2 takes for it.
//!
//! To avoid deadlocks, operations take glocks in gfs2's order: first the rename glock, then directories before their
//! children, then regular inodes by number, and finally resource groups. Only a wait with a timeout may break that order
//! ([`gathering`]). An operation's changes form one transaction ([`change`]). It reads each block under the glock that
//! covers it, from a cache that is invalidated with the glock ([`objects`]).
//!
//! Background work does not get an unresponsive node declared dead. Updating an access time, prefetching, looking for a
//! free journal or resource group, publishing the free space and freeing removed files all do without that node's
//! glocks.
//!
//! The less obvious modules: `groups` chooses resource groups, `numbers` keeps the `statfs` counts, `orphans` frees
//! unlinked inodes, `tail` zeroes the space past a file's end, `through` does I/O that bypasses the node's page cache,
//! and `vital` *withdraws* the node (stops its use of the volume) if an essential thread panics.

mod access_time;
mod acl;
mod allocation;
mod attributes;
mod change;
mod damage;
mod data;
mod direct;
mod directories;
mod flags;
mod gathering;
mod groups;
mod growth;
mod hole_limits;
mod inodes;
mod names;
mod numbers;
mod objects;
mod orphans;
mod pages;
mod punch;
mod quotas;
mod reserve;
mod tail;
mod through;
mod times;
mod trim;
mod truncating;
mod vital;
mod write;

use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use dlm_locks::glocks::{GlockError, Glocks, Holder, HolderRequest};
use dlm_locks::{GlockName, HolderFlags, Owner, Role, State};
use fs_core::gfs2::disk::Time;
use fs_core::gfs2::{Corrupt, Error, Flaw, Progress};

pub use self::access_time::needs_access_time;
pub use self::allocation::Allocation;
pub use self::data::SetAttributes;
pub use self::direct::Queued;
pub(crate) use self::directories::SharedDirectories;
pub(crate) use self::flags::check_writable;
pub(crate) use self::groups::Groups;
pub use self::growth::GrowthError;
pub(crate) use self::objects::{Hooks, Retirement};
pub use self::objects::{KernelCaches, OnWithdraw};
pub(crate) use self::orphans::{Announcement, Orphans};
pub use self::quotas::QuotaMode;
pub(crate) use self::quotas::Quotas;
pub use self::tail::SHORT_TAIL_BYTES;
pub(crate) use self::vital::{Vital, VitalThread};
pub use self::write::{WriteKind, WritePosition};
use crate::cache::Cache;
use crate::error::IoError;
use crate::glock_request;
use crate::trylock::is_trylock;
use crate::volume::Volume;

/// How long one *step* of a long operation keeps its file's glock. Other tasks and nodes get it between the steps.
const STEP_TIME: Duration = Duration::from_millis(100);

/// Repeats a transaction until its operation is done, or until the time for one step has elapsed.
fn for_one_step(
    mut transaction: impl FnMut() -> Result<Progress, IoError>,
) -> Result<Progress, IoError> {
    let since = Instant::now();
    loop {
        let progress = transaction()?;
        if progress == Progress::Done || since.elapsed() > STEP_TIME {
            return Ok(progress);
        }
    }
}

/// A mounted filesystem: the volume, the page cache, and the glocks that keep both coherent.
pub struct Filesystem {
    pub volume: Arc<Volume>,
    pub cache: Arc<Cache>,
    pub glocks: Glocks,
    pub(crate) groups: Groups,
    pub orphans: Orphans,
    /// The maximum time for which the node keeps a directory's glock from other nodes during a series of changes to
    /// that directory. Set only for a FUSE mount.
    pub directory_turn: OnceLock<Duration>,
    /// `None` if the node has no lock servers.
    pub(crate) directories: Option<SharedDirectories>,
    /// The files whose glock this node has taken in EX only for their access time, and when it did so.
    pub(crate) accessed_files: Mutex<BTreeMap<u64, Time>>,
    /// `None` if quotas are off.
    pub(crate) quotas: Option<Quotas>,
    /// Withdraws the node after a fatal error.
    pub retirement: Arc<Retirement>,
}

impl Filesystem {
    /// Waits for an inode's glock.
    pub(crate) fn hold(&self, owner: Owner, number: u64, state: State) -> Result<Holder, IoError> {
        self.hold_with(owner, number, state, HolderFlags::empty())
    }

    pub fn hold_with(
        &self,
        owner: Owner,
        number: u64,
        state: State,
        flags: HolderFlags,
    ) -> Result<Holder, IoError> {
        Ok(self.lock_glock(owner, GlockName::inode(number), state, flags)?)
    }

    /// Takes an inode's glock for a page fault, or for an I/O whose buffer is mapped from that inode.
    pub(crate) fn hold_for_fault(
        &self,
        owner: Owner,
        number: u64,
        state: State,
        flags: HolderFlags,
    ) -> Result<Holder, GlockError> {
        self.glocks.lock(HolderRequest {
            role: Role::Fault,
            ..glock_request(GlockName::inode(number), state, flags, owner)
        })
    }

    /// Takes a glock of any type. On a mount, the wait fails if [`Self::may_abandon`] says so.
    fn lock_glock(
        &self,
        owner: Owner,
        name: GlockName,
        state: State,
        flags: HolderFlags,
    ) -> Result<Holder, GlockError> {
        let request = glock_request(name, state, flags, owner);
        if self.orphans.patience.limits(owner) && !is_trylock(flags) {
            return match self.orphans.patience.lock(&self.glocks, request) {
                Err(GlockError::TimedOut) => Err(GlockError::Interrupted),
                held => held,
            };
        }
        match self.retirement.kernel.get() {
            Some(_) => self.glocks.lock_unless(request, || self.may_abandon(owner)),
            None => self.glocks.lock(request),
        }
    }

    /// See [`KernelCaches::may_abandon`].
    fn may_abandon(&self, owner: Owner) -> bool {
        let kernel = self.retirement.kernel();
        kernel.is_some_and(|kernel| kernel.may_abandon(owner))
    }

    /// See [`KernelCaches::note_change`].
    fn note_change(&self, owner: Owner) {
        if let Some(kernel) = self.retirement.kernel() {
            kernel.note_change(owner);
        }
    }

    /// Fails if the task works for a program that has been killed.
    fn check_caller(&self, owner: Owner) -> Result<(), IoError> {
        match self.retirement.kernel() {
            Some(kernel) if kernel.is_killed(owner) => Err(IoError::Interrupted),
            _ => Ok(()),
        }
    }

    /// Converts a filesystem error, and logs any damage. If a bitmap contradicts a block's use, the node *closes* that
    /// resource group: it no longer allocates or frees there.
    pub fn log_damage(&self, error: Error) -> IoError {
        if let Error::Corrupt(corrupt) = error {
            let at = self.volume.index().group_of(corrupt.block);
            match at.filter(|_| corrupt.flaw == Flaw::Bitmap) {
                Some(at) => self.close_group(at, corrupt),
                None => self.groups.damage.log(corrupt),
            }
        }
        IoError::Filesystem(error)
    }

    /// Fails unless the bitmap of the group with index `at` can be trusted. The caller holds the group's glock.
    fn check_group(&self, at: usize) -> Result<(), IoError> {
        if let Some(corrupt) = self.groups.damage.of_group(at) {
            return Err(self.log_damage(corrupt.into()));
        }
        let checked = self.volume.check_group(at);
        if let Err(Error::Corrupt(corrupt)) = checked {
            self.close_group(at, corrupt);
        }
        Ok(checked?)
    }

    fn close_group(&self, at: usize, corrupt: Corrupt) {
        let group = self.volume.index().groups()[at];
        self.groups.damage.close_group(at, group, corrupt);
    }

    /// Withdraws the node after a failed write of the journal or the data it protects, because the volume's state is
    /// now unknown.
    pub fn withdraw(&self, error: &io::Error) -> IoError {
        let why = format!("the volume cannot be written: {error}");
        self.retirement.withdraw(&self.volume, &why);
        IoError::Withdrawn(why)
    }
}
