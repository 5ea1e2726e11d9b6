//! Crash test of gfs2 file data. A node changes files through its journal, and loses power at a random point. After the
//! replay, the volume must match the state after one of the node's operations, and pass `fsck.gfs2`.
//!
//! `GLOCKWORK_SEED=7` repeats the run with that seed.

use fs_core::gfs2::disk::{Dinode, LogFlags};
use fs_core::gfs2::journal::log::{Full, Which};
use fs_core::gfs2::journal::{self, FragileDisk, Journal, Log, Store};
use fs_core::gfs2::space::Space;
use fs_core::gfs2::{Blocks, Changes, Error, Progress, Transaction, file, inode};
use glock_core::GlockName;
use glockwork_testing::effort::pick;
use glockwork_testing::seeds;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::BLOCK_SIZES;
use super::model::Model;
use crate::journal::node::{NOW, View, trim, write_back};
use crate::volume::Volume;

const SEEDS: u64 = 12;

struct Node {
    volume: Volume,
    disk: FragileDisk,
    log: Log,
    random: SmallRng,
    /// A file that stores the number of operations so far.
    count: u64,
    /// A file with ordered data, and one with journaled data.
    files: [u64; 2],
    /// For each operation, the number of its flush and the files' expected contents after it.
    states: Vec<(u64, [Model; 2])>,
}

/// An operation on a file, with a start and a length. `Allocate` and `Punch` count in blocks, the others in bytes.
#[derive(Clone, Copy, Debug)]
enum Operation {
    Write(u64, usize),
    Allocate(u64, u64),
    Truncate(u64),
    Punch(u64, u64),
}

/// The blocks to zero on the volume before an operation commits, each with the byte offset to start at.
type Zeros = Vec<(u64, usize)>;

impl Operation {
    fn any(random: &mut SmallRng, block_bytes: u64) -> Self {
        let byte = match random.random_range(0..4) {
            0 => random.random_range(0..block_bytes),
            1 => random.random_range(0..4000 * block_bytes),
            _ => random.random_range(0..60 * block_bytes),
        };
        let block = byte / block_bytes;
        match random.random_range(0..8) {
            0..4 => Self::Write(byte, random.random_range(1..5000)),
            4 => Self::Allocate(block, random.random_range(1..20)),
            5 | 6 => Self::Truncate(byte),
            _ => Self::Punch(block, random.random_range(1..20)),
        }
    }

    fn run(
        self,
        tx: &mut Transaction<'_>,
        inode: &mut Dinode,
        fill: u8,
        model: &mut Model,
    ) -> Result<Zeros, Error> {
        let mut zeros = Vec::new();
        match self {
            Self::Write(offset, length) => {
                let bytes = vec![fill; length];
                let written = file::write(tx, inode, offset, &bytes)?;
                assert_eq!(written, length);
                model.write(offset, &bytes);
            }
            Self::Allocate(first, count) => {
                let blocks = first..first + count;
                let allocated = file::allocate(tx, inode, blocks.clone())?;
                assert_eq!(allocated.end, blocks.end);
                for new in allocated.new {
                    let address = new.address.expect("a place");
                    zeros.extend((address..address + new.length()).map(|number| (number, 0)));
                }
                model.allocate(blocks);
            }
            Self::Truncate(size) => {
                let truncated = file::truncate(tx, inode, size)?;
                assert_eq!(truncated.progress, Progress::Done);
                let stale = truncated.stale.iter();
                zeros.extend(stale.map(|stale| (stale.address, stale.bytes.start)));
                model.truncate(size);
            }
            Self::Punch(first, count) => {
                let blocks = first..first + count;
                let punched = file::punch(tx, inode, blocks.clone())?;
                assert_eq!(punched, Progress::Done);
                model.punch(blocks);
            }
        }
        Ok(zeros)
    }
}

impl Node {
    fn new(mut volume: Volume, mut random: SmallRng) -> Self {
        let count = volume.create_file("count", false);
        let counted = volume.run(|tx| {
            let mut file = inode(tx, count)?;
            file::write(tx, &mut file, 0, &[0; 8])
        });
        assert_eq!(counted, Ok(8));
        let files = [
            volume.create_file("plain", false),
            volume.create_file("journaled", true),
        ];
        let (journal, head) = Self::journal(&volume);
        let disk = FragileDisk::new(volume.image.clone());
        disk.cut_after(random.random_range(0..3000));
        let model = Model::new(volume.superblock.geometry);
        let local = journal::numbers(&volume.image, volume.system.journals[0].statfs);
        Self {
            log: Log::new(journal, &head, local.expect("numbers")),
            volume,
            disk,
            random,
            count,
            files,
            states: vec![(0, [model.clone(), model])],
        }
    }

    fn journal(volume: &Volume) -> (Journal, journal::Head) {
        let journal = Journal::find(&volume.image, volume.system.journals[0]).expect("a journal");
        let head = journal::look(&volume.image, &journal).expect("a header");
        (journal, head)
    }

