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
mod map;
mod numbers;
mod replay;
mod search;

pub use commit::commit;
pub use fragile::FragileDisk;
pub use head::{Head, look};
pub use log::Log;
pub use map::Journal;
pub use numbers::{numbers, publish, publish_at_once, publish_own, store_own};
pub use replay::{Replay, recover, replay};

use crate::gfs2::{Block, Blocks, Error};

/// A volume whose blocks can be written in place, bypassing any block cache.
///
/// Until [`Store::flush`] returns, writes may reach the disk in any order, and may be torn.
pub trait Store: Blocks {
    type Error;

    /// Converts `source` to this store's error type.
    fn error(&self, source: Error) -> Self::Error;

    /// Writes a block. Later reads return the new contents.
    ///
    /// # Errors
    /// If the device fails.
    fn write(&self, number: u64, block: Block) -> Result<(), Self::Error>;

    /// Writes different blocks, which are sorted by number, in any order.
    ///
    /// # Errors
    /// If the device fails. Any of the blocks may then have been written.
    fn write_batch(&self, blocks: &[(u64, Block)]) -> Result<(), Self::Error> {
        blocks
            .iter()
            .try_for_each(|(number, block)| self.write(*number, block.clone()))
    }

    /// Waits until all earlier writes are durable, so that they survive a power failure.
    ///
    /// # Errors
    /// If the device fails. It is then unknown which writes are durable.
    fn flush(&self) -> Result<(), Self::Error>;
}
