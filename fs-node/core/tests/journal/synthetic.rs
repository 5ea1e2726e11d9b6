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
pub(crate) struct Places {
    pub(crate) geometry: Geometry,
    /// The volume's statfs file.
    pub(crate) all: u64,
    /// The node's own statfs file.
    pub(crate) own: u64,
    /// The first block for files. The inodes come first, and then the bitmap.
    pub(crate) first: u64,
}

/// How a block is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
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
pub(crate) struct Used {
    pub(crate) block: Block,
    pub(crate) under: GlockName,
    pub(crate) way: Way,
}

/// All blocks in use, after one of the operations.
pub(crate) type State = BTreeMap<u64, Used>;

impl Used {
    /// Panics if `found` differs from the expected block, and names the operations that wrote each.
    pub(crate) fn expect(&self, found: &Block, number: u64) {
        let writers = |block: &Block| -> BTreeSet<u64> {
            let tokens = block[BlockHeader::BYTES..].chunks_exact(8);
            let tokens = tokens.map(|token| u64::from_be_bytes(token.try_into().expect("8 bytes")));
            tokens.map(|token| token >> 16).collect()
        };
        if *found != self.block {
            let (found, wanted) = (writers(found), writers(&self.block));
            panic!(
                "{:?} block {number} is from {found:?}, not {wanted:?}",
                self.way
            );
        }
    }
}

impl Places {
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
    pub(crate) fn block(&self, number: u64, operation: u64, way: Way) -> Block {
        let token = operation << 16 | number;
        let mut block = token.to_be_bytes().repeat(self.geometry.block_bytes() / 8);
        match way {
            Way::Metadata => BlockHeader::encode(&mut block, BlockKind::Indirect),
            // Data that starts with the magic number must survive the journal's escaping.
            Way::Data if operation.is_multiple_of(3) => {
                block[..4].copy_from_slice(&MAGIC.to_be_bytes())
            }
            _ => {}
        }
        block.into()
    }
}

/// Makes a volume with a clean journal and the node's inodes.
pub(crate) fn make(random: &mut SmallRng) -> (Places, Journal, Image, State) {
    let bytes = [512, 1024, 2048, 4096][random.random_range(0..4)];
    let geometry = Geometry::new(bytes).expect("a block size");
    let length = random.random_range(40..200);
    let newest = (random.random_range(0..1000), random.random_range(0..length));
    let (places, journal, mut image) = lay_out(geometry, BLOCKS, length, newest);
    let mut state = State::new();
    for number in places.first..=places.bitmap() {
        let under = match number == places.bitmap() {
            true => places.group(),
            false => GlockName::inode(number),
        };
        let block = places.block(number, 0, Way::Metadata);
        image.write(number, Arc::clone(&block));
        let way = Way::Metadata;
        state.insert(number, Used { block, under, way });
    }
    (places, journal, image, state)
}

/// Lays out a volume with `blocks` blocks for files and a journal of `length` blocks. The journal's only header has
/// this sequence number and position.
pub(crate) fn lay_out(
    geometry: Geometry,
    blocks: u64,
    length: u32,
    (sequence, position): (u64, u32),
) -> (Places, Journal, Image) {
    let all = (SUPERBLOCK_OFFSET >> geometry.block_shift()) + 1;
    let places = Places {
        geometry,
        all,
        own: all + 1,
        first: all + 2,
    };
    let files = JournalFiles {
        journal: 1,
        statfs: places.own,
        quota: 2,
    };
    let address = places.first + blocks;
    let journal = Journal::new(files, geometry, address, length);
    let mut image = Image::new(geometry, address + u64::from(length));
    for number in [places.all, places.own] {
        numbers(number).encode(image.edit(number));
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
    (places, journal, image)
}

/// Builds the inode of a statfs file.
fn numbers(number: u64) -> Dinode {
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
    places: Places,
    number: u64,
    pub(crate) state: State,
    pub(crate) changes: Changes,
}

impl Operation {
    /// Starts operation `number`. Each one lowers the statfs free count by 1, so that the volume counts the operations.
    pub(crate) fn new(places: Places, number: u64, state: State) -> Self {
        let statfs = StatfsChange {
            free: -1,
            ..StatfsChange::default()
        };
        Self {
            places,
            number,
            state,
            changes: Changes {
                statfs,
                ..Changes::default()
            },
        }
    }

    /// Lists the blocks that a glock covers, each with how it is written.
    pub(crate) fn blocks(&self, under: GlockName) -> Vec<(u64, Way)> {
        let of = self.state.iter().filter(|(_, used)| used.under == under);
        of.map(|(&number, used)| (number, used.way)).collect()
    }

    /// Writes block `number` under the glock `under`. `way` selects metadata, journaled data or ordered data.
    pub(crate) fn write(&mut self, number: u64, under: GlockName, way: Way) {
        let block = self.places.block(number, self.number, way);
        let used = Used { block, under, way };
        self.state.insert(number, used.clone());
        let Used { block, under, way } = used;
        if way == Way::Ordered {
            self.changes.ordered.insert(number, block);
            return;
        }
        let changed = Changed {
            block,
            under,
            is_data: way == Way::Data,
        };
        self.changes.blocks.insert(number, changed);
    }

    /// Frees block `number`, and revokes it if it was journaled.
    pub(crate) fn give_back(&mut self, number: u64, way: Way) {
        self.state.remove(&number);
        self.changes.blocks.remove(&number);
        self.changes.freed.insert(number);
        if way != Way::Ordered {
            self.changes.revoked.insert(number);
        }
    }
}