    /// Runs 150 random steps, or fewer if the power fails.
    fn work(&mut self) -> Result<(), Error> {
        for _ in 0..150 {
            match self.random.random_range(0..10) {
                0..8 => self.operate()?,
                8 => self.flush()?,
                _ => write_back(&mut self.log, &self.disk, Which::All)?,
            }
        }
        Ok(())
    }

    fn operate(&mut self) -> Result<(), Error> {
        let block_bytes = self.disk.geometry().block_bytes() as u64;
        let which = self.random.random_range(0..2);
        let work = Operation::any(&mut self.random, block_bytes);
        loop {
            let (_, mut models) = self.states.last().expect("a state").clone();
            let (changes, zeros) = self.change(which, work, &mut models[which]);
            self.states.push((u64::MAX, models));
            let journaled = which == 1;
            for (number, from) in zeros.into_iter().filter(|_| !journaled) {
                let view = View(&self.log, &self.disk);
                let mut block = view.read(number, GlockName::inode(number))?.to_vec();
                block[from..].fill(0);
                let block = block.into();
                if !self.log.rewrite(number, &block) {
                    self.disk.write(number, block)?;
                }
            }
            match self.log.add(changes) {
                Ok(flush) => {
                    self.states.last_mut().expect("a state").0 = flush;
                    return Ok(());
                }
                Err(Full) => {
                    self.states.pop();
                    self.flush()?;
                    write_back(&mut self.log, &self.disk, Which::All)?;
                    trim(&mut self.log, &self.disk)?;
                }
            }
        }
    }

    /// Builds the changes of an operation, which also updates the operation counter.
    fn change(&self, which: usize, work: Operation, model: &mut Model) -> (Changes, Zeros) {
        let space = Space {
            index: &self.volume.image.index,
            held: &self.volume.groups(),
            is_pending: &|number| self.log.is_pending(number),
        };
        let view = View(&self.log, &self.disk);
        let mut tx = Transaction::new(&view, space, NOW);
        let mut file = inode(&tx, self.files[which]).expect("an inode");
        let done = self.states.len() as u64;
        let zeros = work.run(&mut tx, &mut file, done as u8 | 1, model);
        let zeros = zeros.unwrap_or_else(|error| panic!("{work:?}: {error}"));
        let mut count = inode(&tx, self.count).expect("an inode");
        let counted = file::write(&mut tx, &mut count, 0, &done.to_be_bytes());
        assert_eq!(counted, Ok(8));
        (tx.finish(), zeros)
    }

    fn flush(&mut self) -> Result<(), Error> {
        if let Some(flush) = self.log.begin_flush(NOW, LogFlags::NORMAL) {
            flush.write(&self.disk)?;
            self.log.flushed(flush);
        }
        Ok(())
    }

    /// Replays the journal after the power cut, and compares the files with the recorded states.
    fn check(mut self) {
        let mut volume = self.volume;
        volume.image = self.disk.after_cut(self.random.random());
        let (journal, head) = Self::journal(&volume);
        let disk = FragileDisk::new(volume.image.clone());
        if !head.is_clean() {
            let length = disk.image().length();
            let replay = journal::replay(&disk, &journal, &head, length).expect("a replay");
            journal::recover(&disk, &replay, NOW, LogFlags::empty()).expect("a disk");
        }
        volume.replace(disk.image());
        let own = volume.system.journals[0].statfs;
        let local = journal::numbers(&volume.image, own).expect("numbers");
        let all = volume.system.statfs;
        let published = volume.run(|tx| journal::publish(tx, all, own, local));
        published.expect("valid statfs files");

        let mut count = [0; 8];
        let counted = file::read(&volume.image, &volume.inode(self.count), 0, &mut count);
        assert_eq!(counted, Ok(8));
        let count = u64::from_be_bytes(count) as usize;
        let durable = self.log.durable();
        let first = self.states.iter().rposition(|&(flush, _)| flush <= durable);
        let first = first.expect("a durable state");
        assert!((first..self.states.len()).contains(&count), "{count}");
        let (_, [plain, journaled]) = &self.states[count];
        journaled.check(&volume.image, &volume.inode(self.files[1]));
        // Ordered data may be newer than the metadata that points to it.
        let newer = self.states[first..].iter().map(|(_, [plain, _])| plain);
        let newer: Vec<&Model> = newer.collect();
        plain.check_among(&volume.image, &volume.inode(self.files[0]), &newer);
        volume.check();
    }
}

#[test]
fn a_crash_leaves_files_in_a_consistent_state() {
    let count = pick(SEEDS / 4, SEEDS, SEEDS * 100);
    seeds::run_each(count, "-p fs-core files::crash", |seed| {
        let size = BLOCK_SIZES[seed as usize % BLOCK_SIZES.len()];
        let volume = Volume::make(size);
        let mut node = Node::new(volume, SmallRng::seed_from_u64(seed));
        let worked = node.work();
        assert!(matches!(worked, Ok(()) | Err(Error::Io { .. })));
        node.check();
    });
}
