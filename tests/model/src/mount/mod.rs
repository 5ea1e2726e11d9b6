//! A model of one file under the FUSE mounts of several nodes.
//!
//! [`fs_core::kernel_cache::KernelCache`], the glocks and the lock table are the real ones. The simulator runs the same
//! [`Mount`] over real sessions.
//!
//! | file | what |
//! |---|---|
//! | `file.rs` | the stored file, and the values that a program may see |
//! | `kernel.rs` | the kernel's pages, write-back and invalidation |
//! | `program.rs` | system calls, loads and stores |
//! | `daemon.rs` | the driver of the machine, and its sabotages |
//! | `search.rs` | the exhaustive check |
//!
//! # Abstractions
//!
//! A page has two cells, each of which stands for half of its bytes. Requests arrive in any order that the kernel's own
//! waits allow. The daemon works directly on the stored file, because the direct-I/O model covers a node's own cache.
//! There is no direct write, and a new size in an attribute reply drops no page.
//!
//! On [`Linux::V6_1`] the model's driver reads the kernel's queue empty after each invalidation. The real one does not:
//! it has [`Sabotage::NoBarrier`] there, which is why shared writable mappings need Linux 6.16.

mod daemon;
mod file;
mod kernel;
mod program;
mod search;

pub use daemon::{Call, Mount, Sabotage, Step};
pub use file::{Broken, CELLS, File};
pub use kernel::Linux;
pub use program::Op;
pub use search::{Counterexample, Scene, check};
