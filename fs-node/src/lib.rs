//! A cluster-filesystem node as a library.
//!
//! [`Node`] joins a cluster and opens a shared volume; [`Task`] does I/O; [`Mapping`] is real memory whose page faults
//! the node handles. `fs-node demo` uses only these types.

mod advisory;
pub mod cache;
mod error;
pub mod io;
pub mod mount;
pub mod node;
pub mod store;
mod vfs;
mod volume;

pub use advisory::{END, FlockGuard, IfHeld, LockKind, RangeLock};
pub use cache::{AlignedBuf, BusError, Mapping, Protection, Share};
pub use fs_core::direct_io::Policy;
pub use fs_core::gfs2;
pub use io::{IoError, Outcome, UserBuf};
pub use node::{
    CACHE_PAGES_DEFAULT, Claim, Node, NodeConfig, NodeCounters, NodeError, OnWithdraw, Open,
    Presence, Quota, QuotaPage, RawPage, Space, Task,
};
pub use store::{StoreFault, VolumeError};
pub use vfs::{QuotaMode, SetAttributes};

/// Checks that this process can get a userfaultfd, which a node needs to start. The error gives the remedy.
pub fn userfaultfd_available() -> Result<(), cache::OpenError> {
    cache::Userfaultfd::open().map(drop)
}
