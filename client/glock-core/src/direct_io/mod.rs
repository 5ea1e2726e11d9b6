//! The direct-I/O protocol: which glocks a task takes for one I/O on user memory, and in which order.
//!
//! A glock is gfs2's cached cluster lock. Its states are SH (shared), DF (shared, for direct I/O) and EX (exclusive). A
//! direct I/O holds the glock of its *target* file in DF while it faults in the pages of its buffer. If the buffer is a
//! memory mapping of another file, the page fault needs that file's glock too: in SH to read the page, or in EX to
//! write it. User space chooses both files, so there is no static lock order, and simply waiting can deadlock:
//!
//! 1. Node A starts a direct I/O on file 1, with a mapping of file 2 as its buffer. It takes file 1's glock.
//! 2. Node B starts a direct I/O on file 2, with a mapping of file 1 as its buffer. It takes file 2's glock.
//! 3. Each node faults on its buffer, and waits for the glock that the other node holds.
//!
//! bcachefs avoids the same deadlock between local locks with `faults_disabled_mapping`: the fault handler knows which
//! lock the task holds, and retakes the locks in order if necessary. [`LockSet`] generalizes that idea. It tracks all
//! glocks of the task, and applies a [`Policy`]. Its driver (a node, a test or a model checker) feeds it an [`Event`],
//! and executes the returned [`Action`]s in order. An action that needs a response ([`Action::Lock`], [`Action::Try`],
//! [`Action::Submit`] or [`Action::Prefault`]) always comes last, and the response is the next event.
//!
//! Locks are ordered by [`Key`](crate::order::Key), and one lock is *above* another if its key is greater. A wait is
//! *in order* if the lock is above all locks that the task holds. In a *lock cycle*, the task releases locks and takes
//! them again in order.
//!
//! The task scans its buffer page by page. The table has the rules of [`Policy::Ordered`] for a page that needs the
//! glock M of its mapped file in state S.
//!
//! | case | rule |
//! |---|---|
//! | The target turns out to need EX, because the I/O fills a hole or appends. | Release all locks, and finish the I/O through the page cache (the *buffered path*). |
//! | M is held in a state that covers S. | Continue under the held lock. |
//! | M is the target's glock, whose state DF covers neither SH nor EX. | Release all locks, and copy the data through a bounce buffer. |
//! | M is held in too weak a state. | Do not convert M. Release M and all locks above it, and take them again in order. |
//! | M is above all held locks. | Wait for M, which is in order. |
//! | M is below a held lock. | Use a trylock. If the trylock fails, release the locks above M, wait for M, retake the released locks in order, and scan the buffer again. |
//!
//! Every wait is in order, so tasks cannot deadlock. The number of retries is limited too. Locks are kept until the I/O
//! ends, so every lock cycle either adds a lock to the set or strengthens a lock. An I/O whose buffers lie in k
//! mappings therefore needs at most 2k lock cycles. It needs at most k if all accesses are of one kind, as they are
//! within one read or write.
//!
//! The steps of bcachefs's method are in these functions. `Pass` is in `fs-node/filesystem/src/io/direct/pass.rs`.
//!
//! | step | function |
//! |---|---|
//! | record the locked file in `faults_disabled_mapping` | `LockSet::new` |
//! | read that record in the page-fault handler | `Pass::page` |
//! | order the locks by inode number | `Key::new` |
//! | detect a fault on the target itself, or a lock that is out of order | `ordered::page` |
//! | send the trylock | `Pass::attempt` |
//! | cycle the locks | `try_cycle::cycle`, `ordered::cycle` |
//! | retry the I/O | `Pass::locked` |

mod action;
pub mod buffered_write;
pub mod invariants;
pub mod limits;
mod lock_set;
mod policies;
mod policy;
mod step;

pub use action::{Access, Action, Direction, Event, InodeLock, Stats, Trial, Why};
pub use lock_set::LockSet;
pub use policies::Policy;
pub use policy::{Guarantee, UnknownPolicy};

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
