//! A model checker for direct I/O on a cluster filesystem. An I/O whose buffer is mapped from another file takes two
//! files' cluster locks (*glocks*), and so may deadlock. The checker explores every state of a *world*: a scenario with
//! a few tasks on a few nodes.
//!
//! The state machines are the real ones: [`fs_core::direct_io::LockSet`] decides which locks a direct I/O takes and in
//! which order, [`glock_core::Glock`] is each node's side of each lock, and [`dlm_core::LockTable`] is the lock
//! manager. The model supplies their environment: tasks and their steps, pages and pins, the hooks that write back and
//! invalidate pages, the log that a write-back flushes, messages in transit in both directions, and timers. stateright
//! tries every enabled action in every reachable state, and looks for states that violate one of the [`properties`].
//! [`livelock`] looks for livelocks.
//!
//! ```console
//! $ cargo run -p glockwork-model -- cross --policy block       # prints how two reads deadlock
//! $ cargo run -p glockwork-model -- cross-write --policy nofault --hold-rule gfs2     # the kernel's livelock
//! $ cargo run -p glockwork-model -- meet --policy try-cycle --unbounded
//! $ cargo run -p glockwork-model -- weak --sabotage converts
//! $ cargo run -p glockwork-model -- ring --serve localhost:3000     # to walk through the states
//! ```
//!
//! [`setup`] defines a world's parameters, and [`catalogue`] lists the named worlds. [`world`] defines the states and
//! actions. `task.rs` defines a task's steps, and `successor.rs` executes them. `io.rs` models the node's
//! direct I/O, and `gfs2_fallback.rs` the kernel's buffered fallback. `site.rs` is a node's side of a lock, and
//! `master.rs` the lock manager's. [`trace`] prints executions.
//!
//! [`mount`] is a second model, of the kernel's pages, names and sizes above a FUSE mount.
//!
//! # Abstractions
//!
//! A state omits everything that cannot affect future behaviour: tokens, operation numbers, positions in the lock
//! table, counters and times. This keeps the state space finite and merges equivalent states. A glock's clock is frozen
//! between two of its timers. Any timer may expire at any moment, except that the minimum hold time is assumed to be
//! far longer than a newly woken thread needs to run.
//!
//! A file has one page. The messages for one lock stay in order in each direction, as on a cluster's links. None is
//! lost, because a real link reconnects and resends unacknowledged messages. Lock servers, sessions and nodes never
//! fail: the simulator in `tests/sim/src/` covers that.

pub mod catalogue;
pub mod check;
mod gfs2_fallback;
mod graph;
mod io;
pub mod livelock;
mod master;
pub mod mount;
pub mod properties;
pub mod setup;
mod shared;
mod site;
mod successor;
mod task;
pub mod trace;
pub mod world;
