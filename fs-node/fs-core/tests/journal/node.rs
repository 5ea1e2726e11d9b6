//! Crash test of the gfs2 journal. A simulated node interleaves operations, journal flushes, write-backs and releases
//! of glocks (cluster locks) at random, and loses power. After the replay, the volume must match the state after the
//! last durable operation or a later one.

use std::collections::VecDeque;

use fs_core::gfs2::disk::{Geometry, LogFlags, LogHeader, StatfsChange, Time};
use fs_core::gfs2::journal::log::{Flush, Full, Release, Which, WriteBack, invariants};
use fs_core::gfs2::journal::{self, FragileDisk, Journal, Log, Store};
use fs_core::gfs2::space::{Index, Space};
use fs_core::gfs2::{Block, Blocks, Error, Image, Transaction};
use glock_core::GlockName;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;
use rand::{Rng, SeedableRng};

use super::synthetic::{self, BLOCKS, INODES, Layout, Operation, State, UsedBlock, WriteMode};

pub(crate) const NOW: Time = Time {
    seconds: 1,
    nanoseconds: 2,
};

/// How many times the node loses power and restarts in each run.
const CRASHES: u32 = 3;

pub(crate) struct Node {
    /// The layout of the test volume.
    layout: Layout,
    random: SmallRng,
    disk: FragileDisk,
    log: Log,
    /// The volume's state after the last operation known to be durable, and after each later one. Each state has the
    /// number of its flush.
    states: VecDeque<(u64, State)>,
    /// The number of operations up to the first of `states`.
    before: u64,
    /// The flush in progress, and how many of its blocks are written.
    flush: Option<(Flush, usize)>,
    /// The write-backs in progress, each with how many of its blocks are written.
    writes: Vec<(Vec<WriteBack>, usize)>,
    /// The percentage of steps that advance the flush. Flush and write-back steps together are 40 percent.
    flushing: u32,
    /// A glock that another node wants.
    wanted: Option<GlockName>,
}

/// Reads a block from the log if it has one, and otherwise from the disk.
pub(crate) struct View<'a>(pub(crate) &'a Log, pub(crate) &'a FragileDisk);

impl Blocks for View<'_> {
    fn geometry(&self) -> Geometry {
        self.1.geometry()
    }

    fn contains(&self, number: u64) -> bool {
        self.1.contains(number)
    }

    fn read(&self, number: u64, under: GlockName) -> Result<Block, Error> {
        self.0
            .latest(number)
            .map_or_else(|| self.1.read(number, under), Ok)
    }
}

impl Node {
    /// Runs one seed: the node repeatedly works, loses power and is recovered.
    pub(crate) fn run(seed: u64) {
        let mut random = SmallRng::seed_from_u64(seed);
        let (layout, journal, mut image, mut state) = synthetic::make(&mut random);
        let mut before = 0;
        for _ in 0..CRASHES {
            let head = journal::look(&image, &journal).expect("a header");
            let local = journal::numbers(&image, layout.node_statfs).expect("numbers");
            let mut node = Self {
                layout,
                log: Log::new(journal.clone(), &head, local),
                disk: FragileDisk::new(image),
                states: VecDeque::from([(0, state)]),
                before,
                flush: None,
                writes: Vec::new(),
                flushing: random.random_range(5..40),
                wanted: None,
                random,
            };
            let steps = node.random.random_range(1..1500);
            node.disk.cut_after(node.random.random_range(0..1500));
            let worked = (0..steps).try_for_each(|_| node.step());
            if worked.is_ok() && node.random.random_bool(0.5) && node.end().is_ok() {
                assert_eq!(node.states.len(), 1, "every operation is durable");
            }
            let seed = node.random.random();
            image = node.disk.after_cut(seed);
            image = repair(image, &journal, layout.shared_statfs, &mut node.random);
            before = node.compare(&image);
            state = node.states[(before - node.before) as usize].1.clone();
            random = node.random;
        }
    }

