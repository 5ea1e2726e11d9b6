//! The expected state of the files in the durability tests. `ExpectedState` changes files through a mount, and records
//! outside the volume which changes were acknowledged as durable. Later it compares the files with that record, and
//! reports each mismatch as a *finding*.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::thread::sleep;
use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;
use rustix::fs::{FallocateFlags, FlockOperation, fallocate, flock, fstatfs, syncfs};

use super::slot::{
    BLOCK_SECTORS, DIRECTORIES, GARBAGE, SECTOR_BYTES, SLOTS, Slot, bytes, stamps_of,
};
use crate::deep::{Aligned, Way, at_once};

// The lengths of the `ExpectedState`'s fields `batch`, `ends`, `logs` and `databases`.
const BATCH: usize = 16;
const ENDS: usize = 10;
const LOGS: usize = 2;
const DATABASES: usize = 3;
const DATABASE_BLOCKS: usize = 8;
/// Enough for the device to zero a preallocated file.
const IMAGE_BLOCKS: usize = 48;

/// The stamps of each acknowledged record of a file to which all nodes append at once.
type Log = Mutex<Vec<Range<u64>>>;

pub(super) struct ExpectedState {
    slots: Vec<Mutex<Slot>>,
    /// Small files that [`Self::rewrite_batch`] dirties all at once, to cause a long write-back.
    batch: Vec<Mutex<Slot>>,
    /// Files whose ends are checked. A crash may keep an append's bytes but lose its new size. Those bytes must not
    /// reappear when the file is extended later. See [`Self::append_to_ends`] and [`Self::extend_ends`].
    ends: Vec<Mutex<Slot>>,
    /// Files that only [`Self::overwrite_database`] changes.
    databases: Vec<Mutex<Slot>>,
    logs: [Log; LOGS],
    stamps: AtomicU64,
    /// How many of the `METHODS` the writers use.
    methods: usize,
    /// How many changes were acknowledged.
    pub(super) changes: AtomicUsize,
    /// How many times the writers got each error.
    pub(super) errors: Mutex<BTreeMap<String, usize>>,
    pub(super) findings: Mutex<Vec<String>>,
}

/// A way to make a write durable: flags for `open`, and a call after the write.
type Method = (i32, fn(&File) -> io::Result<Covers>);

/// What a method makes durable.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Covers {
    File,
    /// The file, and the names in all directories.
    Mount,
}

/// The methods that work on every mount come first.
const METHODS: [Method; 7] = [
    (0, |file| file.sync_data().map(|()| Covers::File)),
    (0, |file| file.sync_all().map(|()| Covers::File)),
    (libc::O_DSYNC, |_| Ok(Covers::File)),
    (libc::O_SYNC, |_| Ok(Covers::File)),
    (libc::O_DIRECT, |file| {
        file.sync_data().map(|()| Covers::File)
    }),
    (0, |file| sync_mount(file, || Ok(syncfs(file)?))),
    (0, |file| {
        sync_mount(file, || {
            rustix::fs::sync();
            Ok(())
        })
    }),
];
const METHODS_OF_EVERY_MOUNT: usize = 5;

/// How many changes `sync` and `syncfs` have acknowledged.
pub(super) static MOUNT_SYNCS: AtomicUsize = AtomicUsize::new(0);

/// Runs `sync` or `syncfs`. `sync` reports no errors, and an older kernel reports an error of `syncfs` to only one
/// caller. So the changes count as acknowledged only if the mount has not failed. That check flushes nothing.
fn sync_mount(file: &File, call: impl FnOnce() -> io::Result<()>) -> io::Result<Covers> {
    call()?;
    fstatfs(file)?;
    MOUNT_SYNCS.fetch_add(1, SeqCst);
    Ok(Covers::Mount)
}

fn read(path: &Path) -> io::Result<Option<Vec<u64>>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(stamps_of(&bytes))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    Ok(fallocate(file, FallocateFlags::empty(), 0, bytes)?)
}

