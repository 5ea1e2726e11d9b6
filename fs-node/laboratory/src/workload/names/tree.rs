//! The `tree` workload, a stress test of directory operations. Each task has a directory tree in which it creates,
//! moves and removes directories and files, while all tasks list all trees. A seeded [`Model`] chooses the steps, and
//! the task's `ExpectedContents` counts them, so any node can verify the tree afterwards.

use std::collections::{BTreeMap, BTreeSet};

use dlm_admin::nodes::{Errors, Legal};
use fs_node_filesystem::gfs2::Error;
use fs_node_filesystem::gfs2::disk::FileType;
use fs_node_filesystem::gfs2::namespace::RenameMode;
use fs_node_filesystem::{IoError, Task};
use rand::Rng;

use super::indexes::ExpectedIndexes;
use super::model::{Model, ROOT, Step, name_of};
use super::volume::{self, directory, if_found, list};
use crate::workload::expected::ExpectedContents;
use crate::workload::files;
use crate::workload::worker::Worker;

/// A tree has too few entries to reach this depth, so a deeper tree is corrupt.
const DEPTH_MAX: usize = 64;

/// A task's state for the trees.
#[derive(Debug, Default)]
pub(super) struct Tree {
    /// The directory that contains all trees.
    parent: u64,
    /// The task's own tree. `None` after a failed step, which leaves its state unknown.
    own: Option<OwnTree>,
}

#[derive(Debug)]
struct OwnTree {
    model: Model,
    /// The directories' inodes, by their numbers in the model.
    inodes: BTreeMap<u64, u64>,
}

impl Tree {
    /// Creates an empty tree, removing any old contents.
    pub(super) fn prepare(&mut self, worker: &Worker) -> Result<(), IoError> {
        let task = &worker.io;
        self.parent = directory(task, "trees")?;
        let root = files::directory_in(task, self.parent, &volume::name_of(worker.me))?;
        clear(task, root, 0)?;
        self.own = Some(OwnTree {
            model: Model::new(worker.plan.seed, worker.me),
            inodes: BTreeMap::from([(ROOT, root)]),
        });
        Ok(())
    }

    /// Does the next step in the task's own tree, or lists a directory in its own or another task's.
    pub(super) fn operation(&mut self, worker: &mut Worker) -> Result<(), IoError> {
        let reads = worker.next_is_read();
        match self.own.take() {
            Some(mut own) if !reads => {
                own.step(worker)?;
                self.own = Some(own);
                Ok(())
            }
            Some(own) if worker.rng.random() => {
                let listed = own.check_listing(worker);
                self.own = Some(own);
                listed
            }
            own => {
                self.own = own;
                self.walk_any_tree(worker)
            }
        }
    }

    /// Descends randomly into any task's tree, and checks for duplicate names.
    fn walk_any_tree(&self, worker: &mut Worker) -> Result<(), IoError> {
        let owner = worker.any_writer();
        let task = &worker.io;
        let mut open = if_found(task.open(self.parent, volume::name_of(owner)))?;
        while let Some(directory) = open.take() {
            let names = list(task, directory.inode())?;
            let distinct: BTreeSet<&String> = names.iter().map(|(name, _)| name).collect();
            if distinct.len() < names.len() {
                let errors = &mut worker.tally.data_errors;
                errors.note(|| format!("{owner}'s tree: a name occurs twice in {names:?}"));
            }
            let inside = names.iter().filter(|(name, _)| name.starts_with('d'));
            let inside: Vec<&String> = inside.map(|(name, _)| name).collect();
            if !inside.is_empty() && worker.rng.random() {
                let name = inside[worker.rng.random_range(0..inside.len())];
                open = if_found(task.open(directory.inode(), name))?;
            }
        }
        Ok(())
    }
}

