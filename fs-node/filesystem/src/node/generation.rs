//! Reads and raises the volume's generation ([`fs_core::gfs2::generation`]) on the device that a node has open.

use std::io;

use fs_core::gfs2::generation::Marks;

use super::Node;
use crate::locked;
use crate::store::{Store, write_blocks};
use crate::volume::Uncached;

pub fn read(node: &Node, id: u64) -> io::Result<u64> {
    let volume = &node.inner.filesystem.volume;
    let blocks = Uncached::new(volume);
    let marks = Marks::find(&blocks, volume.superblock().master.address);
    marks
        .and_then(|it| it.generation(id))
        .map_err(io::Error::other)
}

/// Makes a higher generation durable. Waits while the volume is frozen.
pub fn write(node: &Node, id: u64, generation: u64) -> io::Result<()> {
    let (filesystem, has_journal) = (&node.inner.filesystem, locked(&node.inner.has_journal));
    if !*has_journal {
        return Err(io::Error::other("the node has left"));
    }
    let (volume, journal) = (&filesystem.volume, node.inner.mounted.journal());
    // The mark shares its block with the journal's write counter.
    let _counter = volume.device().lock_counter();
    let blocks = Uncached::new(volume);
    let marks = Marks::find(&blocks, volume.superblock().master.address);
    let (number, block) = marks
        .and_then(|it| it.raised(journal, id, generation))
        .map_err(io::Error::other)?;
    write_blocks(volume.device(), block.len(), [(number, &block)])?;
    // A device may report lost writes only to the first flush, so no later `fsync` must succeed.
    volume.device().flush().inspect_err(|error| {
        let why = format!("the device cannot be flushed: {error}");
        filesystem.retirement.withdraw(volume, &why);
    })
}

/// Returns a number that grows with each of the node's changes to files.
#[must_use]
pub fn changes(node: &Node) -> u64 {
    node.inner.filesystem.volume.activity()
}

/// Counts the freezes that have ended.
#[must_use]
pub fn thaws(node: &Node) -> u64 {
    node.inner.filesystem.volume.device().barrier.openings()
}
