//! A model of one file under the FUSE mounts of several nodes. It checks the kernels' cached pages and sizes.
//!
//! [`fs_core::mounted_file::MountedFile`], the glocks and the lock table are the real ones. The simulator runs the same
//! [`Mount`] over real sessions.
//!
//! | file | what |
//! |---|---|
//! | `file.rs` | the stored file, and the values that a program may see |
//! | `kernel.rs` | the kernel's pages, write-back and invalidation |
//! | `program.rs` | system calls, loads and stores |
//! | `node.rs`, `volume.rs` | one node, whose threads carry out the machine's outputs |
//! | `injected_bug.rs` | the bugs that tests inject into them |
//! | `search.rs` | the exhaustive check, and random walks |
//! | `life.rs` | one such node through the end of its session and the rejoin, with the real machine for that |
//!
//! Node 0 can *pause*: its lease has run out, but its session may still resume. The model has no clock for that lease.
//! Instead, the other node gets the lock only once node 0's daemon has nothing left to do, apart from requests that may
//! be waiting for the volume. So no checked property depends on the length of a lease.
//!
//! [`names`], [`places`] and [`sizes`] are smaller models, of the kernel's cached names, directory parents and file
//! size. In those, a thread may apply the daemon's answer late. They share `lock.rs` and `faults.rs`.
//!
//! # Terms
//!
//! | term | meaning |
//! |---|---|
//! | daemon | the FUSE server of a node |
//! | glock | a node's cached side of a cluster lock |
//! | job | the daemon's work for one request |
//! | machine | the real state machine under test |
//! | driver | the daemon's code that steps the machine and carries out its outputs |
//! | loan | the glock state that the daemon keeps for the kernel's pages; a *recall* ends it |
//! | cell | the unit of the file's contents, and of its size |
//! | scene | the programs and settings for one search |
//! | injected bug | a deliberate bug in the driver, which the search must find |
//!
//! [`fs_core::mounted_file`] has the rules that this model checks.
//!
//! # Abstractions
//!
//! A page has two cells, each of which stands for half of its bytes. Requests arrive in any order that the kernel's own
//! waits allow. The daemon works directly on the stored file, because the direct-I/O model covers a node's own cache.
//! The model's kernel drops no page before I/O with `--async-direct-io`, nor for a new size in an attribute reply. The
//! model kills no writer while a page is dirty, because a failed write makes the kernel forget the stores in its pages.
//!
//! On [`Linux::V6_1`], an invalidation can end before earlier write-backs have reached the daemon. The real driver
//! waits for those, even if a truncation holds them back (`fs-node/src/mount/kernels/late_write_backs.rs`). The model's
//! driver instead reports an invalidation as done only once the kernel's queue has no write-back.
//! [`InjectedBug::NoBarrier`] shows that data is lost without this wait.

mod faults;
mod file;
mod injected_bug;
mod kernel;
pub mod life;
mod lock;
mod memo;
pub mod names;
mod node;
pub mod places;
mod program;
mod search;
pub mod sizes;
mod volume;

pub use faults::{Fault, Found};
pub use file::{Broken, CELLS, File};
pub use injected_bug::InjectedBug;
pub use kernel::Linux;
pub use lock::Call;
pub use node::{Mount, Step};
pub use program::Op;
pub use search::{Counterexample, Scene, check, walk};