fn allocate_ahead(file: &File, end: u64) -> io::Result<()> {
    Ok(fallocate(file, FallocateFlags::KEEP_SIZE, end, 16 << 10)?)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.parent().expect("a directory"))?.sync_all()
}

impl Slot {
    /// Writes from sector `at` on. Creates the file if necessary.
    fn write(
        &mut self,
        root: &Path,
        name: usize,
        at: usize,
        stamps: Range<u64>,
        (flags, sync): Method,
    ) -> io::Result<()> {
        let (path, is_new) = (root.join(&self.names[name]), self.sectors(name).is_none());
        self.change(self.written(name, at, stamps.clone()), || {
            let mut options = File::options();
            options.write(true).create_new(is_new).custom_flags(flags);
            let file = options.open(&path)?;
            file.write_all_at(&bytes(stamps), (at * SECTOR_BYTES) as u64)?;
            match sync(&file)? {
                Covers::File if is_new => sync_parent(&path),
                _ => Ok(()),
            }
        })
    }

    /// Overwrites whole blocks within a file, from sector `at` on, with a direct request for each and all at once.
    fn write_deep(
        &mut self,
        root: &Path,
        name: usize,
        at: usize,
        stamps: Range<u64>,
    ) -> io::Result<()> {
        let (path, state) = (
            root.join(&self.names[name]),
            self.written(name, at, stamps.clone()),
        );
        let bytes = bytes(stamps);
        let pages = bytes.as_chunks().0.iter().copied().map(Aligned).collect();
        self.change(state, || {
            let file = File::options()
                .write(true)
                .custom_flags(libc::O_DIRECT)
                .open(path)?;
            let written = at_once(&file, (Way::Write, at / BLOCK_SECTORS), pages, || ())?;
            assert_eq!(written, bytes.len());
            file.sync_data()
        })
    }

    /// Resizes an existing file to a number of sectors. `call` gets the size in bytes.
    fn resize(
        &mut self,
        root: &Path,
        name: usize,
        sectors: usize,
        (flags, sync): Method,
        call: impl FnOnce(&File, u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let path = root.join(&self.names[name]);
        self.change(self.resized(name, sectors), || {
            let file = File::options().write(true).custom_flags(flags).open(path)?;
            call(&file, (sectors * SECTOR_BYTES) as u64)?;
            sync(&file).map(drop)
        })
    }

    /// Renames a file to the slot's other name, which may replace a file.
    fn rename(&mut self, root: &Path, name: usize) -> io::Result<()> {
        let [from, to] = [name, 1 - name].map(|name| root.join(&self.names[name]));
        self.change(self.renamed(name), || {
            fs::rename(&from, &to)?;
            sync_parent(&from).and_then(|()| sync_parent(&to))
        })
    }

    fn remove(&mut self, root: &Path, name: usize) -> io::Result<()> {
        let path = root.join(&self.names[name]);
        self.change(self.removed(name), || {
            fs::remove_file(&path).and_then(|()| sync_parent(&path))
        })
    }
}

impl ExpectedState {
    pub(super) fn new() -> Self {
        let batch = |slot: usize| [0, 1].map(|name| format!("batch/slot{slot}.{name}"));
        let end = |slot: usize| [0, 1].map(|name| format!("batch/end{slot}.{name}"));
        let database = |slot: usize| [0, 1].map(|name| format!("batch/database{slot}.{name}"));
        Self {
            slots: Slot::shared(),
            batch: (0..BATCH).map(batch).map(Slot::new).collect(),
            ends: (0..ENDS).map(end).map(Slot::new).collect(),
            databases: (0..DATABASES).map(database).map(Slot::new).collect(),
            logs: Default::default(),
            stamps: AtomicU64::new(1),
            methods: METHODS_OF_EVERY_MOUNT,
            changes: AtomicUsize::new(0),
            errors: Mutex::default(),
            findings: Mutex::default(),
        }
    }

    /// Works like [`Self::new`] for mounts with a sync device, whose writers also rely on `sync` and `syncfs`.
    pub(super) fn with_sync() -> Self {
        Self {
            methods: METHODS.len(),
            ..Self::new()
        }
    }

