//! A minimal volume, and synthetic filesystem operations on it, for the crash tests of the gfs2 journal.
//!
//! An operation collects the block changes to give to the journal, and the state that the volume must have after them.
//! It fills each block with a *token* that names the operation, so that a test can tell which version survived a crash.
//! A *glock* is a cluster lock, and covers the blocks of one inode or one resource group (an allocation bitmap).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fs_core::gfs2::disk::{
    BlockHeader, BlockKind, Dinode, DinodeFlags, FileType, Geometry, Inum, LogFlags, MAGIC,
    SUPERBLOCK_OFFSET, StatfsChange, Time,
};
use fs_core::gfs2::journal::{Head, Journal};
use fs_core::gfs2::{Block, Changed, Changes, Image, JournalFiles};
use glock_core::{GlockName, GlockType};
use rand::Rng;
use rand::rngs::SmallRng;

/// The number of blocks for files, including their inodes and the bitmap.
pub(crate) const BLOCKS: u64 = 64;
/// The number of inodes that the node changes.
pub(crate) const INODES: u64 = 6;

/// The layout of the test volume.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Layout {
    pub(crate) geometry: Geometry,
    /// The volume's statfs file.
    pub(crate) shared_statfs: u64,
    /// The statfs file in which the node collects its own changes.
    pub(crate) node_statfs: u64,
    /// The first block for files. The inodes come first, and then the bitmap.
    pub(crate) first: u64,
}

/// How a block is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteMode {
    Metadata,
    /// As journaled file data.
    Data,
    /// As file data that bypasses the journal.
    Ordered,
    /// By another node.
    Other,
}

/// A block in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UsedBlock {
    pub(crate) block: Block,
    pub(crate) under: GlockName,
    pub(crate) mode: WriteMode,
}

/// All blocks in use, after one of the operations.
pub(crate) type State = BTreeMap<u64, UsedBlock>;

impl UsedBlock {
    /// Panics if `found` differs from the expected block, and names the operations that wrote each.
    pub(crate) fn assert_matches(&self, found: &Block, number: u64) {
        let writers = |block: &Block| -> BTreeSet<u64> {
            let tokens = block[BlockHeader::BYTES..].chunks_exact(8);
            let tokens = tokens.map(|token| u64::from_be_bytes(token.try_into().expect("8 bytes")));
            tokens.map(|token| token >> 16).collect()
        };
        if *found != self.block {
            let (found, wanted) = (writers(found), writers(&self.block));
            panic!(
                "{:?} block {number} is from {found:?}, not {wanted:?}",
                self.mode
            );
        }
    }
}

impl Layout {
    pub(crate) fn bitmap(&self) -> u64 {
        self.first + INODES
    }

    pub(crate) fn group(&self) -> GlockName {
        GlockName {
            kind: GlockType::Rgrp,
            number: self.bitmap(),
        }
    }

    /// Builds the contents that `operation` writes to block `number`: a repeated token made of both numbers.
    pub(crate) fn block(&self, number: u64, operation: u64, mode: WriteMode) -> Block {
        let token = operation << 16 | number;
        let mut block = token.to_be_bytes().repeat(self.geometry.block_bytes() / 8);
        match mode {
            WriteMode::Metadata => BlockHeader::encode(&mut block, BlockKind::Indirect),
            // Data that starts with the magic number must survive the journal's escaping.
            WriteMode::Data if operation.is_multiple_of(3) => {
                block[..4].copy_from_slice(&MAGIC.to_be_bytes())
            }
            _ => {}
        }
        block.into()
    }
}

/// Makes a volume with a clean journal and the node's inodes.
pub(crate) fn make(random: &mut SmallRng) -> (Layout, Journal, Image, State) {
    let bytes = [512, 1024, 2048, 4096][random.random_range(0..4)];
    let geometry = Geometry::new(bytes).expect("a block size");
    let length = random.random_range(40..200);
    let newest = (random.random_range(0..1000), random.random_range(0..length));
    let (layout, journal, mut image) = lay_out(geometry, BLOCKS, length, newest);
    let mut state = State::new();
    for number in layout.first..=layout.bitmap() {
        let under = match number == layout.bitmap() {
            true => layout.group(),
            false => GlockName::inode(number),
        };
        let block = layout.block(number, 0, WriteMode::Metadata);
        image.write(number, Arc::clone(&block));
        let mode = WriteMode::Metadata;
        state.insert(number, UsedBlock { block, under, mode });
    }
    (layout, journal, image, state)
}

