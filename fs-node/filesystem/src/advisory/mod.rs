//! Advisory locks on files, for the programs of the whole cluster: flock(2) locks on a whole file, and fcntl(2) locks
//! on ranges of its bytes.
//!
//! flock(2) uses glocks of a separate type, as in gfs2 (`flock.rs`). gfs2 leaves range locks to a daemon; here they are
//! ordinary locks in a second lockspace (see [`fs_core::ranges`]). So range locks need no recovery of their own: a dead
//! node loses them with all its other locks, after it is fenced.

mod blocks;
mod caller;
mod delegations;
mod flock;
mod held;
mod listing;
mod member;
mod ranges;
mod serialization;
mod whole;

pub use self::caller::Caller;
pub use self::flock::FlockGuard;
pub use self::held::{Change, HeldRanges};
pub use self::listing::RangeLock;
pub use self::ranges::RangeLocks;
pub use self::whole::HeldFile;
pub use fs_core::ranges::{END, LockKind};

/// What to do if another task holds a conflicting lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfHeld {
    /// Wait for its release: `F_SETLKW`, and flock(2) without `LOCK_NB`.
    Wait,
    /// Fail with [`crate::IoError::WouldBlock`]: `F_SETLK`, and `LOCK_NB`.
    Fail,
}
