//! The writing threads of `spool`, a filesystem node that tests kill to check that no synced data is lost. A *clerk*
//! is a thread that runs random operations on its own files. The thread `build` makes and removes directories.
//!
//! A `Slot` identifies a test file, and a *cell* is one page of that file. Every write marks its data with a new,
//! higher number, the *generation*. The clerk then posts that number on the *board*, a file outside the volume. A
//! reader that finds a lower generation in the cell has seen stale data.

use std::sync::atomic::{AtomicBool, Ordering};

use fs_node::gfs2::attribute::SetMode;
use fs_node::gfs2::disk::FileType;
use fs_node::gfs2::namespace::RenameMode;
use fs_node::{AlignedBuf, Mapping, Protection, Share, Task, UserBuf};
use tests::sim::Random;
use tests::spool::content::{CELL_BYTES, CELL_WORDS, Found, fill, verify, word};
use tests::spool::{CELLS, DIRECTORIES, FILES, File, Report, Slot, offset};

use crate::context::{self, ATTRIBUTE, Context, emit};

/// Cells come in contiguous groups of this many. A write stays within one group.
const TOGETHER: usize = 4;

/// A clerk of this node.
pub(crate) struct Clerk<'a> {
    context: &'a Context<'a>,
    number: usize,
    random: Random,
    files: [Option<context::Found>; FILES],
}

impl<'a> Clerk<'a> {
    /// Creates a clerk and examines its files, which an earlier process may have left.
    pub(crate) fn new(context: &'a Context<'a>, number: usize, seed: u64) -> Self {
        let task = context.node.task("looks");
        let files = std::array::from_fn(|file| {
            let slot = Slot {
                node: context.number,
                clerk: number,
                file,
            };
            let found = context.find(&task, slot);
            context.board.end_destructive(slot);
            let cells = found
                .iter()
                .flat_map(|(_, file)| file.cells.iter().enumerate());
            cells.for_each(|(cell, found)| context.board.publish(slot, cell, found.oldest));
            found
        });
        Self {
            context,
            number,
            random: Random::new(seed),
            files,
        }
    }

    pub(crate) fn work(mut self, stop: &AtomicBool) {
        let task = self.context.node.task(&format!("clerk{}", self.number));
        while !stop.load(Ordering::Relaxed) {
            let file = self.random.below(FILES as u64) as usize;
            let slot = Slot {
                node: self.context.number,
                clerk: self.number,
                file,
            };
            let mut current = CurrentFile {
                context: self.context,
                task: &task,
                random: &mut self.random,
                slot,
            };
            self.files[file] = match self.files[file].take() {
                None => Some(current.create()),
                Some((inode, file)) => current.change(inode, file).map(|file| (inode, file)),
            };
        }
    }
}

/// The file that a clerk is working on.
struct CurrentFile<'a> {
    context: &'a Context<'a>,
    task: &'a Task,
    random: &'a mut Random,
    slot: Slot,
}

