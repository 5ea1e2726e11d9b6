//! The result of a request that gives the kernel a dentry.
//!
//! On a shared volume, such a reply does not let the kernel cache the inode's attributes. The kernel ignores an
//! invalidation for an inode that it has not set up yet, so the attributes could stay cached after another node has
//! changed them. READDIRPLUS is unsupported for the same reason, so `ls -l` needs two requests for each file.

use std::sync::Arc;
use std::time::Duration;

use fs_core::gfs2::disk::Dinode;
use fs_node_filesystem::for_mount::CachedInode;

/// The timeout of cached dentries and attributes. The daemon invalidates them explicitly, so it only has to be long.
pub(crate) const CACHED: Duration = Duration::from_secs(24 * 60 * 60);

pub(crate) struct Entry {
    /// `None` if the directory has no such name.
    pub(crate) dinode: Option<Dinode>,
    pub(crate) name_lifetime: Duration,
    /// False on a shared volume, because an invalidation that overtook this reply would find no inode, and would be
    /// lost.
    pub(crate) may_cache_attributes: bool,
    /// Whether the inode is the root, which FUSE knows by a fixed number instead of its block address.
    pub(crate) is_root: bool,
    /// Keeps a new regular file from being freed until it is opened.
    pub(crate) pin: Option<Arc<CachedInode>>,
}
