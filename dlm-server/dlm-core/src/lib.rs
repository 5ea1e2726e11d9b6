//! The lock manager as a pure state machine.
//!
//! This crate has no clock, I/O, threads or randomness. [`LockTable::operate`] takes the current time and one
//! operation, and appends the resulting events, which `dlm-server` sends to the clients unchanged. Two tables that have
//! received the same inputs are equal, so a run can be replayed.
//!
//! Read the modules in this order:
//!
//! 1. [`mode`]: the six lock modes and their compatibility matrix.
//! 2. `resource/`: one resource, with its three queues, the grant rule, conversion deadlocks, blocking callbacks and
//!    the value block. The observable behaviour is exactly that of Linux's fs/dlm: tests replay recorded runs of fs/dlm
//!    against this crate.
//! 3. [`table`]: all resources and sessions; it takes an [`operation`] and returns [`outputs`].
//! 4. [`recovery`]: the table of one slot (a shard of the resources) at its master (the server that serves it), rebuilt
//!    after a failure or transferred in a planned move.
//! 5. [`limits`] and [`invariants`]: the table's bounds and consistency checks.
//! 6. [`deadlock`]: the wait-for graph of locks and of the tasks that nodes report, and the choice of a victim.
//!
//! ```
//! use dlm_core::link::{Done, Event, OperationKind};
//! use dlm_core::operation::{Action, Operation};
//! use dlm_core::outputs::Outputs;
//! use dlm_core::{Limits, LockId, LockTable, LockspaceId, Mode, OpId, Owner};
//! use dlm_core::{RequestFlags, ResourceName, SessionId, Status, Tick};
//!
//! let (session, lockspace) = (SessionId(1), LockspaceId(1));
//! let mut table = LockTable::new(Limits::DEFAULT, 1);
//! table.add_session(session);
//! table.open_lockspace(session, lockspace);
//! let action = Action::Single(OperationKind::Request {
//!     lockspace,
//!     lock: LockId(1),
//!     name: ResourceName::new(b"a resource")?,
//!     mode: Mode::Ex,
//!     flags: RequestFlags::empty(),
//!     owner: Owner(0),
//! });
//! let mut out = Outputs::default();
//! table.operate(Tick(5), &Operation { session, op: OpId(1), action }, &mut out);
//! assert!(matches!(
//!     out.events[..],
//!     [(_, Event::Done(Done { status: Status::Granted, mode: Some(Mode::Ex), .. }))]
//! ));
//! # Ok::<(), dlm_core::Refusal>(())
//! ```
#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod call;
pub mod cluster;
mod compat;
pub mod deadlock;
pub mod detail;
pub mod flags;
mod hash;
pub mod ids;
pub mod invariants;
pub mod limits;
pub mod link;
pub mod message;
pub mod mode;
pub mod operation;
pub mod outputs;
pub mod peer;
pub mod recovery;
mod resource;
pub mod scan;
mod slab;
pub mod slot;
pub mod status;
pub mod table;
#[cfg(test)]
mod tests;
pub mod value;
mod view;
mod violation;
mod visible;

pub use flags::{RequestFlags, StatusFlags};
pub use ids::{Epoch, Incarnation, LockId, LockspaceBase, LockspaceId, LogIndex, OpId, Owner};
pub use ids::{ResourceName, ServerId, SessionId, Tick, Token};
pub use limits::Limits;
pub use message::{Input, LockspaceOptions, Output};
pub use mode::Mode;
pub use slot::SlotId;
pub use status::{Refusal, Status};
pub use table::LockTable;
pub use value::{ValueBlock, ValueLength};
pub use visible::visible;
