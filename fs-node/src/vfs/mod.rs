//! The filesystem: operations on names, inodes and data, each under the glocks that gfs2 takes for it.
//!
//! The lock order is gfs2's: rename, directories before their children, regular inodes by number, resource groups. An
//! operation's changes form one transaction ([`change`]). It reads each block under the glock that covers it, from a
//! cache that is invalidated with the glock ([`objects`]).

mod acl;
mod attributes;
mod change;
mod data;
mod duties;
mod flags;
mod groups;
mod inodes;
mod names;
mod numbers;
mod objects;
mod orphans;
mod pages;
mod quotas;
mod through;
mod times;
mod trim;
mod vital;
mod write;

use std::io;
use std::sync::Arc;

use dlm_locks::glocks::{Glocks, Holder, HolderRequest};
use dlm_locks::{GlockName, HolderFlags, Owner, Role, State};
use fs_core::gfs2::{Error, Flaw};

pub use self::data::SetAttributes;
pub(crate) use self::duties::Duties;
pub(crate) use self::flags::check_writable;
pub(crate) use self::groups::Groups;
pub use self::objects::OnWithdraw;
pub(crate) use self::objects::{Hooks, KernelCaches, Retirement};
pub(crate) use self::orphans::Orphans;
pub use self::quotas::QuotaMode;
pub(crate) use self::quotas::Quotas;
pub(crate) use self::vital::{Vital, VitalThread};
pub(crate) use self::write::{WriteKind, WritePosition};
use crate::cache::Cache;
use crate::error::IoError;
use crate::volume::Volume;

/// A mounted filesystem: the volume, the page cache, and the glocks that keep both coherent.
pub(crate) struct Filesystem {
    pub(crate) volume: Arc<Volume>,
    pub(crate) cache: Arc<Cache>,
    pub(crate) glocks: Glocks,
    pub(crate) groups: Groups,
    pub(crate) orphans: Orphans,
    /// `None` if quotas are off.
    pub(crate) quotas: Option<Quotas>,
    /// Withdraws the node after a fatal error.
    pub(crate) retirement: Arc<Retirement>,
}

impl Filesystem {
    /// Waits for an inode's glock.
    pub(crate) fn hold(&self, owner: Owner, number: u64, state: State) -> Result<Holder, IoError> {
        Ok(self.glocks.lock(HolderRequest {
            name: GlockName::inode(number),
            state,
            flags: HolderFlags::empty(),
            owner,
            role: Role::Operation,
        })?)
    }

    /// Converts a filesystem error, and logs any corruption. Damage to one inode fails only the operation. Damage to
    /// shared structures withdraws the node.
    pub(crate) fn broken(&self, error: Error) -> IoError {
        if let Error::Corrupt(corrupt) = &error {
            tracing::error!(%corrupt, "the volume is damaged");
            if matches!(corrupt.flaw, Flaw::Bitmap | Flaw::Checksum)
                && self.volume.writable().is_ok()
            {
                self.retirement.withdraw(&self.volume, &corrupt.to_string());
            }
        }
        IoError::Filesystem(error)
    }

    /// Withdraws the node after a failed write of the journal or the data it protects, because the volume's state is
    /// now unknown.
    pub(crate) fn failed(&self, error: &io::Error) -> IoError {
        let why = format!("the volume cannot be written: {error}");
        self.retirement.withdraw(&self.volume, &why);
        IoError::Withdrawn(why)
    }
}
