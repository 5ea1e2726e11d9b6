//! The gfs2 journal: a node writes each operation here first, atomically, and later writes its blocks in place.
//!
//! Each node has a journal of its own, which is a system file used as a circular log. The node writes it in *flushes*.
//! A flush consists of descriptors that list block numbers, copies of those blocks, *revokes* (numbers of blocks whose
//! earlier copies must not be replayed), and last a log *header*, which commits all of it at once. The newest header
//! records the *tail*: the start of the part whose blocks may not be written in place yet.
//!
//! [`look`] finds the newest header, [`replay`] works out which copies to restore, and [`recover`] writes them in
//! place. [`Log`] writes a journal. The format is the kernel's, and recorded volumes show that a replay gives the same
//! result as the kernel's.

pub mod add;
mod commit;
mod fragile;
mod head;
mod layout;
pub mod log;
mod look;
mod map;
mod numbers;
mod recover;
mod replay;
mod store;

pub use commit::commit;
pub use fragile::FragileDisk;
pub use head::Head;
pub use log::Log;
pub use look::look;
pub use map::Journal;
pub use numbers::{numbers, publish, publish_at_once, publish_own};
pub use recover::recover;
pub use replay::{Replay, replay};
pub use store::Store;
