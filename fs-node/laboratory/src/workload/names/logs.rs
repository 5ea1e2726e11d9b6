//! The `append` workload, a stress test of atomic appends: the tasks of all nodes append records to the same logs, and
//! check that none is lost, torn or duplicated. Each task notes its last record in its `ExpectedContents`, for a final
//! check.
//!
//! A log is a directory of numbered files, its *segments*, and all tasks append to the last. A task that finds that
//! segment full creates the next and removes the oldest. If a slow task's segment has been retired meanwhile, the task
//! appends its record again, because readers ignore that segment.
//!
//! A record is a self-checking `Piece`. `ExpectedContents` has two values for each counter: `certain` from the last
//! completed write, and `attempted` from the last one that was begun.

use std::collections::BTreeMap;

use dlm_admin::nodes::{Errors, Legal};
use fs_node_filesystem::gfs2::Error;
use fs_node_filesystem::{IoError, Task, UserBuf};
use rand::Rng;

use super::indexes::ExpectedIndexes;
use super::piece::{Chain, Piece};
use super::volume::{directory, if_found, list, read, require_full_write};
use crate::workload::expected::ExpectedContents;
use crate::workload::files;
use crate::workload::stamp::Writer;
use crate::workload::worker::Worker;

/// The size at which a segment is full. It may grow slightly beyond.
const SEGMENT_BYTES: u64 = 32 << 10;
/// Segments of a log that are kept.
const SEGMENTS: u64 = 4;
/// The maximum length of a record, in words of 8 bytes: 1 KiB.
const RECORD_WORDS_MAX: usize = 128;

/// A task's state for all logs.
#[derive(Debug, Default)]
pub(super) struct Logs {
    logs: Vec<Log>,
}

#[derive(Debug, Default)]
struct Log {
    directory: u64,
    chain: Chain,
    /// The last segment that is known to be full.
    full: u64,
    /// The number of each writer's last record that this task has seen.
    seen: BTreeMap<Writer, u64>,
}

impl Logs {
    pub(super) fn prepare(&mut self, worker: &Worker) -> Result<(), IoError> {
        let parent = directory(&worker.io, "logs")?;
        let log = |log: usize| {
            Ok(Log {
                directory: files::directory_in(&worker.io, parent, &log.to_string())?,
                ..Log::default()
            })
        };
        let logs = ExpectedIndexes::new(&worker.plan.layout).logs;
        self.logs = (0..logs).map(log).collect::<Result<_, IoError>>()?;
        Ok(())
    }

    /// Picks a random log, and appends a record to it or reads it.
    pub(super) fn operation(&mut self, worker: &mut Worker) -> Result<(), IoError> {
        let number = worker.rng.random_range(0..self.logs.len());
        let log = &mut self.logs[number];
        if worker.next_is_read() {
            log.read_and_check(number, worker)
        } else {
            log.append(number, worker)
        }
    }
}

impl Log {
    fn read_and_check(&mut self, number: usize, worker: &mut Worker) -> Result<(), IoError> {
        let errors = &mut worker.tally.data_errors;
        for (writer, last) in last_records(&worker.io, self.directory, number, errors)? {
            let seen = self.seen.entry(writer).or_default();
            if last < *seen {
                errors.note(|| {
                    format!("log {number}: {writer}'s record {seen} was seen earlier, but its last record is now \
                             {last}")
                });
            }
            *seen = last;
        }
        Ok(())
    }

    fn append(&mut self, number: usize, worker: &mut Worker) -> Result<(), IoError> {
        let (record, previous) = self.chain.next();
        let piece = Piece {
            writer: worker.me,
            destination: number as u32,
            number: record,
            previous,
            words: worker.rng.random_range(4..=RECORD_WORDS_MAX),
        };
        let indexes = ExpectedIndexes::new(&worker.plan.layout);
        worker.expected.begin_number(indexes.record(number), record);
        let mut data = piece.to_bytes();
        let segment = self.append_to_last_segment(&worker.io, &mut data)?;
        self.chain.confirm();
        worker.expected.commit_number(indexes.record(number));
        worker.expected.set_number(indexes.segment(number), segment);
        Ok(())
    }

    /// Appends to the last segment, and returns its number.
    fn append_to_last_segment(&mut self, task: &Task, data: &mut [u8]) -> Result<u64, IoError> {
        loop {
            let segments = segments(task, self.directory)?;
            let last = segments.last().copied().unwrap_or(0);
            if last <= self.full {
                self.create_segment(task, last + 1)?;
                continue;
            }
            let Some(open) = if_found(task.open(self.directory, last.to_string()))? else {
                continue;
            };
            require_full_write(task.append(open.inode(), &[UserBuf::of(data)])?, data.len())?;
            if task.attributes(open.inode())?.size >= SEGMENT_BYTES {
                self.full = last;
            }
            if self::segments(task, self.directory)?.contains(&last) {
                return Ok(last);
            }
        }
    }

