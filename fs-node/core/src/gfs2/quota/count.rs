//! Counts the true usage of every user and group.

use alloc::collections::BTreeMap;

use super::QuotaId;
use crate::gfs2::disk::{BlockState, Dinode, DinodeFlags};
use crate::gfs2::space::{Bitmap, Index};
use crate::gfs2::{Blocks, Corrupt, Error, inode};

/// Counts the blocks of all inodes, including unlinked ones, by user and group. The volume must not change meanwhile. A
/// damaged inode is skipped and reported to `damaged`.
///
/// # Errors
/// [`Error::Corrupt`], [`Error::Io`].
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

/// Adds `times` the inode's blocks to its user and group.
pub(super) fn add(counted: &mut BTreeMap<QuotaId, i64>, inode: &Dinode, times: i64) {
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
