//! The pure state machines and the on-disk format of a cluster-filesystem node.
//!
//! A *glock* is a cluster lock that a node keeps after use, in the state UN (unlocked), SH (shared), DF (shared, for
//! direct I/O) or EX (exclusive). A state machine's *driver* is the code that does its I/O, and feeds it the results.
//!
//! [`direct_io`] is the protocol for a task that holds one file's cluster lock and needs a page of another file. It
//! relies on the lock order in [`order`]. [`page`] tracks the state of an inode's pages. [`gfs2`] has the volume's
//! format and the filesystem's operations. [`ranges`] builds byte-range locks from the lock manager's modes.
//! [`kernel_cache`] keeps a mount's pages coherent, [`kernel_size`] its sizes, [`kernel_names`] its names and
//! [`kernel_places`] its directories' parents. [`tenure`] keeps a volume to one cluster, and [`reservations`] keeps
//! dead nodes off it. The crate uses no clock, I/O or thread.
#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod direct_io;
pub mod gfs2;
pub mod kernel_cache;
pub mod kernel_names;
pub mod kernel_places;
pub mod kernel_size;
pub mod limits;
mod mount_life;
mod mounted_file;
#[doc(hidden)]
pub mod name_cache;
pub mod order;
pub mod page;
pub mod ranges;
pub mod reservations;
pub mod tenure;

/// The earlier names of [`direct_io`] and its items, so that code written for an older release compiles.
#[doc(hidden)]
pub mod fault {
    pub use crate::direct_io::{InodeLock as Held, LockSet as Record, *};
}

/// What our own packages share beyond the released interface. It may change in any version.
#[doc(hidden)]
pub mod internal {
    pub use crate::direct_io::buffered_write::{BufferedStep, BufferedWrite};
    pub use crate::gfs2::placement::{Remap, Windows};

    pub mod mount_life {
        pub use crate::mount_life::*;
    }

    pub mod mounted_file {
        pub use crate::mounted_file::*;
    }
}