impl CurrentFile<'_> {
    fn must<T, E: std::fmt::Display>(&self, done: Result<T, E>, what: &str) -> T {
        self.context
            .must(done, &format!("{what} {}", self.slot.name()))
    }

    fn below(&mut self, end: usize) -> usize {
        self.random.below(end as u64) as usize
    }

    /// Syncs the file and reports its state as durable.
    fn sync(&self, inode: u64, file: &File) {
        self.must(self.task.sync(inode), "syncing");
        emit(&Report::Durable(self.slot, Some(file.clone())));
    }

    /// Runs an operation that removes data or changes the file's name. Readers check nothing meanwhile.
    fn destructive<T>(&self, operation: impl FnOnce() -> T) -> T {
        self.context.board.begin_destructive(self.slot);
        let done = operation();
        self.context.board.end_destructive(self.slot);
        done
    }

    /// Posts the generations of all cells on the board again, after `destructive` has cleared them.
    fn announce(&self, file: &File) {
        for (cell, found) in file.cells.iter().enumerate() {
            self.context.board.publish(self.slot, cell, found.oldest);
        }
    }

    fn create(&mut self) -> context::Found {
        let directory = self.below(DIRECTORIES.len());
        emit(&Report::Changing(self.slot));
        let place = self.context.directories[directory];
        let made = self.destructive(|| self.task.create_file(place, self.slot.name()));
        let inode = self.must(made, "creating");
        let mut file = File {
            directory,
            size: 0,
            attribute: 0,
            cells: Default::default(),
        };
        if self.below(2) == 0 {
            self.write(inode, &mut file);
        }
        self.sync(inode, &file);
        (inode, file)
    }

    /// Applies a random operation. Returns the file's new state, or `None` if it was unlinked.
    fn change(&mut self, inode: u64, mut file: File) -> Option<File> {
        match self.below(16) {
            0..4 => self.write(inode, &mut file),
            4 => self.append(inode, &mut file),
            5 | 6 => self.write_directly(inode, &mut file),
            7 | 8 => self.store(inode, &mut file),
            9 => self.truncate(inode, &mut file),
            10 => self.punch(inode, &mut file),
            11 => self.rename(&mut file),
            12 => self.move_by_links(inode, &mut file),
            13 => self.set_attribute(inode, &mut file),
            14 => {
                let cell = self.below(CELLS);
                let range = offset(cell)..offset(cell) + CELL_BYTES as u64;
                let placed = self.task.allocate(inode, range, true);
                self.must(placed, "allocating");
            }
            _ => {
                self.unlink(inode, &file);
                return None;
            }
        }
        if self.below(3) > 0 {
            self.sync(inode, &file);
        }
        Some(file)
    }

    /// Generates data for up to `most` cells from `first` on. Returns their count, generation and bytes.
    fn filled(&mut self, first: usize, most: usize) -> (usize, u64, Vec<u8>) {
        let together = TOGETHER - first % TOGETHER;
        let count = 1 + self.below(together.min(most));
        let generation = self.context.next();
        let mut bytes = vec![0; count * CELL_BYTES];
        for (nth, bytes) in bytes.chunks_exact_mut(CELL_BYTES).enumerate() {
            fill(self.slot, first + nth, generation, bytes);
        }
        (count, generation, bytes)
    }

    /// Records a completed write in `file` and on the board.
    fn wrote(&self, file: &mut File, first: usize, generation: u64, bytes: usize) {
        for (nth, at) in (0..bytes).step_by(CELL_BYTES).enumerate() {
            let words = (bytes - at).min(CELL_BYTES) / 8;
            file.cells[first + nth] = Found {
                oldest: generation,
                words,
            };
            self.context
                .board
                .publish(self.slot, first + nth, generation);
        }
        file.size = file.size.max(offset(first) + bytes as u64);
    }

    fn write(&mut self, inode: u64, file: &mut File) {
        // A short file is stored in its inode.
        let is_short = file.size <= 3000 && self.below(2) == 0;
        let first = if is_short { 0 } else { self.below(CELLS) };
        let (_, generation, mut bytes) = self.filled(first, TOGETHER);
        if is_short {
            let words = file.cells[0].words.max(1 + self.below(375));
            bytes.truncate(words * 8);
        }
        let written = self
            .task
            .write(inode, offset(first), &[UserBuf::of(&mut bytes)]);
        let written = self.must(written, "writing");
        self.check_complete(written.bytes, bytes.len());
        self.wrote(file, first, generation, bytes.len());
    }

    fn check_complete(&self, written: usize, of: usize) {
        if written != of {
            let name = self.slot.name();
            self.context
                .fail(&format!("{written} of {of} bytes of {name} were written"));
        }
    }

    fn append(&mut self, inode: u64, file: &mut File) {
        let Some(first) = (0..CELLS).find(|&cell| offset(cell) == file.size) else {
            return self.write(inode, file);
        };
        let (_, generation, mut bytes) = self.filled(first, 1);
        let written = self.task.append(inode, &[UserBuf::of(&mut bytes)]);
        let written = self.must(written, "appending to");
        self.check_complete(written.bytes, bytes.len());
        self.wrote(file, first, generation, bytes.len());
    }

    fn write_directly(&mut self, inode: u64, file: &mut File) {
        let first = self.below(CELLS);
        let (count, generation, bytes) = self.filled(first, TOGETHER);
        let mut buf = AlignedBuf::new(count * CELL_BYTES);
        buf.copy_from_slice(&bytes);
        let written = self
            .task
            .direct_write(inode, offset(first), &[UserBuf::of(&mut buf)]);
        let written = self.must(written, "writing directly to");
        self.check_complete(written.bytes, bytes.len());
        self.wrote(file, first, generation, bytes.len());
    }

    fn map(&self, inode: u64, at: u64) -> Mapping {
        let node = self.context.node;
        let mapping = node.map(inode, at, CELL_BYTES, Share::Shared, Protection::ReadWrite);
        self.must(mapping, "mapping")
    }

    /// Stores one word after the other into a mapping.
    fn store(&mut self, inode: u64, file: &mut File) {
        let cell = self.below(CELLS);
        let (at, page) = (offset(cell), CELL_BYTES as u64);
        if file.size < at + page {
            return;
        }
        let generation = self.context.next() + 1;
        let mapping = self.map(inode, at);
        for at in 0..CELL_WORDS {
            let word = word(self.slot, cell, at, generation);
            self.must(mapping.try_store_u64(8 * at, word), "storing into");
        }
        drop(mapping);
        self.wrote(file, cell, generation, CELL_BYTES);
    }

    fn truncate(&mut self, inode: u64, file: &mut File) {
        let cell = self.below(CELLS);
        let words = self.below(2) * self.below(CELL_WORDS);
        let size = offset(cell) + words as u64 * 8;
        emit(&Report::Changing(self.slot));
        let cut = self.destructive(|| self.task.truncate(inode, size));
        self.must(cut, "truncating");
        file.size = size;
        for (at, found) in file.cells.iter_mut().enumerate() {
            let words = if at == cell { words } else { 0 };
            if at >= cell && found.words > words {
                found.words = words;
            }
            if found.words == 0 {
                *found = Found::default();
            }
        }
        self.announce(file);
    }

    fn punch(&mut self, inode: u64, file: &mut File) {
        let cell = self.below(CELLS);
        let range = offset(cell)..offset(cell) + CELL_BYTES as u64;
        if file.size <= range.start {
            return;
        }
        emit(&Report::Changing(self.slot));
        let punched = self.destructive(|| self.task.punch_hole(inode, range));
        self.must(punched, "punching");
        file.cells[cell] = Found::default();
        self.announce(file);
    }

    fn rename(&mut self, file: &mut File) {
        let (from, to) = (file.directory, self.below(DIRECTORIES.len()));
        let name = self.slot.name();
        emit(&Report::Moving(self.slot, to));
        let place = |directory: usize| (self.context.directories[directory], &name);
        let renamed = self.destructive(|| {
            self.task
                .rename(place(from), place(to), RenameMode::Replace)
        });
        self.must(renamed, "renaming");
        self.moved(file, to);
    }

    /// Moves the file by link and unlink, as a mail spool does, so that it briefly has two names.
    fn move_by_links(&mut self, inode: u64, file: &mut File) {
        let (from, to) = (file.directory, self.below(DIRECTORIES.len()));
        if from == to {
            return;
        }
        let name = self.slot.name();
        emit(&Report::Moving(self.slot, to));
        self.destructive(|| {
            let (old, new) = (self.context.directories[from], self.context.directories[to]);
            self.must(self.task.link(inode, new, &name), "linking");
            self.must(self.task.unlink(old, &name), "unlinking");
        });
        self.moved(file, to);
    }

    fn moved(&self, file: &mut File, to: usize) {
        let directory = self.task.sync(self.context.directories[to]);
        self.must(directory, "syncing the directory of");
        file.directory = to;
        self.announce(file);
    }

    fn set_attribute(&mut self, inode: u64, file: &mut File) {
        file.attribute = self.context.next();
        // The value goes into the inode's first attribute block, or needs blocks of its own.
        let words = 1 + self.below(2) * self.below(1000);
        let value = file.attribute.to_le_bytes().repeat(words);
        let set = self
            .task
            .set_attribute(inode, ATTRIBUTE, &value, SetMode::Any);
        self.must(set, "setting the attribute of");
    }

    /// Unlinks the file. Sometimes maps it first, and checks that the mapping stays readable.
    fn unlink(&mut self, inode: u64, file: &File) {
        let is_mapped = file.size >= CELL_BYTES as u64 && self.below(2) == 0;
        let mapping = is_mapped.then(|| self.map(inode, 0));
        emit(&Report::Changing(self.slot));
        let directory = self.context.directories[file.directory];
        let gone = self.destructive(|| self.task.unlink(directory, self.slot.name()));
        self.must(gone, "unlinking");
        if let Some(mapping) = mapping {
            let words = (0..CELL_WORDS).map(|at| mapping.try_load_u64(8 * at));
            let words: Result<Vec<u64>, _> = words.collect();
            let words = self.must(words, "reading the unlinked");
            let bytes: Vec<u8> = words.into_iter().flat_map(u64::to_le_bytes).collect();
            let found = self.must(verify(self.slot, 0, &bytes), "checking the unlinked");
            if found.oldest < file.cells[0].oldest {
                self.must(
                    Err::<(), _>(format!("{found:?}")),
                    "stale data in the unlinked",
                );
            }
        }
        if self.below(2) == 0 {
            self.must(self.task.sync(directory), "syncing the removal of");
            emit(&Report::Durable(self.slot, None));
        }
    }
}