impl OwnTree {
    fn step(&mut self, worker: &mut Worker) -> Result<(), IoError> {
        let (number, step) = self.model.step();
        let at = ExpectedIndexes::new(&worker.plan.layout).tree();
        worker.expected.begin_number(at, self.model.steps());
        let task = &worker.io;
        match step {
            Step::Make(entry) => {
                let parent = self.inodes[&entry.parent];
                let name = name_of(number, entry);
                if entry.is_directory {
                    let inode = task.make_directory(parent, name)?;
                    self.inodes.insert(number, inode);
                } else {
                    task.create_file(parent, name)?;
                }
            }
            Step::Move { entry, to } => {
                let name = name_of(number, entry);
                let from = (self.inodes[&entry.parent], &name);
                task.rename(from, (self.inodes[&to], &name), RenameMode::Replace)?;
            }
            Step::Remove(entry) => {
                let (parent, name) = (self.inodes[&entry.parent], name_of(number, entry));
                if entry.is_directory {
                    task.remove_directory(parent, name)?;
                    self.inodes.remove(&number);
                } else {
                    task.unlink(parent, name)?;
                }
            }
        }
        worker.expected.commit_number(at);
        Ok(())
    }

    /// Lists a random directory, and compares it with the model.
    fn check_listing(&self, worker: &mut Worker) -> Result<(), IoError> {
        let nth = worker.rng.random_range(0..self.inodes.len());
        let (&number, &inode) = self.inodes.iter().nth(nth).expect("the index is in range");
        let names = list(&worker.io, inode)?.into_iter().map(|(name, _)| name);
        let found: Vec<String> = names.collect();
        let wanted = self.model.names_in(number);
        if found.len() != wanted.len() || !found.iter().all(|name| wanted.contains(name)) {
            let writer = worker.me;
            worker.tally.data_errors.note(|| {
                format!("{writer}'s tree: directory {number} has {found:?} instead of {wanted:?}")
            });
        }
        Ok(())
    }
}

/// Removes everything in a directory.
fn clear(task: &Task, directory: u64, depth: usize) -> Result<(), IoError> {
    for (name, inode) in list(task, directory)? {
        if is_directory(task, inode, depth)? {
            clear(task, inode, depth + 1)?;
            task.remove_directory(directory, name)?;
        } else {
            task.unlink(directory, name)?;
        }
    }
    Ok(())
}

fn is_directory(task: &Task, inode: u64, depth: usize) -> Result<bool, IoError> {
    if depth >= DEPTH_MAX {
        return Err(IoError::Filesystem(Error::Invalid));
    }
    Ok(task.attributes(inode)?.file_type() == Some(FileType::Directory))
}

fn paths(
    task: &Task,
    (directory, above): (u64, &str),
    depth: usize,
    found: &mut BTreeSet<String>,
) -> Result<(), IoError> {
    for (name, inode) in list(task, directory)? {
        let path = format!("{above}{name}");
        if is_directory(task, inode, depth)? {
            paths(task, (inode, &format!("{path}/")), depth + 1, found)?;
        }
        found.insert(path);
    }
    Ok(())
}

/// Checks a task's tree against the model of its steps.
pub(super) fn verify(
    task: &Task,
    indexes: ExpectedIndexes,
    seed: u64,
    expected: &ExpectedContents,
    errors: &mut Errors,
) -> Result<(), IoError> {
    let writer = expected.writer();
    let root = task.look_up(directory(task, "trees")?, volume::name_of(writer))?;
    let mut found = BTreeSet::new();
    paths(task, (root, ""), 0, &mut found)?;
    let Legal { certain, attempted } = expected.number(indexes.tree());
    let model = Model::after(seed, writer, certain);
    let wanted = model.paths();
    // A failed step may or may not have taken effect.
    let as_attempted = || Model::after(seed, writer, attempted).paths() == found;
    if found != wanted && !(attempted > certain && as_attempted()) {
        let missing: Vec<&String> = wanted.difference(&found).take(3).collect();
        let unexpected: Vec<&String> = found.difference(&wanted).take(3).collect();
        errors.note(|| {
            format!(
                "{writer}'s tree after {certain} to {attempted} steps: {missing:?} and perhaps more are missing, \
                 {unexpected:?} and perhaps more are unexpected"
            )
        });
    }
    Ok(())
}
