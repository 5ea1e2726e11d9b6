//! The interface through which a journal's commit and recovery write blocks to a gfs2 volume.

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

    /// Waits until all earlier writes are durable, so that they survive a power cut.
    ///
    /// # Errors
    /// If the device fails. It is then unknown which writes are durable.
    fn flush(&self) -> Result<(), Self::Error>;
}