/// The maximum number of files in the build's directory: more than fit into its inode or its first leaf block.
const FILES_MAX: u64 = 150;

/// Fills a directory with files, renames it and removes it, again and again.
pub(crate) fn build(context: &Context<'_>, seed: u64, stop: &AtomicBool) {
    let task = context.node.task("build");
    let mut random = Random::new(seed);
    let own = format!("tree{}", context.number);
    let tree = context.directory(&task, task.root(), &own);
    // Remove an earlier process's leftovers.
    clear(context, &task, tree);
    while !stop.load(Ordering::Relaxed) {
        // Prefer small directories.
        let most = 1 + random.below(FILES_MAX);
        let count = 1 + random.below(most);
        let work = context.directory(&task, tree, "work");
        for number in 0..count {
            let name = format!("object-with-a-long-name-{number}");
            let file = context.must(task.create_file(work, name), "creating an object");
            let mut bytes = vec![7; random.below(6000) as usize];
            let written = task.write(file, 0, &[UserBuf::of(&mut bytes)]);
            context.must(written, "writing an object");
        }
        let renamed = task.rename((tree, "work"), (tree, "done"), RenameMode::Replace);
        context.must(renamed, "renaming a directory");
        let found = names(context, &task, work).len();
        if found as u64 != count {
            context.fail(&format!("{found} of {count} files are in a directory"));
        }
        if random.below(4) == 0 {
            context.must(task.sync(tree), "syncing a tree");
        }
        clear(context, &task, tree);
    }
}

fn names(context: &Context<'_>, task: &Task, directory: u64) -> Vec<(Vec<u8>, u64)> {
    let (mut names, mut cookie) = (Vec::new(), 0);
    loop {
        let batch = context.must(task.list(directory, cookie, 100), "listing");
        let found = batch.names.into_iter();
        names.extend(found.map(|listed| (listed.name, listed.found.inum.address)));
        match batch.next {
            Some(next) => cookie = next,
            None => break,
        }
    }
    names.retain(|(name, _)| name != b"." && name != b"..");
    names
}

/// Removes everything from a directory.
fn clear(context: &Context<'_>, task: &Task, directory: u64) {
    for (name, inode) in names(context, task, directory) {
        let found = context.must(task.attributes(inode), "reading an entry's inode");
        let gone = match found.file_type() {
            Some(FileType::Directory) => {
                clear(context, task, inode);
                task.remove_directory(directory, &name)
            }
            _ => task.unlink(directory, &name),
        };
        context.must(gone, "removing");
    }
}
