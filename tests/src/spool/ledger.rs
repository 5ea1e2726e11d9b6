//! What the nodes promised. The [`Ledger`] holds what must survive a crash. The [`Board`] holds what every reader must
//! see, in a file beside the volume that all processes share.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::{CELLS, File, NODES, Said, Slot};

/// What is known of a file that nobody may have lost.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Promise {
    /// Nothing: an operation is under way that takes something from it.
    Open,
    /// It is not there.
    Gone,
    /// It is there, in the directory that it says or in one of these.
    There { file: Box<File>, or_in: Vec<usize> },
}

/// Everything that was promised and not taken back.
#[derive(Clone, Debug, Default)]
pub struct Ledger(BTreeMap<Slot, Promise>);

impl Ledger {
    /// A node said something, in the order in which it said it.
    ///
    /// # Errors
    /// What was promised and is not so.
    pub fn hear(&mut self, said: &Said) -> Result<(), String> {
        match said {
            Said::Will(slot) => {
                self.0.insert(*slot, Promise::Open);
            }
            Said::Moves(slot, to) => {
                if let Some(Promise::There { or_in, .. }) = self.0.get_mut(slot) {
                    or_in.push(*to);
                }
            }
            Said::Is(slot, file) => {
                let promise = file.clone().map_or(Promise::Gone, |file| Promise::There {
                    file: Box::new(file),
                    or_in: Vec::new(),
                });
                self.0.insert(*slot, promise);
            }
            Said::Finds(slot, found) => self.check(*slot, found.as_ref())?,
            _ => {}
        }
        Ok(())
    }

    /// How many files are promised to be there.
    #[must_use]
    pub fn files(&self) -> usize {
        let there = |promise: &&Promise| matches!(promise, Promise::There { .. });
        self.0.values().filter(there).count()
    }

    fn check(&self, slot: Slot, found: Option<&File>) -> Result<(), String> {
        let name = slot.name();
        // A file that was never promised was not there when this began.
        match (self.0.get(&slot).unwrap_or(&Promise::Gone), found) {
            (Promise::Open, _) | (Promise::Gone, None) => Ok(()),
            (Promise::Gone, Some(found)) => {
                Err(format!("{name} was durably gone, and there is {found:?}"))
            }
            (Promise::There { file, .. }, None) => {
                Err(format!("{name} was durable and is gone: {file:?}"))
            }
            (Promise::There { file, or_in }, Some(found)) => {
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
                    "{name} was durable as {file:?} (or in {or_in:?}), and is {found:?}"
                ))
            }
        }
    }
}

/// The board: for each node how often it was started or ended, for each file how often something was taken from it, and for each
/// cell the newest generation whose write has returned.
#[derive(Debug)]
pub struct Board(fs::File);

/// What the board says of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Notice {
    /// Odd: the file's node is dead, or was about to be killed.
    pub life: u64,
    /// Odd while something is taken from the file, its name included; grows with that.
    pub losses: u64,
    /// What its cells have at least; 0: nobody says.
    pub cells: [u64; CELLS],
}

impl Board {
    /// Opens it, or makes an empty one.
    ///
    /// # Errors
    /// The system's.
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

    /// What is true of a file now.
    #[must_use]
    pub fn look(&self, slot: Slot) -> Notice {
        let at = Self::place(slot);
        Notice {
            life: self.get(slot.node),
            losses: self.get(at),
            cells: std::array::from_fn(|cell| self.get(at + 1 + cell)),
        }
    }

    /// A node lives from now on, or is about to die.
    pub fn turn(&self, node: usize, lives: bool) {
        let life = self.get(node);
        if life.is_multiple_of(2) != lives || life == 0 {
            self.set(node, if lives { (life + 2) & !1 } else { life | 1 });
        }
    }

    /// Something is being taken from a file, or it gets a name: nobody can say what there is meanwhile.
    pub fn loses(&self, slot: Slot) {
        let at = Self::place(slot);
        self.set(at, self.get(at) | 1);
        for cell in 0..CELLS {
            self.set(at + 1 + cell, 0);
        }
    }

    /// That is done, here or by the death of who did it.
    pub fn lost(&self, slot: Slot) {
        let at = Self::place(slot);
        self.set(at, (self.get(at) + 1) & !1);
    }

    /// A cell has this from now on.
    pub fn has(&self, slot: Slot, cell: usize, generation: u64) {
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
    fn what_is_missing_is_found_out() {
        let mut ledger = Ledger::default();
        let slot = Slot::nth(1);
        let finds = |found: Option<File>| Said::Finds(slot, found);
        let mut hear = |said: Said| ledger.hear(&said).is_ok();
        assert!(hear(finds(None)) && !hear(finds(Some(file(1, 1)))));
        assert!(hear(Said::Is(slot, Some(file(9, 5)))));
        assert!(hear(finds(Some(file(9, 5)))) && hear(finds(Some(file(10, 6)))));
        assert!(!hear(finds(None)), "it is gone");
        assert!(!hear(finds(Some(file(8, 5)))), "it is shorter");
        assert!(!hear(finds(Some(file(9, 4)))), "it is older");
        let elsewhere = File {
            directory: 1,
            ..file(9, 5)
        };
        assert!(!hear(finds(Some(elsewhere.clone()))));
        assert!(hear(Said::Moves(slot, 1)) && hear(finds(Some(elsewhere))));
        assert!(hear(Said::Will(slot)) && hear(finds(None)));
    }
}
