//! A node's gfs2 quota change file. It holds the node's changes to the block usage of users and groups while they are
//! *unpublished*: not yet added to the quota file that all nodes share.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use glock_core::GlockName;

use super::QuotaId;
use crate::gfs2::disk::{BlockHeader, BlockKind, QuotaChange};
use crate::gfs2::limits::TRANSACTION_BLOCKS_MAX;
use crate::gfs2::{Blocks, Corrupt, Error, Transaction, file, inode};

/// A node's unpublished quota changes, each in its own slot of a system file. The owner of this value holds the cluster
/// locks of the file and of the associated journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pending {
    file: u64,
    /// The file's blocks.
    blocks: Vec<u64>,
    /// Slots per block.
    per_block: usize,
    changes: BTreeMap<QuotaId, ChangeSlot>,
    /// The free slots below `unused`.
    free: BTreeSet<usize>,
    /// The first slot that was never used.
    unused: usize,
    duplicates: Vec<Duplicate>,
}

/// A second entry for a user or group that already has an entry earlier in the file. As in the kernel
/// (`gfs2_quota_init`), only the first entry counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Duplicate {
    pub id: QuotaId,
    /// Its position in the file, in entries.
    pub slot: usize,
    block: u64,
}

impl Duplicate {
    /// Returns the error that reports the duplicate as damage to the volume.
    #[must_use]
    pub fn corrupt(&self) -> Corrupt {
        Corrupt::field(self.block, "qc_id", self.id.id.into())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ChangeSlot {
    at: usize,
    change: i64,
}

impl Pending {
    /// How many duplicates one transaction may erase. The limit assumes that each duplicate lies in a different block.
    pub const ERASED_MAX: usize = TRANSACTION_BLOCKS_MAX / 2;

    /// Reads the file whose inode is `file`.
    pub fn read(blocks: &dyn Blocks, file: u64) -> Result<Self, Error> {
        let geometry = blocks.geometry();
        let bytes = geometry.block_bytes();
        let dinode = inode(blocks, file)?;
        let length = dinode.size.div_ceil(bytes as u64);
        let mut numbers = Vec::new();
        for extent in file::extents(blocks, &dinode, 0..length) {
            let extent = extent?;
            let hole = || Corrupt::pointer(file, 0);
            let first = extent.address.ok_or_else(hole)?;
            numbers.extend(first..first + extent.length());
        }
        let mut pending = Self {
            file,
            blocks: numbers,
            per_block: (bytes - BlockHeader::BYTES) / QuotaChange::BYTES,
            changes: BTreeMap::new(),
            free: BTreeSet::new(),
            unused: 0,
            duplicates: Vec::new(),
        };
        for (nth, &number) in pending.blocks.iter().enumerate() {
            let block = blocks.read_kind(number, GlockName::inode(file), BlockKind::QuotaChange)?;
            for within in 0..pending.per_block {
                let at = nth * pending.per_block + within;
                let found = QuotaChange::decode(&block, offset(within));
                if found.change == 0 {
                    continue;
                }
                let id = QuotaId {
                    id: found.id,
                    is_group: !found.user,
                };
                let slot = ChangeSlot {
                    at,
                    change: found.change,
                };
                if pending.changes.contains_key(&id) {
                    pending.duplicates.push(Duplicate {
                        id,
                        slot: at,
                        block: number,
                    });
                    continue;
                }
                pending.changes.insert(id, slot);
                pending.free.extend(pending.unused..at);
                pending.unused = at + 1;
            }
        }
        Ok(pending)
    }

    /// Lists the entries that [`Self::read`] skipped. Erase them before the first [`Self::add`]: a duplicate would
    /// count once the entry before it is gone.
    #[must_use]
    pub fn duplicates(&self) -> &[Duplicate] {
        &self.duplicates
    }

    /// Erases up to [`Self::ERASED_MAX`] of the [`Self::duplicates`] from the file.
    pub fn erase(
        &self,
        transaction: &mut Transaction<'_>,
        duplicates: &[Duplicate],
    ) -> Result<(), Error> {
        for duplicate in duplicates {
            let block = transaction.edit(duplicate.block, GlockName::inode(self.file))?;
            QuotaChange::default().encode(block, offset(duplicate.slot % self.per_block));
        }
        Ok(())
    }

    /// Returns the unpublished change for `id`, in blocks.
    #[must_use]
    pub fn change(&self, id: QuotaId) -> i64 {
        self.changes.get(&id).map_or(0, |slot| slot.change)
    }

    /// Lists all unpublished changes.
    pub fn changes(&self) -> impl Iterator<Item = (QuotaId, i64)> {
        self.changes.iter().map(|(&id, slot)| (id, slot.change))
    }

    /// Adds changes both in memory and in the transaction. The caller must commit it, or `self` no longer matches the
    /// file.
    ///
    /// # Errors
    /// [`Error::NoSpace`] if the file has too few free slots, in which case nothing changes; [`Error::Corrupt`],
    /// [`Error::Io`].
    pub fn add(
        &mut self,
        transaction: &mut Transaction<'_>,
        more: &BTreeMap<QuotaId, i64>,
    ) -> Result<(), Error> {
        let new = more.keys().filter(|&id| !self.changes.contains_key(id));
        let slots = self.blocks.len() * self.per_block;
        if new.count() > self.free.len() + slots - self.unused {
            return Err(Error::NoSpace);
        }
        for (&id, &more) in more {
            let slot = match self.changes.get(&id) {
                Some(&slot) => slot,
                None => ChangeSlot {
                    at: self.allocate_slot(),
                    change: 0,
                },
            };
            let change = slot.change.wrapping_add(more);
            let number = self.blocks[slot.at / self.per_block];
            let block = transaction.edit(number, GlockName::inode(self.file))?;
            let now = match change {
                0 => QuotaChange::default(),
                _ => QuotaChange {
                    change,
                    user: !id.is_group,
                    id: id.id,
                },
            };
            now.encode(block, offset(slot.at % self.per_block));
            if change == 0 {
                self.changes.remove(&id);
                self.free.insert(slot.at);
            } else {
                self.changes.insert(id, ChangeSlot { change, ..slot });
            }
        }
        Ok(())
    }

    fn allocate_slot(&mut self) -> usize {
        self.free.pop_first().unwrap_or_else(|| {
            self.unused += 1;
            self.unused - 1
        })
    }
}

/// Returns a slot's byte offset in its block.
const fn offset(within: usize) -> usize {
    BlockHeader::BYTES + within * QuotaChange::BYTES
}
