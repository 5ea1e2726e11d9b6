//! The client's pure state machines: the glock, a cluster lock that a node caches and grants to local holders; the
//! session ([`session`]), which is a client's membership in a cluster of lock servers; and the protocol by which a
//! direct I/O takes several glocks without deadlock ([`direct_io`]).
//!
//! Like every pure crate of the project, it has no clock, no I/O and no threads. To learn about glocks, read [`glock`]
//! (the rules, and how they differ from gfs2's), then [`glock::event`] (the interface), [`glock::transition`] (state
//! changes) and [`glock::demote`] (demotion requests and their deadlines). [`invariants`] lists the conditions that
//! always hold.
#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod direct_io;
pub mod glock;
pub mod invariants;
pub mod limits;
pub mod numbered;
pub mod order;
pub mod session;

pub use dlm_core::Tick;
pub use glock::dump::{GlockDump, GlockFlags, HolderDump};
pub use glock::event::{Failure, HolderId, Input, Message, Output, Release};
pub use glock::flags::HolderFlags;
pub use glock::hold_time::HoldTime;
pub use glock::name::{GlockName, GlockType};
pub use glock::state::State;
pub use glock::value::{GlockValue, VALUE_BYTES};
pub use glock::{Demand, Glock, Holder, Newcomer};
