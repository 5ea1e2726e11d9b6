//! A transaction collects one gfs2 operation's changes to blocks, and keeps them private until the operation completes.
//!
//! An operation reads through its transaction, so only it sees its changes. If it fails, the caller drops the
//! transaction, and nothing has changed. If it succeeds, the transaction becomes [`Changes`], which the journal commits
//! atomically: a crash leaves all of them or none.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use glock_core::GlockName;

use super::disk::{BlockHeader, BlockKind, Dinode, Geometry, StatfsChange, Time};
use super::placement::{Remap, Windows};
use super::space::Space;
use super::{Block, Blocks, Error};

/// An operation in progress. The caller holds the glocks (cluster locks) of everything that it touches. The caller
/// locks inodes beforehand, and resource groups when the operation asks for them ([`Error::Needs`]).
pub struct Transaction<'a> {
    source: &'a dyn Blocks,
    geometry: Geometry,
    now: Time,
    pub(super) space: Space<'a>,
    pub(super) changes: Changes,
    /// An upper bound on the longest free run, in blocks, for each resource group that a search has scanned entirely.
    pub(super) longest: BTreeMap<usize, u32>,
    /// The inodes that this transaction allocated.
    pub(super) new_inodes: BTreeSet<u64>,
    /// The inodes that existed before this transaction, and that it freed.
    pub(super) freed_inodes: Vec<u64>,
    pub(super) inode_goal: Option<u64>,
    pub(super) skipped_generations: u32,
    pub(super) remaps: Vec<Remap>,
    pub(super) windows: Option<&'a Windows>,
    /// The file that most recently got data blocks. Allocations may use this file's window (`placement.rs`).
    pub(super) growing: Option<u64>,
    pub(super) keeps_reserve: bool,
}

/// A block's new version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changed {
    pub block: Block,
    /// The glock that covers the block.
    pub under: GlockName,
    /// Whether the block is journaled file data rather than metadata.
    pub is_data: bool,
}

/// The changes of a completed operation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The blocks to journal.
    pub blocks: BTreeMap<u64, Changed>,
    /// Ordered data: file data that is not journaled, and must be durable in place before the journal commits the rest.
    /// In a newly allocated block, no committed metadata points to it until then.
    pub ordered: BTreeMap<u64, Block>,
    /// Blocks of metadata or journaled data that the operation freed. A replay must not restore any copies that the
    /// journal still has of them.
    pub revoked: BTreeSet<u64>,
    /// All blocks that the operation freed. They must not be reused until it commits, or a crash would leave them with
    /// two owners.
    pub freed: BTreeSet<u64>,
    /// The change in the volume's statfs counts.
    pub statfs: StatfsChange,
}

impl Changes {
    /// Checks whether there are no blocks to journal and no revokes. This ignores ordered data.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.blocks.is_empty() && self.revoked.is_empty()
    }
}

impl<'a> Transaction<'a> {
    /// Begins a transaction at time `now` that reads from `source` and allocates from `space`.
    #[must_use]
    pub fn new(source: &'a dyn Blocks, space: Space<'a>, now: Time) -> Self {
        Self {
            geometry: source.geometry(),
            source,
            now,
            space,
            changes: Changes::default(),
            longest: BTreeMap::new(),
            new_inodes: BTreeSet::new(),
            freed_inodes: Vec::new(),
            inode_goal: None,
            skipped_generations: 0,
            remaps: Vec::new(),
            windows: None,
            growing: None,
            keeps_reserve: false,
        }
    }

    /// Allocates the next new inode in this block if possible, regardless of the operation's own allocation goal.
    pub const fn prefer_inode_block(&mut self, number: u64) {
        self.inode_goal = Some(number);
    }

    /// Skips this many of the resource group's generation numbers before each new inode.
    pub const fn skip_generations(&mut self, count: u32) {
        self.skipped_generations = count;
    }

    /// Keeps the transaction from allocating blocks in the allocation windows of other files.
    pub const fn respect(&mut self, windows: &'a Windows) {
        self.windows = Some(windows);
    }

    /// Keeps the transaction from allocating the last blocks of a resource group, which are its reserve.
    pub const fn keep_reserve(&mut self) {
        self.keeps_reserve = true;
    }

    /// Takes the list of the changes to files' block maps.
    pub fn take_remaps(&mut self) -> Vec<Remap> {
        core::mem::take(&mut self.remaps)
    }

