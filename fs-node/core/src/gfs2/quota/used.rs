//! An operation's effect on quota usage.

use alloc::collections::BTreeMap;

use glock_core::GlockName;

use super::QuotaId;
use super::count::add;
use crate::gfs2::disk::{BlockHeader, BlockKind, Dinode};
use crate::gfs2::{Error, Transaction};

/// Returns the transaction's change in block usage for each user and group.
///
/// It compares the inodes before and after, so it works for any operation.
pub fn used(transaction: &Transaction<'_>) -> Result<BTreeMap<QuotaId, i64>, Error> {
    let mut used = BTreeMap::new();
    let inodes = transaction.changes.blocks.iter();
    let inodes = inodes.filter(|&(&number, changed)| {
        changed.under == GlockName::inode(number)
            && BlockHeader::expect(&changed.block, number, BlockKind::Dinode).is_ok()
    });
    for (&number, changed) in inodes {
        let now = Dinode::decode(&changed.block, number)?;
        add(&mut used, &now, 1);
        // A new inode's block previously held no inode, or a deleted one.
        if !transaction.new_inodes.contains(&number) {
            let before = transaction.source().read(number, changed.under)?;
            add(&mut used, &Dinode::decode(&before, number)?, -1);
        }
    }
    for &number in &transaction.freed_inodes {
        let before = transaction
            .source()
            .read(number, GlockName::inode(number))?;
        add(&mut used, &Dinode::decode(&before, number)?, -1);
    }
    used.retain(|_, blocks| *blocks != 0);
    Ok(used)
}
