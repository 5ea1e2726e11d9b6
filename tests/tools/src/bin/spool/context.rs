//! The state that all threads share in `spool`, a filesystem node for crash tests that reports on standard output.
//!
//! A `Slot` identifies a test file, and a *cell* is one page of that file. Every write marks its data with a new,
//! higher number, the *generation*, so that stale data can be recognized. The *board* is a file outside the volume, in
//! which writers post the lowest generation that a reader may find in each cell.

use std::io::{Write, stdout};
use std::path::Path;
use std::process::exit;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::sleep;
use std::time::Duration;

use fs_node::gfs2::Error;
use fs_node::{IoError, Node, Task, UserBuf};
use tests::spool::content::{CELL_BYTES, verify};
use tests::spool::{Board, Cells, DIRECTORIES, File, Report, Slot, offset};

/// The extended attribute that holds a generation.
pub(crate) const ATTRIBUTE: &str = "user.generation";

/// How long the node may take to notice a lost session after an operation has failed because of the loss.
const LOST: Duration = Duration::from_millis(300);

/// Prints a line with a single write.
pub(crate) fn emit(report: &Report) {
    let mut line = report.to_string();
    line.push('\n');
    let mut stdout = stdout().lock();
    // If standard output is closed, there is nowhere to report the error.
    let _ = stdout.write_all(line.as_bytes());
    let _ = stdout.flush();
}

/// Reports that the node withdrew from the volume, and exits.
pub(crate) fn withdrawn(why: &str) {
    emit(&Report::Failed(format!("the node withdraws: {why}")));
    exit(1);
}

/// An existing file's inode number and state.
pub(crate) type Found = (u64, File);

pub(crate) struct Context<'a> {
    pub(crate) node: &'a Node,
    pub(crate) board: Board,
    pub(crate) number: usize,
    pub(crate) directories: [u64; DIRECTORIES.len()],
    generation: AtomicU64,
}

impl<'a> Context<'a> {
    /// Sets up node `number`. `life` must exceed that of every earlier process, so that generations keep growing.
    pub(crate) fn new(node: &'a Node, board: &Path, number: usize, life: u64) -> Self {
        let task = node.task("begins");
        let mut context = Self {
            node,
            board: Board::open(board).expect("a board"),
            number,
            directories: [0; DIRECTORIES.len()],
            generation: AtomicU64::new(life << 26),
        };
        context.directories = DIRECTORIES.map(|name| context.directory(&task, task.root(), name));
        context
    }

    /// Returns a directory's inode number, and creates the directory if necessary.
    pub(crate) fn directory(&self, task: &Task, parent: u64, name: &str) -> u64 {
        match task.make_directory(parent, name) {
            Err(IoError::Filesystem(Error::Exists)) => {
                self.must(task.look_up(parent, name), "looking up a directory")
            }
            made => self.must(made, "making a directory"),
        }
    }

    /// Returns a new, even generation, for a write that readers must see entirely or not at all. A caller that stores
    /// word by word through a mapping adds 1: an odd generation tells readers that they may see only a part.
    pub(crate) fn next(&self) -> u64 {
        self.generation.fetch_add(2, Ordering::Relaxed) + 2
    }

    /// Unwraps the result of an operation that must succeed. A failure ends the process through `fail`.
    pub(crate) fn must<T, E: std::fmt::Display>(&self, done: Result<T, E>, what: &str) -> T {
        match done {
            Ok(done) => done,
            Err(error) => self.fail(&format!("{what}: {error}")),
        }
    }

    /// Reports a failure and exits. If the session is lost, reports that instead.
    pub(crate) fn fail(&self, what: &str) -> ! {
        sleep(LOST);
        if let Err(lost) = self.node.lease() {
            self.lost(&lost.to_string());
        }
        emit(&Report::Failed(what.to_owned()));
        exit(1);
    }

    /// Exits because the cluster considers this node dead.
    pub(crate) fn lost(&self, why: &str) -> ! {
        self.board.set_alive(self.number, false);
        emit(&Report::Lost(why.to_owned()));
        exit(3);
    }

    /// Returns a file's directory and inode number. If a crash between link and unlink left two names, keeps the first
    /// and removes the other.
    fn places(&self, task: &Task, slot: Slot) -> Option<(usize, u64)> {
        let mut places = Vec::new();
        for (at, &directory) in self.directories.iter().enumerate() {
            match task.look_up(directory, slot.name()) {
                Ok(inode) => places.push((at, inode)),
                Err(IoError::Filesystem(Error::NotFound)) => {}
                Err(error) => self.fail(&format!("looking up {}: {error}", slot.name())),
            }
        }
        let &(first, inode) = places.first()?;
        let links = self.must(task.attributes(inode), "reading the inode").links;
        let same = places.iter().all(|place| place.1 == inode);
        if !same || links as usize != places.len() {
            self.fail(&format!(
                "{} has {links} links and is at {places:?}",
                slot.name()
            ));
        }
        for &(other, _) in &places[1..] {
            let gone = task.unlink(self.directories[other], slot.name());
            self.must(gone, "unlinking a second name");
        }
        Some((first, inode))
    }

    /// Reads and reports a file's state. The file must not change meanwhile.
    pub(crate) fn find(&self, task: &Task, slot: Slot) -> Option<Found> {
        let found = self.places(task, slot).map(|(directory, inode)| {
            let size = self.must(task.attributes(inode), "reading the inode").size;
            let cells = std::array::from_fn(|cell| {
                let bytes = self.must(read(task, inode, cell), "reading");
                verify(slot, cell, &bytes).unwrap_or_else(|wrong| self.fail(&wrong))
            });
            let cells: Cells = cells;
            let attribute = self.attribute(task, slot, inode);
            let file = File {
                directory,
                size,
                attribute,
                cells,
            };
            (inode, file)
        });
        let file = found.as_ref().map(|(_, file)| file.clone());
        emit(&Report::Found(slot, file));
        found
    }

    fn attribute(&self, task: &Task, slot: Slot, inode: u64) -> u64 {
        let value = match task.attribute(inode, ATTRIBUTE) {
            Ok(value) => value,
            Err(IoError::Filesystem(Error::NoAttribute)) => return 0,
            Err(error) => self.fail(&format!("the attribute of {}: {error}", slot.name())),
        };
        let (words, rest) = value.as_chunks::<8>();
        match words.first() {
            Some(first) if rest.is_empty() && words.iter().all(|word| word == first) => {
                u64::from_le_bytes(*first)
            }
            _ => self.fail(&format!("the attribute of {} is torn", slot.name())),
        }
    }
}

/// Reads a cell through the page cache. The result is short if the file ends before the cell does.
pub(crate) fn read(task: &Task, inode: u64, cell: usize) -> Result<Vec<u8>, IoError> {
    let mut bytes = vec![0; CELL_BYTES];
    let size = task.attributes(inode)?.size;
    if size <= offset(cell) {
        return Ok(Vec::new());
    }
    let read = task.read(inode, offset(cell), &[UserBuf::of(&mut bytes)])?;
    bytes.truncate(read.bytes);
    Ok(bytes)
}
