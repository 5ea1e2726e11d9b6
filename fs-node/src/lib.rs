//! A cluster-filesystem node as a library.
//!
//! [`Node`] joins a cluster and opens a shared volume; [`Task`] does I/O; [`Mapping`] is real memory whose page faults
//! the node handles. `fs-node demo` uses only these types.

mod filesystem;

pub use filesystem::advisory::{END, FlockGuard, IfHeld, LockKind, RangeLock};
pub use filesystem::cache::{AlignedBuf, BusError, Mapping, Protection, Share};
pub use filesystem::io::{IoError, Outcome, Route, UserBuf};
pub use filesystem::node::{
    CACHE_PAGES_DEFAULT, Claim, Node, NodeConfig, NodeCounters, NodeError, OnWithdraw, Open,
    Presence, Quota, QuotaPage, RawPage, Space, Task,
};
pub use filesystem::store::{StoreFault, VolumeError};
pub use filesystem::vfs::{QuotaMode, SetAttributes};
pub use filesystem::{cache, io, mount, node, store};
pub use fs_core::direct_io::Policy;
pub use fs_core::gfs2;

/// Checks that this process can get a userfaultfd, which a node needs to start. The error says how to fix the problem.
pub fn userfaultfd_available() -> Result<(), cache::OpenError> {
    cache::Userfaultfd::open().map(drop)
}

/// Items that Glockwork's own packages share, but that are not part of the public API. They may change in any version.
#[doc(hidden)]
pub mod internal {
    pub use crate::filesystem::heap::limit_arenas;
    pub use crate::filesystem::io::retries::{
        LIVELOCK_RETRIES, LIVELOCK_TIME, Retries, RetryCounts, RetrySeries,
    };
    pub use crate::filesystem::io::why_buffered::WhyBuffered;
    pub use crate::filesystem::latencies::Latencies;
    pub use crate::filesystem::mount::activity::request_log::{Answered, Asked, Follower};
    pub use crate::filesystem::mount::reports::requests::{KernelCall, Listing, Unanswered, Wait};
    pub use crate::filesystem::mount::sync_device::process::run_sync_process;

    pub use crate::filesystem::node::laboratory::{
        buffered_counts, create_and_open, drop_glocks, glocks, has_userfaultfd, retries,
        set_hold_rule, set_path, skip_write_backs,
    };
    pub use crate::filesystem::node::start::FailedStart;
}
