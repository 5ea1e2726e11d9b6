//! Counts the block usage of users and groups for gfs2's quotas: on the whole volume, and as one operation changes it.

use alloc::collections::BTreeMap;

use glock_core::GlockName;

use super::QuotaId;
use crate::gfs2::disk::{BlockHeader, BlockKind, BlockState, Dinode, DinodeFlags};
use crate::gfs2::space::{Bitmap, Index};
use crate::gfs2::{Blocks, Corrupt, Error, Transaction, inode};

/// Counts the blocks of all inodes, including unlinked ones, by user and group. The volume must not change meanwhile. A
/// damaged inode is skipped and reported to `damaged`.
pub fn count(
    blocks: &dyn Blocks,
    index: &Index,
    mut damaged: impl FnMut(Corrupt),
) -> Result<BTreeMap<QuotaId, i64>, Error> {
    let mut counted = BTreeMap::new();
    for (at, group) in index.groups().iter().enumerate() {
        let bitmap = Bitmap::new(*group, blocks.geometry());
        for part in (0..bitmap.parts()).map(|nth| bitmap.part(nth)) {
            let bits = blocks.read(part.block, index.glock(at))?;
            for state in [BlockState::Dinode, BlockState::Unlinked] {
                let mut rest = part.blocks.clone();
                while let Some(found) = part.find(&bits, rest.clone(), state) {
                    rest.start = found + 1;
                    match inode(blocks, group.data_start + u64::from(found)) {
                        Ok(inode) => add(&mut counted, &inode, 1),
                        Err(Error::Corrupt(corrupt)) => damaged(corrupt),
                        Err(error) => return Err(error),
                    }
                }
            }
        }
    }
    Ok(counted)
}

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

/// Adds `times` the inode's blocks to its user and group.
fn add(counted: &mut BTreeMap<QuotaId, i64>, inode: &Dinode, times: i64) {
    for id in owners(inode) {
        let blocks = counted.entry(id).or_default();
        *blocks = blocks.saturating_add(times.saturating_mul(inode.blocks.cast_signed()));
    }
}

/// Lists the quotas that an inode is charged to: none for a system file.
fn owners(inode: &Dinode) -> impl Iterator<Item = QuotaId> + use<> {
    let owners = [QuotaId::user(inode.uid), QuotaId::group(inode.gid)];
    let is_system = inode.flags.contains(DinodeFlags::SYSTEM);
    owners.into_iter().filter(move |_| !is_system)
}
