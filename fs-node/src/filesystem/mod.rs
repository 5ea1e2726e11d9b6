//! The gfs2 cluster filesystem in user space, which makes up this whole library. Each module imports only the modules
//! below it in this table.
//!
//! | module | job |
//! |---|---|
//! | `mount/` | serves a node's files to the kernel through FUSE |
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

pub(crate) mod advisory;
mod budget;
pub mod cache;
mod error;
pub(crate) mod heap;
pub mod io;
pub(crate) mod latencies;
pub mod mount;
pub mod node;
mod stop_points;
pub mod store;
pub(crate) mod vfs;
mod volume;

use std::sync::{Mutex, MutexGuard, PoisonError};

use dlm_locks::glocks::HolderRequest;
use dlm_locks::{GlockName, HolderFlags, Owner, Role, State};

/// Locks a mutex whose contents stay consistent if a thread panics.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Builds an operation's request for a glock (cluster lock).
const fn glock_request(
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