    /// Creates a segment, unless another task was faster, and removes retired ones.
    fn create_segment(&self, task: &Task, segment: u64) -> Result<(), IoError> {
        match task.create_file(self.directory, segment.to_string()) {
            Ok(_) => {}
            Err(IoError::Filesystem(Error::Exists)) => return Ok(()),
            Err(error) => return Err(error),
        }
        for (name, _) in list(task, self.directory)? {
            let old = name.parse().is_ok_and(|old: u64| old + SEGMENTS <= segment);
            if old {
                if_found(task.unlink(self.directory, &name))?;
            }
        }
        Ok(())
    }
}

/// Returns a log's current segments in order.
fn segments(task: &Task, directory: u64) -> Result<Vec<u64>, IoError> {
    let names = list(task, directory)?;
    let numbers = names.iter().filter_map(|(name, _)| name.parse().ok());
    let mut numbers: Vec<u64> = numbers.collect();
    numbers.sort_unstable();
    let last = numbers.last().copied().unwrap_or(0);
    numbers.retain(|&number| number + SEGMENTS > last);
    Ok(numbers)
}

/// Reads a log, checks that each writer's records are unique, intact and in order, and returns each writer's last.
fn last_records(
    task: &Task,
    directory: u64,
    log: usize,
    errors: &mut Errors,
) -> Result<BTreeMap<Writer, u64>, IoError> {
    let mut parts = Vec::new();
    // Read the newest segment first: a record's predecessors are then already in that segment or an earlier one.
    for segment in segments(task, directory)?.into_iter().rev() {
        let Some(open) = if_found(task.open(directory, segment.to_string()))? else {
            break;
        };
        parts.push((segment, read(task, open.inode())?));
    }
    let mut last = BTreeMap::new();
    for (segment, data) in parts.iter().rev() {
        check(log, *segment, data, &mut last, errors);
    }
    Ok(last)
}

/// Checks the records of one segment.
fn check(
    log: usize,
    segment: u64,
    data: &[u8],
    last: &mut BTreeMap<Writer, u64>,
    errors: &mut Errors,
) {
    let mut at = 0;
    while at < data.len() {
        let piece = Piece::read(&data[at..]).filter(|piece| piece.destination as usize == log);
        let Some(piece) = piece else {
            errors
                .note(|| format!("log {log}, segment {segment}: no complete record at byte {at}"));
            return;
        };
        let before = last.insert(piece.writer, piece.number);
        piece.check_follows("log", before, errors);
        at += piece.words * 8;
    }
}

/// Checks a writer's records against its expected contents.
pub(super) fn verify(
    task: &Task,
    indexes: ExpectedIndexes,
    expected: &ExpectedContents,
    errors: &mut Errors,
) -> Result<(), IoError> {
    let parent = directory(task, "logs")?;
    let writer = expected.writer();
    for log in 0..indexes.logs {
        let directory = files::directory_in(task, parent, &log.to_string())?;
        let kept = segments(task, directory)?.first().copied().unwrap_or(0);
        let found = last_records(task, directory, log, errors)?;
        let found = found.get(&writer).copied();
        let Legal { certain, attempted } = expected.number(indexes.record(log));
        // The record may have been in a removed segment.
        let gone = found.is_none() && expected.number(indexes.segment(log)).certain < kept;
        let missing = certain > 0 && !gone && found.is_none_or(|last| last < certain);
        // Records from the writer's earlier runs have smaller numbers.
        if missing || found.is_some_and(|last| last > attempted.max(certain) && attempted > 0) {
            errors.note(|| {
                format!(
                    "log {log}: {writer}'s last record should be {certain} to {attempted}, but is {found:?}"
                )
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_torn_or_duplicate_record_is_detected() {
        let record = |task, number: u64| {
            let piece = Piece {
                writer: Writer { node: 0, task },
                destination: 3,
                number,
                previous: number - 1,
                words: 6,
            };
            piece.to_bytes()
        };
        let errors = |records: &[Vec<u8>]| {
            let mut errors = Errors::default();
            check(3, 1, &records.concat(), &mut BTreeMap::new(), &mut errors);
            errors.count
        };
        let all = [record(0, 5), record(1, 9), record(0, 6), record(1, 10)];
        assert_eq!(errors(&all), 0);
        assert_eq!(errors(&[record(0, 5), record(1, 9), record(0, 7)]), 1);
        assert_eq!(errors(&[record(0, 5), record(0, 5)]), 1);
        assert_eq!(errors(&[record(0, 6), record(0, 5)]), 1);
        let mut torn = record(0, 5);
        torn.truncate(40);
        assert_eq!(errors(&[torn, record(0, 6)]), 1);
    }
}