    fn directories() -> impl Iterator<Item = String> {
        let shared = (0..DIRECTORIES).map(|number| format!("shared{number}"));
        shared.chain(["batch".into()])
    }

    fn new_stamps(&self, count: u64) -> Range<u64> {
        let first = self.stamps.fetch_add(count, SeqCst);
        first..first + count
    }

    /// Records a finding, which fails the test.
    pub(super) fn report(&self, finding: String) {
        println!("FOUND: {finding}");
        self.findings.lock().unwrap().push(finding);
    }

    pub(super) fn has_findings(&self) -> bool {
        !self.findings.lock().unwrap().is_empty()
    }

    /// Makes the directories, the logs and the batch. It can be repeated after a failure.
    pub(super) fn prepare(&self, root: &Path) -> io::Result<()> {
        Self::directories().try_for_each(|name| fs::create_dir_all(root.join(name)))?;
        (0..LOGS).try_for_each(|log| fs::write(root.join(format!("log{log}")), ""))?;
        File::open(root)?.sync_all()?;
        for slot in &self.batch {
            let slot = &mut slot.lock().unwrap();
            self.check(root, slot)?;
            // Only the first file is rewritten later. The second lies between its inode and the next slot's, so that
            // the node cannot write several dirty inodes back in one request.
            for name in [0, 1] {
                slot.write(root, name, 0, self.new_stamps(1), METHODS[0])?;
            }
        }
        Ok(())
    }

    /// Compares a slot with the volume. After a failed call, the files' actual state becomes the expected one.
    fn check(&self, root: &Path, slot: &mut Slot) -> io::Result<()> {
        let paths = slot.names.each_ref().map(|name| root.join(name));
        let found = [read(&paths[0])?, read(&paths[1])?];
        if found == slot.acknowledged && slot.attempted.is_none() {
            return Ok(());
        }
        // The kernel's cache outlives a daemon's lease, so the reads may be stale. A sync fails on such a node, and the
        // comparison is then skipped.
        for (path, file) in paths.iter().zip(&found) {
            if file.is_some() {
                File::open(path)?.sync_all()?;
            }
            sync_parent(path)?;
        }
        if let Err(finding) = slot.accept(found) {
            self.report(finding);
        }
        Ok(())
    }

    /// Makes one random change through the mount on `root`.
    pub(super) fn work(&self, root: &Path, random: &mut StdRng) -> io::Result<()> {
        let how = METHODS[random.random_range(0..self.methods)];
        let result = match self.slots[random.random_range(0..SLOTS)].try_lock() {
            Ok(mut slot) if random.random_ratio(4, 5) => self.change(root, &mut slot, how, random),
            _ => self.append(root, how, random),
        };
        match &result {
            Ok(()) => _ = self.changes.fetch_add(1, SeqCst),
            Err(error) => {
                let mut errors = self.errors.lock().unwrap();
                *errors.entry(error.to_string()).or_default() += 1;
            }
        }
        result
    }

    /// Checks a slot, and then writes, resizes, renames or removes one of its files at random.
    fn change(
        &self,
        root: &Path,
        slot: &mut Slot,
        how: Method,
        random: &mut StdRng,
    ) -> io::Result<()> {
        self.check(root, slot)?;
        let name = random.random_range(0..2);
        // Sizes that fit within an inode, within a block or two, and across many.
        let most = [4, 4, 16, 16, 200][random.random_range(0..5)];
        let stamps = self.new_stamps(random.random_range(1..=most));
        match (slot.sectors(name), random.random_range(0..11)) {
            (None, _) => slot.write(root, name, 0, stamps, how),
            (Some(_), 0) => slot.remove(root, name),
            (Some(_), 1 | 2) => slot.rename(root, name),
            (Some(end), 3) => slot.write(root, name, end, stamps, how),
            (Some(end), 4) => {
                slot.resize(root, name, random.random_range(0..=end), how, File::set_len)
            }
            (Some(end), 5) => slot.resize(root, name, end, how, allocate_ahead),
            (Some(end), 6) => self.extend(root, slot, (name, end), how, random),
            (Some(end), 7 | 8) => self.use_as_image(root, slot, (name, end), random),
            (Some(end), _) => slot.write(root, name, random.random_range(0..=end), stamps, how),
        }
    }

