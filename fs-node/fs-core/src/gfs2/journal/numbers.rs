//! A gfs2 volume's statfs counts (blocks, free blocks, inodes), and each node's changes to them. To *publish* changes
//! is to add them to the shared counts.
//!
//! Each node counts its own changes, so that allocation needs no cluster-wide lock. The node records them in every log
//! header of its journal, and periodically adds them to the shared statfs file ([`publish_own`]). A replay copies the
//! newest header's counts into the node's own statfs file.

use glock_core::GlockName;

use crate::gfs2::disk::{Dinode, StatfsChange};
use crate::gfs2::{Blocks, Corrupt, Error, Transaction, inode};

/// Reads the statfs file whose inode is `number`: either the volume's counts, or one node's unpublished changes.
pub fn numbers(blocks: &dyn Blocks, number: u64) -> Result<StatfsChange, Error> {
    let file = inode(blocks, number)?;
    if !file.is_stuffed() || file.size < StatfsChange::BYTES as u64 {
        return Err(Corrupt::field(number, "di_size", file.size).into());
    }
    let block = blocks.read(number, GlockName::inode(number))?;
    Ok(StatfsChange::decode(&block, Dinode::BYTES))
}

/// Adds `change` to the shared statfs file `all`, and zeroes the node's statfs file `own`. The caller holds the glocks
/// of both inodes, and the journal that `own` belongs to.
pub fn publish(
    transaction: &mut Transaction<'_>,
    all: u64,
    own: u64,
    change: StatfsChange,
) -> Result<(), Error> {
    let sum = numbers(transaction, all)? + change;
    // Read `own` only to validate it: the loop must not write into an inode that cannot be a statfs file.
    numbers(transaction, own)?;
    for (number, value) in [(all, sum), (own, StatfsChange::default())] {
        let block = transaction.edit(number, GlockName::inode(number))?;
        value.encode(block, Dinode::BYTES);
    }
    Ok(())
}

/// Publishes this node's statfs changes so far. `local` is the count that its log keeps. The transaction subtracts
/// `local` from that count, so the log headers omit it from the next flush on.
///
/// # Errors
/// As [`publish`].
pub fn publish_own(
    transaction: &mut Transaction<'_>,
    all: u64,
    own: u64,
    local: StatfsChange,
) -> Result<(), Error> {
    publish(transaction, all, own, local)?;
    transaction.changes.statfs += -local;
    Ok(())
}

/// Writes this node's unpublished changes `local` into its own statfs file, for a node that has to leave without
/// publishing them. The file is then in the same state as after a replay.
///
/// # Errors
/// As [`publish`].
pub fn store_own(
    transaction: &mut Transaction<'_>,
    own: u64,
    local: StatfsChange,
) -> Result<(), Error> {
    numbers(transaction, own)?;
    local.encode(transaction.edit(own, GlockName::inode(own))?, Dinode::BYTES);
    Ok(())
}

/// Publishes this transaction's own statfs changes, for a caller that has no running log to count them in.
///
/// # Errors
/// As [`publish`].
pub fn publish_at_once(transaction: &mut Transaction<'_>, all: u64, own: u64) -> Result<(), Error> {
    let change = transaction.changes.statfs;
    publish_own(transaction, all, own, change)
}
