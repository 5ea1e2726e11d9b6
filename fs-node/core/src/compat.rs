//! Earlier names of public items.

/// An alias of [`crate::direct_io`].
pub mod fault {
    pub use crate::direct_io::{InodeLock as Held, LockSet as Record, *};
}