    /// Reads the number of completed operations from the statfs counts, checks the volume against that state, and
    /// returns the number.
    fn compare(&self, image: &Image) -> u64 {
        let numbers = |number| journal::numbers(image, number).expect("numbers");
        let done = -(numbers(self.layout.shared_statfs) + numbers(self.layout.node_statfs)).free;
        let done = u64::try_from(done).expect("a number of operations");
        let last = self.before + self.states.len() as u64 - 1;
        assert!((self.before..=last).contains(&done), "{done} of {last}");
        for (&number, used) in &self.states[(done - self.before) as usize].1 {
            let found = image.read(number, used.under).expect("a block");
            used.assert_matches(&found, number);
        }
        done
    }

    fn step(&mut self) -> Result<(), Error> {
        let flushing = 60 + self.flushing;
        match self.random.random_range(0..100) {
            0..30 => self.operate(),
            30..34 => self.publish(),
            34..40 => self.begin_flush(),
            40..42 => self.begin_trim(),
            42..48 => self.write_back(),
            48..50 => {
                let inode =
                    GlockName::inode(self.layout.first + self.random.random_range(0..INODES));
                let any = [inode, self.layout.group()][self.random.random_range(0..2)];
                self.wanted.get_or_insert(any);
            }
            50..60 => self.release(),
            step if (60..flushing).contains(&step) => self.flush()?,
            _ => self.write()?,
        }
        let checked = invariants::check(&self.log);
        checked.unwrap_or_else(|violation| panic!("{violation:?}: {:?}", self.log));
        Ok(())
    }

    fn current(&self) -> &State {
        &self.states.back().expect("the last state").1
    }

    /// Changes an inode and some of its blocks, and may allocate and free some.
    fn operate(&mut self) {
        let inode = self.layout.first + self.random.random_range(0..INODES);
        let under = GlockName::inode(inode);
        if self.wanted == Some(under) {
            return;
        }
        let number = self.before + self.states.len() as u64;
        let mut operation = Operation::new(self.layout, number, self.current().clone());
        let blocks = operation.blocks(under);
        for &(number, mode) in &blocks {
            if number == inode || (mode != WriteMode::Ordered && self.random.random_bool(0.4)) {
                operation.write(number, under, mode);
            }
        }
        let group = self.layout.group();
        if self.wanted != Some(group) && self.random.random_bool(0.6) {
            operation.write(self.layout.bitmap(), group, WriteMode::Metadata);
            for _ in 0..self.random.random_range(0..4) {
                let all = self.layout.first..self.layout.first + BLOCKS;
                let free = all.filter(|at| !operation.state.contains_key(at));
                let mut free = free.filter(|&at| !self.log.is_pending(at));
                // Prefer the first free block, so that freed blocks are soon reused.
                let free = match self.random.random_bool(0.7) {
                    true => free.next(),
                    false => free.choose(&mut self.random),
                };
                if let Some(number) = free {
                    let modes = [WriteMode::Metadata, WriteMode::Data, WriteMode::Ordered];
                    operation.write(number, under, modes[self.random.random_range(0..3)]);
                }
            }
            for &(number, mode) in &blocks {
                if number != inode && self.random.random_bool(0.3) {
                    operation.free_block(number, mode);
                }
            }
        }
        let Operation { state, changes, .. } = operation;
        match self.log.add(changes) {
            Ok(flush) => self.states.push_back((flush, state)),
            Err(Full) => return self.make_room(),
        }
        let view = View(&self.log, &self.disk);
        for (&number, used) in self.current() {
            let read = view.read(number, used.under).expect("a block");
            used.assert_matches(&read, number);
        }
    }

    /// Publishes the node's statfs changes. The sum of the shared and the node's own counts stays the same.
    fn publish(&mut self) {
        let view = View(&self.log, &self.disk);
        let index = Index::default();
        let space = Space::new(&index, &[]);
        let mut transaction = Transaction::new(&view, space, NOW);
        let (all, own) = (self.layout.shared_statfs, self.layout.node_statfs);
        let published = journal::publish_own(&mut transaction, all, own, self.log.local());
        published.expect("valid statfs files");
        let changes = transaction.finish();
        if self.log.add(changes).is_err() {
            self.make_room();
        }
    }

