//! The direct-I/O protocol: which glocks a task takes for one I/O on user memory, and in which order.
//!
//! A glock is gfs2's cached cluster lock. Its states are SH (shared), DF (shared, for direct I/O) and EX (exclusive).
//! A direct I/O holds the glock of its target file in DF and needs the pages of its buffer. If a page lies in a mapping
//! of another file, the I/O also needs that file's glock: SH to read the page, EX to write it. User space chooses both
//! files, so there is no static lock order, and two nodes that simply wait can deadlock.
//!
//! [`LockSet`] generalizes the kernel's `faults_disabled_mapping`. It tracks the task's glocks and applies a
//! [`Policy`]. Its driver (a node, a test or a model checker) feeds it an [`Event`] and carries out the returned
//! [`Action`]s in order. An action that needs an answer ([`Action::Lock`], [`Action::Try`], [`Action::Submit`],
//! [`Action::Prefault`]) always comes last, and the answer is the next event.
//!
//! Locks are ordered by [`Key`](crate::order::Key), and a lock is *above* another if its key is greater. A wait is *in
//! order* if the lock is above all that the task holds. A *cycle* drops locks and takes them again in order.
//!
//! The task walks over its buffer page by page. The table has the rules of [`Policy::Ordered`] for a page that needs
//! the glock M of its mapped file in state S. The *buffered path* finishes the I/O through the page cache instead.
//!
//! | case | rule |
//! |---|---|
//! | the target turns out to need EX (a hole, an append) | drop everything: the buffered path |
//! | M is held, and the held state covers S | go on under that hold |
//! | M is the target (DF covers neither SH nor EX) | drop everything: copy through a bounce buffer |
//! | M is held in too weak a state | no conversion: drop M and all above, take them again in order |
//! | M is above everything held | in order: wait for it |
//! | M is below something held | trylock; if that fails drop what is above M, wait for M, take the dropped ones back in order, walk the buffer again |
//!
//! Every wait is in order, so tasks cannot deadlock. Locks are kept until the I/O ends, so every cycle adds a lock to
//! the set or strengthens one. An I/O on buffers from k mappings therefore cycles at most 2k times, and at most k times
//! if all accesses are of one kind, as they are within one read or write.

mod action;
mod block;
pub(crate) mod buffered_write;
pub mod invariants;
mod lock_set;
mod nofault;
mod ordered;
mod policy;
mod try_cycle;

pub use action::{Access, Action, Direction, Event, InodeLock, Stats, Trial, Why};
pub use lock_set::LockSet;
pub use policy::{Policy, UnknownPolicy};

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
