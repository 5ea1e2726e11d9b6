//! The configuration of a node, which is one member of the cluster filesystem.

use std::path::PathBuf;

use dlm_locks::{HoldTime, Servers};
use fs_core::direct_io::Policy;
use fs_core::gfs2::disk::Superblock;

use crate::vfs::{OnWithdraw, QuotaMode};

/// The default limit of the page cache: 256 MiB.
pub const CACHE_PAGES_DEFAULT: usize = 1 << 16;

/// How a node shares its volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    /// With the other nodes of a cluster.
    Cluster,
    /// With no other node, as gfs2's `lock_nolock`. The node needs no lock server and has no lease.
    Alone,
    /// As [`Self::Alone`], but the node never writes: it replays dirty journals in memory, and changes fail with EROFS.
    ReadOnly,
}

/// The settings for starting a node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The node's name in the cluster.
    pub name: String,
    /// The shared volume.
    pub volume: PathBuf,
    /// The lock servers' addresses.
    pub servers: Servers,
    /// The volume's lockspace. `None` selects the filesystem's name, as in gfs2.
    pub lockspace: Option<String>,
    /// Whether a dead node always has to be fenced before its locks are released: by the lock servers' fence, or by an
    /// operator's confirmation. If this is false, the node still requires a fence, unless the volume uses persistent
    /// reservations or is an image on a local filesystem. To rely on the lease alone, see [`super::Fence::Lease`].
    pub fenced: bool,
    /// The locking policy for direct I/O.
    pub policy: Policy,
    /// The minimum hold time of its glocks.
    pub hold: HoldTime,
    /// The limit of the page cache.
    pub cache_pages_max: usize,
    /// Whether quotas are ignored, counted or enforced.
    pub quotas: QuotaMode,
    /// Whether storage faults may be injected ([`super::Node::fail_store`]).
    pub allow_faults: bool,
    /// The action after a fatal failure of the volume.
    pub on_withdraw: OnWithdraw,
}

impl NodeConfig {
    /// Returns the default settings of a node.
    pub fn new(name: impl Into<String>, volume: impl Into<PathBuf>, servers: Servers) -> Self {
        Self {
            name: name.into(),
            volume: volume.into(),
            servers,
            lockspace: None,
            fenced: false,
            policy: Policy::Ordered,
            hold: HoldTime::default(),
            cache_pages_max: CACHE_PAGES_DEFAULT,
            quotas: QuotaMode::Off,
            allow_faults: false,
            on_withdraw: OnWithdraw::default(),
        }
    }

    /// Returns the lockspace's name for the volume with this superblock.
    #[must_use]
    pub fn lockspace_of(&self, superblock: &Superblock) -> String {
        lockspace_name(self.lockspace.as_deref(), superblock)
    }
}

/// Returns the `named` lockspace, or else the one that the volume's nodes use by default.
#[must_use]
pub fn lockspace_name(named: Option<&str>, superblock: &Superblock) -> String {
    let own = Some(superblock.filesystem()).filter(|name| !name.is_empty());
    named.or(own).unwrap_or("glockwork").into()
}
