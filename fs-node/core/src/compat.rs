//! Re-exports renamed public items under their earlier names, so that code written for an older release compiles.

/// An alias of [`crate::direct_io`].
pub mod fault {
    pub use crate::direct_io::{InodeLock as Held, LockSet as Record, *};
}