/// Lays out a volume with `blocks` blocks for files and a journal of `length` blocks. The journal's only header has
/// this sequence number and position.
pub(crate) fn lay_out(
    geometry: Geometry,
    blocks: u64,
    length: u32,
    (sequence, position): (u64, u32),
) -> (Layout, Journal, Image) {
    let shared_statfs = (SUPERBLOCK_OFFSET >> geometry.block_shift()) + 1;
    let layout = Layout {
        geometry,
        shared_statfs,
        node_statfs: shared_statfs + 1,
        first: shared_statfs + 2,
    };
    let files = JournalFiles {
        journal: 1,
        statfs: layout.node_statfs,
        quota: 2,
    };
    let address = layout.first + blocks;
    let journal = Journal::new(files, geometry, address, length);
    let mut image = Image::new(geometry, address + u64::from(length));
    for number in [layout.shared_statfs, layout.node_statfs] {
        statfs_inode(number).encode(image.edit(number));
    }
    let head = Head {
        session: 0,
        sequence,
        position,
        tail: 0,
        flags: LogFlags::UNMOUNT,
        written: Time::default(),
        local: None,
    };
    let (number, block) = head.block(&journal);
    image.write(number, block);
    (layout, journal, image)
}

fn statfs_inode(number: u64) -> Dinode {
    Dinode {
        inum: Inum {
            formal: 1,
            address: number,
        },
        mode: FileType::Regular.mode() | 0o600,
        uid: 0,
        gid: 0,
        links: 1,
        size: StatfsChange::BYTES as u64,
        blocks: 1,
        accessed: Time::default(),
        modified: Time::default(),
        changed: Time::default(),
        device: (0, 0),
        goal_metadata: 0,
        goal_data: 0,
        generation: 0,
        flags: DinodeFlags::SYSTEM | DinodeFlags::JDATA,
        payload: 0,
        height: 0,
        depth: 0,
        entries: 0,
        attributes: 0,
    }
}

pub(crate) struct Operation {
    layout: Layout,
    number: u64,
    pub(crate) state: State,
    pub(crate) changes: Changes,
}

impl Operation {
    /// Starts operation `number`. Each one lowers the statfs free count by 1, so that the volume counts the operations.
    pub(crate) fn new(layout: Layout, number: u64, state: State) -> Self {
        let statfs = StatfsChange {
            free: -1,
            ..StatfsChange::default()
        };
        Self {
            layout,
            number,
            state,
            changes: Changes {
                statfs,
                ..Changes::default()
            },
        }
    }

    /// Lists the blocks that a glock covers, each with how it is written.
    pub(crate) fn blocks(&self, under: GlockName) -> Vec<(u64, WriteMode)> {
        let of = self.state.iter().filter(|(_, used)| used.under == under);
        of.map(|(&number, used)| (number, used.mode)).collect()
    }

    /// Writes block `number` under the glock `under`. `mode` selects metadata, journaled data or ordered data.
    pub(crate) fn write(&mut self, number: u64, under: GlockName, mode: WriteMode) {
        let block = self.layout.block(number, self.number, mode);
        let used = UsedBlock { block, under, mode };
        self.state.insert(number, used.clone());
        let UsedBlock { block, under, mode } = used;
        if mode == WriteMode::Ordered {
            self.changes.ordered.insert(number, block);
            return;
        }
        let changed = Changed {
            block,
            under,
            is_data: mode == WriteMode::Data,
        };
        self.changes.blocks.insert(number, changed);
    }

    /// Frees block `number`, and revokes it if it was journaled.
    pub(crate) fn free_block(&mut self, number: u64, mode: WriteMode) {
        self.state.remove(&number);
        self.changes.blocks.remove(&number);
        self.changes.freed.insert(number);
        if mode != WriteMode::Ordered {
            self.changes.revoked.insert(number);
        }
    }
}
