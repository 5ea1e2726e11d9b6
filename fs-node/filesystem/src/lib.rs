//! The gfs2 cluster filesystem in user space. Programs use it through the package `fs-node`, which adds the FUSE mount.
//! It is a package of its own so that the demo and the preload library need not compile the mount and the commands.
//!
//! Each module imports only the modules below it in this table.
//!
//! | module | job |
//! |---|---|
//! | `for_mount.rs` | what the FUSE mount uses beyond the public interface |
//! | `node/` | starts and stops a node; tasks and their calls |
//! | `io/` | buffered and direct I/O on user memory, page faults, and read-ahead |
//! | `advisory/` | the locks of flock(2) and fcntl(2) |
//! | `vfs/` | operations on files and directories, under glocks |
//! | `cache/` | the library's page cache, and mappings under userfaultfd |
//! | `volume/` | the volume's blocks and the node's journal |
//! | `error.rs` | the errors of I/O |
//! | `store/` | the shared device |
//! | `heap.rs` | the allocator's free memory |
//! | `budget.rs` | the memory that the caches may take |
//! | `latencies.rs` | histograms for the metrics |
//! | `stop_points.rs` | points at which tests can suspend a thread |

mod advisory;
mod budget;
pub mod cache;
mod error;
#[doc(hidden)]
pub mod for_mount;
mod heap;
pub mod io;
mod latencies;
pub mod node;
mod stop_points;
pub mod store;
mod trylock;
mod vfs;
mod volume;

use std::sync::{Mutex, MutexGuard, PoisonError};

use dlm_locks::glocks::HolderRequest;
use dlm_locks::{GlockName, HolderFlags, Owner, Role, State};

pub use self::advisory::{END, FlockGuard, IfHeld, LockKind, RangeLock};
pub use self::cache::{AlignedBuf, BusError, Mapping, Protection, Share, userfaultfd_available};
pub use self::io::{IoError, Outcome, Route, UserBuf};
pub use self::node::{
    CACHE_PAGES_DEFAULT, Claim, Node, NodeConfig, NodeCounters, NodeError, OnWithdraw, Open,
    Presence, Quota, QuotaPage, RawPage, Space, Task,
};
pub use self::store::{StoreFault, VolumeError};
pub use self::vfs::{QuotaMode, SetAttributes};
pub use fs_core::direct_io::Policy;
pub use fs_core::gfs2;

/// Items that Glockwork's own packages share, but that are not part of the public API. They may change in any version.
#[doc(hidden)]
pub mod internal {
    pub use crate::heap::limit_arenas;
    pub use crate::io::retries::{Retries, RetryCounts, RetrySeries};
    pub use crate::io::why_buffered::WhyBuffered;
    pub use crate::latencies::Latencies;
    pub use crate::node::laboratory::{
        buffered_counts, create_and_open, drop_glocks, glocks, has_userfaultfd, is_fenced, retries,
        set_hold_rule, set_path, skip_write_backs,
    };
    pub use crate::node::start::FailedStart;
}

/// Locks a mutex whose contents stay consistent if a thread panics.
///
/// The preload library runs this crate inside other programs, even in their signal handlers. The mutexes of `parking_lot`
/// do not suit that, because they allocate memory and share one table of waiting threads.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Builds an operation's request for a glock (cluster lock).
pub const fn glock_request(
    name: GlockName,
    state: State,
    flags: HolderFlags,
    owner: Owner,
) -> HolderRequest {
    HolderRequest {
        name,
        state,
        flags,
        owner,
        role: Role::Operation,
    }
}