    /// Returns the underlying blocks, without this transaction's changes.
    pub(super) const fn source(&self) -> &'a dyn Blocks {
        self.source
    }

    /// Returns the operation's time, for timestamps.
    #[must_use]
    pub const fn now(&self) -> Time {
        self.now
    }

    /// Estimates the journal blocks that the changes so far need, at 64 revokes per block. A large operation uses this
    /// to split itself into several transactions ([`super::limits`]).
    #[must_use]
    pub fn size(&self) -> usize {
        self.changes.blocks.len() + self.changes.revoked.len() / 64
    }

    /// Returns the existing metadata block `number`, for changing.
    pub fn edit(&mut self, number: u64, under: GlockName) -> Result<&mut [u8], Error> {
        self.change(number, under, false)
    }

    /// Returns the journaled data block `number`, for changing.
    pub fn edit_data(&mut self, number: u64, under: GlockName) -> Result<&mut [u8], Error> {
        self.change(number, under, true)
    }

    /// Writes an inode into its block. The rest of the block, with its pointers or stuffed data, stays unchanged.
    pub fn put_inode(&mut self, inode: &Dinode) -> Result<(), Error> {
        let number = inode.inum.address;
        inode.encode(self.edit(number, GlockName::inode(number))?);
        Ok(())
    }

    fn change(&mut self, number: u64, under: GlockName, is_data: bool) -> Result<&mut [u8], Error> {
        use alloc::collections::btree_map::Entry;
        let changed = match self.changes.blocks.entry(number) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(Changed {
                block: self.source.read(number, under)?,
                under,
                is_data,
            }),
        };
        Ok(Arc::make_mut(&mut changed.block))
    }

    /// Initializes the newly allocated block `number` as metadata of this kind: a header, then zeros.
    pub fn create(&mut self, number: u64, under: GlockName, kind: BlockKind) -> &mut [u8] {
        let block = self.fresh(number, under, false);
        BlockHeader::encode(block, kind);
        block
    }

    /// Initializes the newly allocated block `number` as journaled data, all zeros.
    pub(crate) fn create_data(&mut self, number: u64, under: GlockName) -> &mut [u8] {
        self.fresh(number, under, true)
    }

    fn fresh(&mut self, number: u64, under: GlockName, is_data: bool) -> &mut [u8] {
        self.changes.revoked.remove(&number);
        let block = alloc::vec![0; self.geometry.block_bytes()].into();
        let changed = Changed {
            block,
            under,
            is_data,
        };
        self.changes.blocks.insert(number, changed);
        let changed = self.changes.blocks.get_mut(&number);
        Arc::make_mut(&mut changed.expect("the block was just inserted").block)
    }

    /// Queues ordered data, which bypasses the journal. Use it for a newly allocated block, or for any data block if no
    /// node has the volume mounted.
    ///
    /// # Panics
    /// If `data` is not exactly one block long.
    pub(crate) fn write_ordered(&mut self, number: u64, data: Vec<u8>) {
        assert_eq!(data.len(), self.geometry.block_bytes(), "a whole block");
        self.changes.ordered.insert(number, data.into());
    }

    /// Takes back a block of ordered data. The caller must make sure that it is written before the journal commits.
    pub fn take_ordered(&mut self, number: u64) -> Option<Block> {
        self.changes.ordered.remove(&number)
    }

    /// Lists the inodes that this transaction created. The caller does not hold their glocks yet.
    pub fn new_inodes(&self) -> impl Iterator<Item = u64> + '_ {
        self.new_inodes.iter().copied()
    }

    /// Completes the operation, and returns its changes for the journal.
    #[must_use]
    pub fn finish(self) -> Changes {
        self.changes
    }
}

impl Blocks for Transaction<'_> {
    fn geometry(&self) -> Geometry {
        self.geometry
    }

    fn contains(&self, number: u64) -> bool {
        self.source.contains(number)
    }

    fn count_contained(&self, numbers: Range<u64>) -> u64 {
        self.source.count_contained(numbers)
    }

    fn read_ahead(&self, numbers: &[u64], under: GlockName) {
        // Skip the blocks that this transaction has changed: their contents on the volume are not worth caching.
        let is_unchanged = |number: &u64| {
            !self.changes.blocks.contains_key(number) && !self.changes.ordered.contains_key(number)
        };
        self.source.read_ahead(
            &Vec::from_iter(numbers.iter().copied().filter(is_unchanged)),
            under,
        );
    }

    fn read(&self, number: u64, under: GlockName) -> Result<Block, Error> {
        if let Some(changed) = self.changes.blocks.get(&number) {
            return Ok(Block::clone(&changed.block));
        }
        if let Some(data) = self.changes.ordered.get(&number) {
            return Ok(Block::clone(data));
        }
        self.source.read(number, under)
    }
}

/// Whether a bounded step was the last one, in work that takes several transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Progress {
    /// Commit this step and call again.
    More,
    Done,
}
