//! The `unlinked` workload, which checks that a file stays readable on every node while it is open and unlinked. Each
//! task keeps several such files open and rereads them.
//!
//! A task's newest file keeps its name for a while, so another node may open it. It is unlinked regardless, and every
//! task that has it open must still read the same contents.

use std::collections::VecDeque;

use dlm_admin::nodes::{Errors, Legal};
use fs_node_filesystem::{IoError, Open, Task, UserBuf};
use rand::Rng;

use super::indexes::ExpectedIndexes;
use super::piece::{Chain, Piece, WORDS_MAX};
use super::volume::{directory, if_found, list, name_of, numbered, read, require_full_write};
use crate::workload::expected::ExpectedContents;
use crate::workload::files;
use crate::workload::worker::Worker;

/// The maximum number of its own files that a task keeps open.
const OPEN_MAX: usize = 16;
/// One in this many reads opens a random task's file instead. Of the remaining reads, one in this many first drops the
/// node's cache of the file, so that the data comes from the volume.
const RARE_ONE_IN: u32 = 8;

/// A task's open files.
#[derive(Debug, Default)]
pub(super) struct Unlinked {
    /// The directory of all tasks' directories.
    parent: u64,
    /// The task's own directory.
    directory: u64,
    chain: Chain,
    open: VecDeque<OpenFile>,
    /// Another task's file.
    other: Option<OpenFile>,
    /// The newest file's name, until it is unlinked.
    named: Option<String>,
}

#[derive(Debug)]
struct OpenFile {
    file: Open,
    piece: Piece,
}

impl Unlinked {
    pub(super) fn prepare(&mut self, worker: &Worker) -> Result<(), IoError> {
        let task = &worker.io;
        self.parent = directory(task, "unlinked")?;
        self.directory = files::directory_in(task, self.parent, &name_of(worker.me))?;
        for (name, _) in list(task, self.directory)? {
            task.unlink(self.directory, name)?;
        }
        Ok(())
    }

    /// Unlinks the previous file and creates a new one, or reads a file.
    pub(super) fn operation(&mut self, worker: &mut Worker) -> Result<(), IoError> {
        if !worker.next_is_read() || self.open.is_empty() {
            return self.create_next(worker);
        }
        if worker.rng.random_ratio(1, RARE_ONE_IN) {
            return self.open_another(worker);
        }
        let nth = worker.rng.random_range(0..self.open.len());
        let held = self.other.as_ref().filter(|_| nth == 0);
        let held = held.unwrap_or(&self.open[nth]);
        if worker.rng.random_ratio(1, RARE_ONE_IN) {
            worker.node.forget(held.file.inode());
        }
        check(&worker.io, held, &mut worker.tally.data_errors)
    }

    fn create_next(&mut self, worker: &mut Worker) -> Result<(), IoError> {
        self.unlink_newest(worker)?;
        if self.open.len() >= OPEN_MAX {
            // Closing frees the file's space. Otherwise the volume would soon fill up.
            self.open.pop_front();
        }
        let (number, previous) = self.chain.next();
        let piece = Piece {
            writer: worker.me,
            destination: 0,
            number,
            previous,
            words: worker.rng.random_range(4..=WORDS_MAX),
        };
        let at = ExpectedIndexes::new(&worker.plan.layout).unlinked();
        worker.expected.begin_number(at, 1);
        let name = numbered(worker.me, number);
        let task = &worker.io;
        task.create_file(self.directory, &name)?;
        self.named = Some(name.clone());
        let file = task.open(self.directory, name)?;
        let mut data = piece.to_bytes();
        let written = task.write(file.inode(), 0, &[UserBuf::of(&mut data)])?;
        require_full_write(written, data.len())?;
        self.open.push_back(OpenFile { file, piece });
        Ok(())
    }

    fn unlink_newest(&mut self, worker: &mut Worker) -> Result<(), IoError> {
        if let Some(name) = self.named.take() {
            worker.io.unlink(self.directory, name)?;
            let at = ExpectedIndexes::new(&worker.plan.layout).unlinked();
            worker.expected.set_number(at, 0);
        }
        Ok(())
    }

    /// Replaces `other` with a file that a random task has not unlinked yet.
    fn open_another(&mut self, worker: &mut Worker) -> Result<(), IoError> {
        self.other = None;
        let owner = worker.any_writer();
        let task = &worker.io;
        let Some(directory) = if_found(task.look_up(self.parent, name_of(owner)))? else {
            return Ok(());
        };
        let names = list(task, directory)?;
        let Some((name, _)) = names.first() else {
            return Ok(());
        };
        let Some(file) = if_found(task.open(directory, name))? else {
            return Ok(());
        };
        let data = read(task, file.inode())?;
        match Piece::read(&data) {
            Some(piece) => self.other = Some(OpenFile { file, piece }),
            // The file is empty until its single atomic write.
            None if data.is_empty() => {}
            None => {
                let errors = &mut worker.tally.data_errors;
                errors.note(|| {
                    format!("the file {name}, which is to be unlinked, is incomplete or corrupt")
                });
            }
        }
        Ok(())
    }

    /// Closes all files, and unlinks the newest.
    pub(super) fn end(&mut self, worker: &mut Worker) -> Result<(), IoError> {
        self.other = None;
        self.open.clear();
        self.unlink_newest(worker)
    }
}

/// Checks that an open file is unchanged.
fn check(task: &Task, held: &OpenFile, errors: &mut Errors) -> Result<(), IoError> {
    let data = read(task, held.file.inode())?;
    let piece = held.piece;
    if Piece::read(&data) != Some(piece) || data.len() != piece.words * 8 {
        errors.note(|| {
            let (writer, number) = (piece.writer, piece.number);
            format!("{writer}'s open, unlinked file {number} has changed")
        });
    }
    Ok(())
}

/// Checks that a task left only as many names as `expected`, the record of its own operations, allows.
pub(super) fn verify(
    task: &Task,
    indexes: ExpectedIndexes,
    expected: &ExpectedContents,
    errors: &mut Errors,
) -> Result<(), IoError> {
    let writer = expected.writer();
    let own = task.look_up(directory(task, "unlinked")?, name_of(writer))?;
    let names = list(task, own)?;
    let Legal { certain, attempted } = expected.number(indexes.unlinked());
    if !(certain..=attempted).contains(&(names.len() as u64)) {
        errors.note(|| {
            format!("{writer} should have left {certain} to {attempted} files that were not unlinked yet, but has left \
                 {names:?}")
        });
    }
    Ok(())
}