    /// Gives a small file the size of an image, thin or preallocated, and writes to it at depth 16.
    fn use_as_image(
        &self,
        root: &Path,
        slot: &mut Slot,
        (name, end): (usize, usize),
        random: &mut StdRng,
    ) -> io::Result<()> {
        const SECTORS: usize = IMAGE_BLOCKS * BLOCK_SECTORS;
        match (end < SECTORS, random.random()) {
            (true, true) => slot.resize(root, name, SECTORS, METHODS[0], allocate)?,
            (true, false) => slot.resize(root, name, SECTORS, METHODS[0], File::set_len)?,
            (false, _) => {}
        }
        let at = random.random_range(0..=IMAGE_BLOCKS - 16) * BLOCK_SECTORS;
        slot.write_deep(root, name, at, self.new_stamps(16 * BLOCK_SECTORS as u64))
    }

    /// Extends a file. The sectors of the gap must then read as zeros.
    fn extend(
        &self,
        root: &Path,
        slot: &mut Slot,
        (name, end): (usize, usize),
        how: Method,
        random: &mut StdRng,
    ) -> io::Result<()> {
        let end = end + random.random_range(1..=3 * BLOCK_SECTORS);
        match random.random_range(0..3) {
            0 => slot.resize(root, name, end, how, File::set_len),
            1 => slot.resize(root, name, end, how, allocate),
            _ => slot.write(root, name, end, self.new_stamps(1), how),
        }
    }

    /// Extends some files over the place of any append that a crash has lost.
    pub(super) fn extend_ends(&self, root: &Path, random: &mut StdRng) -> io::Result<()> {
        for slot in &self.ends {
            let slot = &mut slot.lock().unwrap();
            self.check(root, slot)?;
            match slot.sectors(0) {
                Some(end) => self.extend(root, slot, (0, end), METHODS[0], random)?,
                None => slot.write(
                    root,
                    0,
                    0,
                    self.new_stamps(random.random_range(9..=10)),
                    METHODS[0],
                )?,
            }
            // Files with an even number of sectors get blocks past their end, for a longer append.
            if let Some(end) = slot.sectors(0).filter(|end| end % 2 == 0) {
                slot.resize(root, 0, end, METHODS[0], allocate_ahead)?;
            }
        }
        Ok(())
    }

    /// Appends to the files of [`Self::extend_ends`], just before a crash. The appends stay within allocated blocks, so
    /// the node that has just extended the files needs no other node. They use direct I/O and no sync, so the device
    /// gets the bytes before the journal gets the sizes.
    pub(super) fn append_to_ends(&self, root: &Path) -> io::Result<()> {
        for slot in &self.ends {
            let slot = &mut slot.lock().unwrap();
            let (before, end) = (slot.acknowledged.clone(), slot.sectors(0).expect("a file"));
            let stamps = self.new_stamps([20, 1][end % 2]);
            slot.write(root, 0, end, stamps, (libc::O_DIRECT, |_| Ok(Covers::File)))?;
            // Without a sync, the append counts only as attempted.
            slot.attempted = Some(std::mem::replace(&mut slot.acknowledged, before));
        }
        Ok(())
    }

    fn append(&self, root: &Path, (flags, sync): Method, random: &mut StdRng) -> io::Result<()> {
        let log = random.random_range(0..LOGS);
        let stamps = self.new_stamps(random.random_range(1..=3));
        let mut options = File::options();
        options.append(true).custom_flags(flags);
        let mut file = options.open(root.join(format!("log{log}")))?;
        file.write_all(&bytes(stamps.clone()))?;
        sync(&file)?;
        self.logs[log].lock().unwrap().push(stamps);
        Ok(())
    }