    fn make_room(&mut self) {
        self.begin_flush();
        let all = self.log.to_write_back(Which::All);
        self.writes.push((all, 0));
        self.begin_trim();
    }

    fn begin_flush(&mut self) {
        if self.flush.is_none() {
            let flush = self.log.begin_flush(NOW, LogFlags::NORMAL);
            self.flush = flush.map(|flush| (flush, 0));
        }
    }

    fn begin_trim(&mut self) {
        if self.flush.is_none() {
            let flush = self.log.begin_trim(NOW, LogFlags::NORMAL);
            self.flush = flush.map(|flush| (flush, 0));
        }
    }

    fn write_back(&mut self) {
        let which = match self.random.random_range(0..3) {
            0 => Which::All,
            1 => Which::One(self.layout.group()),
            _ => Which::Oldest(self.random.random_range(1..10)),
        };
        let blocks = self.log.to_write_back(which);
        self.writes.push((blocks, 0));
    }

    /// Advances the flush by one write, in the order of [`Flush::write`].
    fn flush(&mut self) -> Result<(), Error> {
        let Some((flush, done)) = &mut self.flush else {
            return Ok(());
        };
        let first = flush.ordered.iter().chain(&flush.blocks);
        let count = flush.ordered.len() + flush.blocks.len();
        let next = first.chain([&flush.header]).nth(*done);
        if *done == count {
            self.disk.flush()?;
        }
        *done += 1;
        if let Some((number, block)) = next {
            return self.disk.write(*number, block.clone());
        }
        self.disk.flush()?;
        let (flush, _) = self.flush.take().expect("a flush is in progress");
        self.log.flushed(flush);
        let durable = self.log.durable();
        while self
            .states
            .get(1)
            .is_some_and(|&(flush, _)| flush <= durable)
        {
            self.states.pop_front();
            self.before += 1;
        }
        Ok(())
    }

    /// Advances a random write-back by one write.
    fn write(&mut self) -> Result<(), Error> {
        if self.writes.is_empty() {
            return Ok(());
        }
        // Prefer later entries, so that newer write-backs overtake older ones.
        let any = self.random.random_range(0..self.writes.len());
        let any = any.max(self.random.random_range(0..self.writes.len()));
        if self.random.random_bool(0.02) {
            // Simulate a device error during the write-back.
            let (blocks, _) = self.writes.swap_remove(any);
            self.log.not_written_back(&blocks);
            return Ok(());
        }
        let (blocks, done) = &mut self.writes[any];
        if let Some(one) = blocks.get(*done) {
            *done += 1;
            return self.disk.write(one.number, one.block.clone());
        }
        self.disk.flush()?;
        let (blocks, _) = self.writes.swap_remove(any);
        self.log.written_back(blocks);
        Ok(())
    }

    /// Takes one step towards releasing the wanted glock. Once it is released, another node writes under it.
    fn release(&mut self) {
        let Some(wanted) = self.wanted else {
            return;
        };
        match self.log.before_release(wanted) {
            Release::Flush => self.begin_flush(),
            Release::WriteBack => {
                let blocks = self.log.to_write_back(Which::One(wanted));
                self.writes.push((blocks, 0));
            }
            Release::Revoke => {
                if self.log.revoke_all_of(wanted) == Err(Full) {
                    self.make_room();
                }
            }
            Release::Ready => {
                self.wanted = None;
                self.other_node(wanted);
            }
        }
    }

