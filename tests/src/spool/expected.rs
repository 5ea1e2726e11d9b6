//! The expected state of the files in the spool workload, a test in which filesystem nodes write files and are killed.
//!
//! A killed node loses its memory, so the expected state is kept outside the nodes, in two places. The
//! [`ExpectedState`] holds the state that nodes have reported as durable, which must survive a crash. The [`Board`]
//! holds the state that every reader must see. It is a file next to the volume, which all processes share.
//!
//! A `Slot` identifies a file, and a *cell* is one page of a file. A cell's *generation* increases with every write.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::{CELLS, File, NODES, Report, Slot};

/// The state of a file that must survive a crash.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Promise {
    /// No promise: the file is being created, truncated, punched or unlinked.
    Unknown,
    /// The file does not exist.
    Gone,
    /// The file exists, in `file.directory` or in one of `or_in`.
    Exists { file: Box<File>, or_in: Vec<usize> },
}

/// The current promise for each file.
#[derive(Clone, Debug, Default)]
pub struct ExpectedState(BTreeMap<Slot, Promise>);

impl ExpectedState {
    /// Processes one line of a node's output. Lines must arrive in the order in which the node printed them.
    ///
    /// # Errors
    /// If the node found a file in a state that breaks a promise.
    pub fn record(&mut self, report: &Report) -> Result<(), String> {
        match report {
            Report::Changing(slot) => {
                self.0.insert(*slot, Promise::Unknown);
            }
            Report::Moving(slot, to) => {
                if let Some(Promise::Exists { or_in, .. }) = self.0.get_mut(slot) {
                    or_in.push(*to);
                }
            }
            Report::Durable(slot, file) => {
                let promise = file.clone().map_or(Promise::Gone, |file| Promise::Exists {
                    file: Box::new(file),
                    or_in: Vec::new(),
                });
                self.0.insert(*slot, promise);
            }
            Report::Found(slot, found) => self.check(*slot, found.as_ref())?,
            _ => {}
        }
        Ok(())
    }

    /// Counts the files that must exist.
    #[must_use]
    pub fn files(&self) -> usize {
        let exists = |promise: &&Promise| matches!(promise, Promise::Exists { .. });
        self.0.values().filter(exists).count()
    }

    fn check(&self, slot: Slot, found: Option<&File>) -> Result<(), String> {
        let name = slot.name();
        // A file without a promise did not exist at the start of the run.
        match (self.0.get(&slot).unwrap_or(&Promise::Gone), found) {
            (Promise::Unknown, _) | (Promise::Gone, None) => Ok(()),
            (Promise::Gone, Some(found)) => Err(format!(
                "{name} was durably unlinked, but exists as {found:?}"
            )),
            (Promise::Exists { file, .. }, None) => {
                Err(format!("{name} was durable, but is gone: {file:?}"))
            }
            (Promise::Exists { file, or_in }, Some(found)) => {
                let place = found.directory == file.directory || or_in.contains(&found.directory);
                let cells = file.cells.iter().zip(&found.cells);
                let kept = cells.fold(true, |kept, (file, found)| {
                    kept && found.words >= file.words
                        && (file.words == 0 || found.oldest >= file.oldest)
                });
                if place && kept && found.size >= file.size && found.attribute >= file.attribute {
                    return Ok(());
                }
                Err(format!(
                    "{name} was durable as {file:?} (or in {or_in:?}), but is now {found:?}"
                ))
            }
        }
    }
}

/// Shared counters: for each node its starts and deaths, for each file its destructive operations, and for each cell
/// the newest generation whose write has returned.
#[derive(Debug)]
pub struct Board(fs::File);

/// The board's entry for one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Odd if the node that writes the file is dead or about to be killed.
    pub life: u64,
    /// Grows with each operation that removes data or changes the file's name, and is odd during one.
    pub destructions: u64,
    /// The minimum generation of each cell, or 0 if there is none.
    pub cells: [u64; CELLS],
}

impl Board {
    /// Opens the board, or creates an empty one.
    pub fn open(path: &Path) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        let options = options.read(true).write(true).create(true).truncate(false);
        let file = options.open(path)?;
        file.set_len((NODES + Slot::all().count() * (CELLS + 1)) as u64 * 8)?;
        Ok(Self(file))
    }

    fn get(&self, at: usize) -> u64 {
        let mut word = [0; 8];
        let read = self.0.read_exact_at(&mut word, at as u64 * 8);
        read.expect("the board can be read");
        u64::from_le_bytes(word)
    }

    fn set(&self, at: usize, word: u64) {
        let written = self.0.write_all_at(&word.to_le_bytes(), at as u64 * 8);
        written.expect("the board can be written");
    }

    const fn place(slot: Slot) -> usize {
        NODES + slot.number() * (CELLS + 1)
    }

    /// Reads a file's current entry.
    #[must_use]
    pub fn entry(&self, slot: Slot) -> Entry {
        let at = Self::place(slot);
        Entry {
            life: self.get(slot.node),
            destructions: self.get(at),
            cells: std::array::from_fn(|cell| self.get(at + 1 + cell)),
        }
    }

    /// Marks a node as alive, or as about to die.
    pub fn set_alive(&self, node: usize, lives: bool) {
        let life = self.get(node);
        if life.is_multiple_of(2) != lives || life == 0 {
            self.set(node, if lives { (life + 2) & !1 } else { life | 1 });
        }
    }

    /// Marks the start of an operation that removes data or changes the file's name. Clears the cells' generations.
    pub fn begin_destructive(&self, slot: Slot) {
        let at = Self::place(slot);
        self.set(at, self.get(at) | 1);
        for cell in 0..CELLS {
            self.set(at + 1 + cell, 0);
        }
    }

    /// Marks the end of that operation. If the node died during it, the node's next process calls this.
    pub fn end_destructive(&self, slot: Slot) {
        let at = Self::place(slot);
        self.set(at, (self.get(at) + 1) & !1);
    }

    /// Publishes a cell's minimum generation.
    pub fn publish(&self, slot: Slot, cell: usize, generation: u64) {
        self.set(Self::place(slot) + 1 + cell, generation);
    }
}

#[cfg(test)]
mod tests {
    use super::super::content::Found;
    use super::*;

    fn file(size: u64, oldest: u64) -> File {
        File {
            directory: 0,
            size,
            attribute: 0,
            cells: [Found { oldest, words: 512 }; CELLS],
        }
    }

    #[test]
    fn a_broken_promise_is_detected() {
        let mut expected = ExpectedState::default();
        let slot = Slot::nth(1);
        let finds = |found: Option<File>| Report::Found(slot, found);
        let mut accepts = |report: Report| expected.record(&report).is_ok();
        assert!(accepts(finds(None)) && !accepts(finds(Some(file(1, 1)))));
        assert!(accepts(Report::Durable(slot, Some(file(9, 5)))));
        assert!(accepts(finds(Some(file(9, 5)))) && accepts(finds(Some(file(10, 6)))));
        assert!(!accepts(finds(None)), "the file is gone");
        assert!(!accepts(finds(Some(file(8, 5)))), "the file is shorter");
        assert!(!accepts(finds(Some(file(9, 4)))), "the data is older");
        let elsewhere = File {
            directory: 1,
            ..file(9, 5)
        };
        assert!(!accepts(finds(Some(elsewhere.clone()))));
        assert!(accepts(Report::Moving(slot, 1)) && accepts(finds(Some(elsewhere))));
        assert!(accepts(Report::Changing(slot)) && accepts(finds(None)));
    }
}