    /// Overwrites the batch. Its inodes then wait in this node's journal, until another node wants one of them.
    pub(super) fn rewrite_batch(&self, root: &Path) -> io::Result<()> {
        self.check_batch(root)?;
        self.batch.iter().try_for_each(|slot| {
            let slot = &mut slot.lock().unwrap();
            slot.write(root, 0, 0, self.new_stamps(1), METHODS[0])
        })
    }

    pub(super) fn check_batch(&self, root: &Path) -> io::Result<()> {
        let mut slots = self.batch.iter();
        slots.try_for_each(|slot| self.check(root, &mut slot.lock().unwrap()))
    }

    /// Opens and locks a database's file. Makes it if necessary.
    pub(super) fn open_database(&self, root: &Path, number: usize) -> io::Result<File> {
        let slot = &mut self.databases[number].lock().unwrap();
        self.check(root, slot)?;
        let sectors = DATABASE_BLOCKS * BLOCK_SECTORS;
        if slot.sectors(0) != Some(sectors) {
            slot.write(root, 0, 0, self.new_stamps(sectors as u64), METHODS[0])?;
        }
        let file = File::options()
            .write(true)
            .open(root.join(&slot.names[0]))?;
        flock(&file, FlockOperation::LockExclusive)?;
        Ok(file)
    }

    /// Checks a database, overwrites one of its blocks through its handle, and syncs after `before_sync`.
    pub(super) fn overwrite_database(
        &self,
        root: &Path,
        (number, file): (usize, &File),
        random: &mut StdRng,
        before_sync: Duration,
    ) -> io::Result<()> {
        let slot = &mut self.databases[number].lock().unwrap();
        self.check(root, slot)?;
        let at = random.random_range(0..DATABASE_BLOCKS) * BLOCK_SECTORS;
        let stamps = self.new_stamps(BLOCK_SECTORS as u64);
        let state = slot.written(0, at, stamps.clone());
        slot.change(state, || {
            file.write_all_at(&bytes(stamps), (at * SECTOR_BYTES) as u64)?;
            sleep(before_sync);
            file.sync_data()
        })?;
        self.changes.fetch_add(1, SeqCst);
        Ok(())
    }

    /// Compares the whole volume with the record. No writer may be at work.
    pub(super) fn check_all(&self, root: &Path) -> io::Result<()> {
        let (mut expected, mut listed) = (BTreeSet::new(), BTreeSet::new());
        for slot in [&self.slots, &self.batch, &self.ends, &self.databases]
            .into_iter()
            .flatten()
        {
            let slot = &mut slot.lock().unwrap();
            self.check(root, slot)?;
            let names = (0..2).filter(|&name| slot.acknowledged[name].is_some());
            expected.extend(names.map(|name| root.join(&slot.names[name])));
        }
        for directory in Self::directories() {
            for entry in fs::read_dir(root.join(directory))? {
                listed.insert(entry?.path());
            }
        }
        for path in listed.symmetric_difference(&expected) {
            self.report(format!("the listing is wrong about {path:?}"));
        }
        (0..LOGS).try_for_each(|log| self.check_log(root, log))
    }

    fn check_log(&self, root: &Path, log: usize) -> io::Result<()> {
        let found = read(&root.join(format!("log{log}")))?.unwrap_or_default();
        let places: BTreeMap<u64, usize> = found.iter().copied().zip(0..).collect();
        if places.len() < found.len() || places.contains_key(&0) || places.contains_key(&GARBAGE) {
            self.report(format!("log{log} has zeros, garbage or a sector twice"));
        }
        let is_whole = |record: &&Range<u64>| {
            let first = places.get(&record.start);
            let mut stamps = Range::clone(record).zip(0..);
            first.is_some_and(|first| {
                stamps.all(|(stamp, nth)| found.get(first + nth) == Some(&stamp))
            })
        };
        let records = self.logs[log].lock().unwrap();
        let lost: Vec<_> = records.iter().filter(|record| !is_whole(record)).collect();
        if !lost.is_empty() {
            self.report(format!("log{log} lacks the acknowledged records {lost:?}"));
        }
        Ok(())
    }
}