    /// Simulates another node that holds the glock. It overwrites an inode's blocks, or frees its own blocks in the
    /// resource group and allocates some free ones. Its writes must survive any crash of this node.
    fn other_node(&mut self, glock: GlockName) {
        let all = self.layout.first..self.layout.first + BLOCKS;
        let is_group = glock == self.layout.group();
        if is_group {
            for (_, state) in &mut self.states {
                state.retain(|_, used| used.mode != WriteMode::Other);
            }
        }
        let current = self.current();
        let may_write = |number: &u64| match current.get(number) {
            Some(used) => used.under == glock,
            None => is_group,
        };
        let numbers: Vec<u64> = all.filter(may_write).collect();
        let operation = 1 << 32 | self.random.random_range(0..1 << 16);
        for number in numbers {
            if self.random.random_bool(0.6) {
                continue;
            }
            let mode = self.current().get(&number);
            let mode = mode.map_or(WriteMode::Other, |used| used.mode);
            let block = self.layout.block(number, operation, mode);
            self.disk.write_elsewhere(number, block.clone());
            for (_, state) in &mut self.states {
                let (block, under) = (block.clone(), glock);
                state.insert(number, UsedBlock { block, under, mode });
            }
        }
    }

    /// Shuts down cleanly.
    fn end(&mut self) -> Result<(), Error> {
        self.wanted = None;
        while !self.log.is_clean() {
            if self.log.local() != StatfsChange::default() {
                self.publish();
            }
            self.make_room();
            while self.flush.is_some() {
                self.flush()?;
            }
            while !self.writes.is_empty() {
                self.write()?;
            }
        }
        self.log
            .begin_end(NOW, LogFlags::SHUTDOWN)
            .write(&self.disk)
    }
}

/// Writes the selected blocks in place, and waits until they are durable.
pub(crate) fn write_back(log: &mut Log, disk: &FragileDisk, which: Which) -> Result<(), Error> {
    let blocks = log.to_write_back(which);
    for one in &blocks {
        disk.write(one.number, one.block.clone())?;
    }
    disk.flush()?;
    log.written_back(blocks);
    Ok(())
}

/// Moves the journal's tail past the blocks that are written in place.
pub(crate) fn trim(log: &mut Log, disk: &FragileDisk) -> Result<(), Error> {
    if let Some(trim) = log.begin_trim(NOW, LogFlags::NORMAL) {
        trim.write(disk)?;
        log.flushed(trim);
    }
    Ok(())
}

/// Reads the whole journal, as a check of the search by bisection.
fn highest_sequence(blocks: &dyn Blocks, journal: &Journal) -> Option<u64> {
    let headers = (0..journal.length()).filter_map(|position| {
        LogHeader::decode(&journal.read(blocks, position).ok()?)
            .filter(|it| it.position == position)
    });
    headers.map(|it| it.sequence).max()
}

/// Replays the journal, and publishes its node's statfs changes to the statfs file `all`. May cut the power meanwhile,
/// and then starts again.
pub(crate) fn repair(
    mut image: Image,
    journal: &Journal,
    all: u64,
    random: &mut SmallRng,
) -> Image {
    for attempt in 0.. {
        let length = image.length();
        let disk = FragileDisk::new(image);
        let is_cut = attempt < random.random_range(0..4);
        let repaired = (|| {
            let mut head = journal::look(&disk, journal)?;
            assert_eq!(Some(head.sequence), highest_sequence(&disk, journal));
            let replay = journal::replay(&disk, journal, &head, length)?;
            if is_cut {
                // The steps after the last block is written in place matter most.
                let steps = replay.blocks().count() as u64;
                let least = [0, steps][random.random_range(0..2)];
                disk.cut_after(random.random_range(least..steps + 16));
            }
            if !head.is_clean() {
                head = journal::recover(&disk, &replay, NOW, LogFlags::empty())?;
            }
            let index = Index::default();
            let space = Space::new(&index, &[]);
            let mut transaction = Transaction::new(&disk, space, NOW);
            let own = journal.files.statfs;
            let change = journal::numbers(&disk, own)?;
            journal::publish(&mut transaction, all, own, change)?;
            let changes = transaction.finish();
            journal::commit(&disk, journal, &head, changes, NOW, LogFlags::empty())
        })();
        match repaired {
            Ok(()) => return disk.image(),
            Err(Error::Io { .. }) => image = disk.after_cut(random.random()),
            Err(error) => panic!("the journal cannot be replayed: {error}"),
        }
    }
    unreachable!("a replay without a power cut returns")
}
