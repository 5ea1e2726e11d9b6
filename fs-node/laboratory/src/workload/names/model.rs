//! The model for the `tree` stress workload, in which each task randomly creates, moves and removes files and
//! directories in a directory tree of its own. The model chooses these steps. It depends only on the seed, the task and
//! the number of steps, so any node can compute the expected contents.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::workload::Group;
use crate::workload::stamp::Writer;
use crate::workload::worker::seed_of;

/// The maximum number of entries in a tree. A verifier reads them all.
const ENTRIES_MAX: usize = 48;
/// A tree with fewer entries only grows.
const ENTRIES_MIN: usize = 8;
/// The number of the tree's top directory.
pub(super) const ROOT: u64 = 0;

/// A directory or a file. Its number is that of the step that created it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) parent: u64,
    pub(super) is_directory: bool,
}

/// One change to the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Make(Entry),
    /// Moves an entry to another directory.
    Move {
        entry: Entry,
        to: u64,
    },
    /// Removes a file or an empty directory.
    Remove(Entry),
}

/// The tree after some steps.
#[derive(Clone, Debug)]
pub(super) struct Model {
    rng: SmallRng,
    steps: u64,
    entries: BTreeMap<u64, Entry>,
}

/// Returns an entry's file name.
pub(super) fn name_of(number: u64, entry: Entry) -> String {
    let kind = if entry.is_directory { 'd' } else { 'f' };
    format!("{kind}{number}")
}

impl Model {
    pub(super) fn new(seed: u64, writer: Writer) -> Self {
        Self {
            rng: SmallRng::seed_from_u64(seed_of(seed, writer, Group::Tree)),
            steps: 0,
            entries: BTreeMap::new(),
        }
    }

    /// Returns a task's tree after `steps` steps.
    pub(super) fn after(seed: u64, writer: Writer, steps: u64) -> Self {
        let mut model = Self::new(seed, writer);
        while model.steps < steps {
            model.step();
        }
        model
    }

    pub(super) const fn steps(&self) -> u64 {
        self.steps
    }

    /// Applies the next step, and returns it with the number of the entry that it affects.
    pub(super) fn step(&mut self) -> (u64, Step) {
        self.steps += 1;
        let choice = self.rng.random_range(0..10);
        let few = self.entries.len() < ENTRIES_MIN;
        let many = self.entries.len() >= ENTRIES_MAX;
        if few || (choice < 4 && !many) {
            return self.make();
        }
        if choice < 7 {
            self.move_entry()
        } else {
            self.remove()
        }
    }

    fn make(&mut self) -> (u64, Step) {
        let entry = Entry {
            parent: self.any_directory(),
            is_directory: self.rng.random_ratio(1, 3),
        };
        self.entries.insert(self.steps, entry);
        (self.steps, Step::Make(entry))
    }

    fn move_entry(&mut self) -> (u64, Step) {
        let number = self.any_entry(|_| true);
        let entry = self.entries[&number];
        let wanted = self.any_directory();
        // A directory cannot move into itself or a descendant.
        let to = if self.is_below(wanted, number) {
            ROOT
        } else {
            wanted
        };
        if to == entry.parent {
            // Every step must change the tree, so that a verifier notices if it is one step off.
            return self.remove();
        }
        self.entries.get_mut(&number).expect("an entry").parent = to;
        (number, Step::Move { entry, to })
    }

    fn remove(&mut self) -> (u64, Step) {
        let parents: BTreeSet<u64> = self.entries.values().map(|entry| entry.parent).collect();
        let number = self.any_entry(|number| !parents.contains(&number));
        let entry = self.entries.remove(&number);
        (number, Step::Remove(entry.expect("an existing entry")))
    }

    /// Picks a random entry that satisfies `is_suitable`. There must be one; a non-empty tree always has a leaf.
    fn any_entry(&mut self, is_suitable: impl Fn(u64) -> bool) -> u64 {
        let numbers = self.entries.keys().copied();
        let numbers: Vec<u64> = numbers.filter(|&number| is_suitable(number)).collect();
        numbers[self.rng.random_range(0..numbers.len())]
    }

    /// Picks a random directory, possibly the top one.
    pub(super) fn any_directory(&mut self) -> u64 {
        let directories = self.entries.iter().filter(|(_, entry)| entry.is_directory);
        let directories: Vec<u64> = directories.map(|(&number, _)| number).collect();
        match self.rng.random_range(0..=directories.len()) {
            0 => ROOT,
            nth => directories[nth - 1],
        }
    }

    fn is_below(&self, number: u64, above: u64) -> bool {
        let mut at = number;
        while at != ROOT && at != above {
            at = self.entries[&at].parent;
        }
        at == above
    }

    /// Returns the names in a directory.
    pub(super) fn names_in(&self, directory: u64) -> BTreeSet<String> {
        let entries = self.entries.iter();
        let inside = entries.filter(|(_, entry)| entry.parent == directory);
        inside
            .map(|(&number, &entry)| name_of(number, entry))
            .collect()
    }

    /// Returns the paths of all entries.
    pub(super) fn paths(&self) -> BTreeSet<String> {
        let path = |(&number, &entry): (&u64, &Entry)| {
            let mut path = name_of(number, entry);
            let mut at = entry.parent;
            while at != ROOT {
                let above = self.entries[&at];
                path = format!("{}/{path}", name_of(at, above));
                at = above.parent;
            }
            path
        };
        self.entries.iter().map(path).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn model_stays_a_valid_tree_and_is_reproducible() {
        let writer = Writer { node: 1, task: 0 };
        let mut model = Model::new(7, writer);
        let mut seen = [0; 3];
        for _ in 0..5_000 {
            let (number, step) = model.step();
            match step {
                Step::Make(entry) => {
                    assert!(entry.parent == ROOT || model.entries[&entry.parent].is_directory);
                    seen[0] += 1;
                }
                Step::Move { to, .. } => {
                    assert!(!model.is_below(to, number));
                    seen[1] += 1;
                }
                Step::Remove(_) => {
                    assert!(model.entries.values().all(|entry| entry.parent != number));
                    seen[2] += 1;
                }
            }
            assert!(model.entries.len() <= ENTRIES_MAX);
        }
        assert!(seen.iter().all(|&steps| steps > 500), "{seen:?}");
        assert_eq!(model.paths().len(), model.entries.len());
        assert_eq!(Model::after(7, writer, 5_000).paths(), model.paths());
        assert_ne!(Model::after(7, writer, 4_999).paths(), model.paths());
    }
}
