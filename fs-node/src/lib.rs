//! A cluster-filesystem node as a library.
//!
//! [`Node`] joins a cluster and opens a shared volume; [`Task`] does I/O; [`Mapping`] is real memory whose page faults
//! the node handles. [`mount`] serves a node's files to the kernel. Everything except the mount is defined in the package
//! `fs-node-filesystem`.

pub mod mount;

#[doc(inline)]
pub use fs_node_filesystem::{
    AlignedBuf, BusError, CACHE_PAGES_DEFAULT, Claim, END, FlockGuard, IfHeld, IoError, LockKind,
    Mapping, Node, NodeConfig, NodeCounters, NodeError, OnWithdraw, Open, Outcome, Policy,
    Presence, Protection, Quota, QuotaMode, QuotaPage, RangeLock, RawPage, Route, SetAttributes,
    Share, Space, StoreFault, Task, UserBuf, VolumeError, cache, gfs2, io, node, store,
    userfaultfd_available,
};

/// Items that Glockwork's own packages share, but that are not part of the public API. They may change in any version.
#[doc(hidden)]
pub mod internal {
    pub use fs_node_filesystem::internal::*;

    pub use crate::mount::activity::request_log::{Answered, Asked, Follower};
    pub use crate::mount::inodes::published::{InodeList, ListedInode, SENTINEL_TIME};
    pub use crate::mount::reports::requests::{KernelCall, Listing, Unanswered, Wait};
    pub use crate::mount::sync_device::cgroups::move_to_root as move_to_root_cgroups;
    pub use crate::mount::sync_device::loop_device::hold_namespace;
    pub use crate::mount::sync_device::process::run_sync_process;
}
