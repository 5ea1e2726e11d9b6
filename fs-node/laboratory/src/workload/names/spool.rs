//! The `spool` workload, a stress test of renames across nodes, with mailboxes as in `maildir`. The sending task writes
//! a message in its directory `tmp` and renames it into the mailbox's `new`. The task that owns the mailbox renames it
//! into `cur`. Each sender's last message stays there until the next arrives, so that other nodes can verify it against
//! the sender's `ExpectedContents`, its record of what it sent.
//!
//! A message is a self-checking `Piece`. `ExpectedContents` has two values for each counter: `certain` from the last
//! completed write, and `attempted` from the last one that was begun.

use std::collections::BTreeMap;

use dlm_admin::nodes::{Errors, Legal};
use fs_node_filesystem::gfs2::Error;
use fs_node_filesystem::gfs2::namespace::RenameMode;
use fs_node_filesystem::{IoError, Task, UserBuf};
use rand::Rng;

use super::indexes::ExpectedIndexes;
use super::piece::{Chain, Piece};
use super::volume::{self, directory, if_found, list, name_of, numbered, read};
use crate::workload::expected::ExpectedContents;
use crate::workload::files;
use crate::workload::stamp::Writer;
use crate::workload::worker::Worker;

/// The maximum number of unread messages per sender in a mailbox.
const WAITING_MAX: u64 = 8;
/// One in this many messages is synced before it is sent.
const SYNC_EVERY: u32 = 8;
/// A message's name in `tmp`.
const MESSAGE: &str = "message";
/// The maximum length of a message, in words of 8 bytes: 8 KiB.
const MESSAGE_WORDS_MAX: usize = 1024;

/// The directories of a mailbox.
#[derive(Clone, Copy, Debug)]
struct Mailbox {
    new: u64,
    cur: u64,
}

impl Mailbox {
    /// Finds or creates the mailbox.
    fn open(task: &Task, number: usize) -> Result<Self, IoError> {
        let own = files::directory_in(task, directory(task, "spool")?, &number.to_string())?;
        Ok(Self {
            new: files::directory_in(task, own, "new")?,
            cur: files::directory_in(task, own, "cur")?,
        })
    }
}

/// A task's state for the mailboxes.
#[derive(Debug, Default)]
pub(super) struct Spool {
    tmp: u64,
    /// The index of the task's own mailbox.
    own: usize,
    mailboxes: Vec<Option<Mailbox>>,
    /// The numbering of the messages sent to each mailbox.
    sent: Vec<Chain>,
    /// The last message taken from each sender.
    received: BTreeMap<Writer, u64>,
}

impl Spool {
    pub(super) fn prepare(&mut self, worker: &Worker) -> Result<(), IoError> {
        let (task, me) = (&worker.io, worker.me);
        self.tmp = files::directory_in(task, directory(task, "tmp")?, &name_of(me))?;
        let mailboxes = ExpectedIndexes::new(&worker.plan.layout).mailboxes;
        self.own = worker.plan.layout.counter(me);
        self.mailboxes = vec![None; mailboxes];
        self.sent = vec![Chain::default(); mailboxes];
        let own = self.mailbox(task, self.own)?;
        for (name, _) in list(task, own.cur)? {
            let Some((sender, number)) = volume::parse(&name) else {
                continue;
            };
            // The reader may have died between taking a message and unlinking its predecessor.
            let last = self.received.entry(sender).or_default();
            let (older, newer) = (number.min(*last), number.max(*last));
            *last = newer;
            if older > 0 {
                task.unlink(own.cur, numbered(sender, older))?;
            }
        }
        Ok(())
    }

    fn mailbox(&mut self, task: &Task, number: usize) -> Result<Mailbox, IoError> {
        if let Some(mailbox) = self.mailboxes[number] {
            return Ok(mailbox);
        }
        let mailbox = Mailbox::open(task, number)?;
        self.mailboxes[number] = Some(mailbox);
        Ok(mailbox)
    }

    /// Sends a message to a random mailbox, or takes one from the task's own.
    pub(super) fn operation(&mut self, worker: &mut Worker) -> Result<(), IoError> {
        if worker.next_is_read() {
            return self.receive(worker);
        }
        let to = worker.rng.random_range(0..self.mailboxes.len());
        let mailbox = self.mailbox(&worker.io, to)?;
        let next = self.sent[to].peek();
        let oldest = numbered(worker.me, next - WAITING_MAX);
        if if_found(worker.io.look_up(mailbox.new, oldest))?.is_some() {
            // The destination mailbox is full, so the task reads its own mailbox instead.
            return self.receive(worker);
        }
        self.send(worker, to, mailbox)
    }

    fn send(&mut self, worker: &mut Worker, to: usize, mailbox: Mailbox) -> Result<(), IoError> {
        let (number, previous) = self.sent[to].next();
        let piece = Piece {
            writer: worker.me,
            destination: to as u32,
            number,
            previous,
            words: worker.rng.random_range(4..=MESSAGE_WORDS_MAX),
        };
        let at = ExpectedIndexes::new(&worker.plan.layout).message(to);
        worker.expected.begin_number(at, number);
        let task = &worker.io;
        let inode = match task.create_file(self.tmp, MESSAGE) {
            // A failed send left its file behind.
            Err(IoError::Filesystem(Error::Exists)) => {
                task.unlink(self.tmp, MESSAGE)?;
                task.create_file(self.tmp, MESSAGE)
            }
            made => made,
        }?;
        let mut data = piece.to_bytes();
        let written = task.write(inode, 0, &[UserBuf::of(&mut data)])?;
        volume::require_full_write(written, data.len())?;
        if worker.rng.random_ratio(1, SYNC_EVERY) {
            task.sync(inode)?;
        }
        let name = numbered(worker.me, number);
        let (from, to_name) = ((self.tmp, MESSAGE), (mailbox.new, name));
        task.rename(from, to_name, RenameMode::NoReplace)?;
        self.sent[to].confirm();
        worker.expected.commit_number(at);
        Ok(())
    }

    /// Takes the next message of some sender, if there is one.
    fn receive(&mut self, worker: &mut Worker) -> Result<(), IoError> {
        let mailbox = self.mailbox(&worker.io, self.own)?;
        let task = &worker.io;
        let mut next: BTreeMap<Writer, u64> = BTreeMap::new();
        for (name, _) in list(task, mailbox.new)? {
            match volume::parse(&name) {
                Some((sender, number)) => {
                    let first = next.entry(sender).or_insert(number);
                    *first = number.min(*first);
                }
                None => note_unknown_name(self.own, &name, &mut worker.tally.data_errors),
            }
        }
        if next.is_empty() {
            return Ok(());
        }
        let nth = worker.rng.random_range(0..next.len());
        let (&sender, &number) = next.iter().nth(nth).expect("the index is in range");
        let name = numbered(sender, number);
        let (from, to) = ((mailbox.new, &name), (mailbox.cur, &name));
        task.rename(from, to, RenameMode::NoReplace)?;
        let errors = &mut worker.tally.data_errors;
        let last = self.received.get(&sender).copied();
        let piece = read_message(task, self.own, mailbox, (sender, number), errors)?;
        if let Some(piece) = piece {
            piece.check_follows("mailbox", last, errors);
        }
        self.received.insert(sender, number);
        if let Some(last) = last {
            task.unlink(mailbox.cur, numbered(sender, last))?;
        }
        Ok(())
    }
}

fn note_unknown_name(mailbox: usize, name: &str, errors: &mut Errors) {
    errors.note(|| format!("mailbox {mailbox} has {name:?}, which no task sent"));
}

/// Reads a message, and checks that it is intact and in exactly one of `new` and `cur`.
fn read_message(
    task: &Task,
    number: usize,
    mailbox: Mailbox,
    (sender, message): (Writer, u64),
    errors: &mut Errors,
) -> Result<Option<Piece>, IoError> {
    let name = numbered(sender, message);
    let new = if_found(task.look_up(mailbox.new, &name))?;
    let cur = if_found(task.look_up(mailbox.cur, &name))?;
    let ((Some(inode), None) | (None, Some(inode))) = (new, cur) else {
        let places = new.map_or("no place", |_| "both places");
        errors.note(|| format!("mailbox {number}: {sender}'s message {message} is in {places}"));
        return Ok(None);
    };
    let data = read(task, inode)?;
    let piece = Piece::read(&data).filter(|piece| {
        piece.words * 8 == data.len()
            && (piece.destination as usize, piece.writer, piece.number) == (number, sender, message)
    });
    if piece.is_none() {
        errors.note(|| {
            format!("mailbox {number}: {sender}'s message {message} is incomplete or corrupt")
        });
    }
    Ok(piece)
}

/// Checks that each mailbox has the sender's last message, and that the sender's messages form a chain.
pub(super) fn verify(
    task: &Task,
    indexes: ExpectedIndexes,
    expected: &ExpectedContents,
    errors: &mut Errors,
) -> Result<(), IoError> {
    let sender = expected.writer();
    for number in 0..indexes.mailboxes {
        let Legal { certain, attempted } = expected.number(indexes.message(number));
        if attempted == 0 {
            continue;
        }
        let mailbox = Mailbox::open(task, number)?;
        let names = [list(task, mailbox.new)?, list(task, mailbox.cur)?].concat();
        let messages = names.iter().filter_map(|(name, _)| volume::parse(name));
        let messages = messages.filter(|&(writer, _)| writer == sender);
        let mut messages: Vec<u64> = messages.map(|(_, message)| message).collect();
        messages.sort_unstable();
        messages.dedup();
        let mut last = None;
        for &message in &messages {
            if let Some(piece) = read_message(task, number, mailbox, (sender, message), errors)? {
                piece.check_follows("mailbox", last, errors);
            }
            last = Some(message);
        }
        let found = last.unwrap_or(0);
        // If no send is known to have succeeded, the mailbox may have a message from an earlier run, or none.
        if found < certain || found > attempted {
            errors.note(|| {
                format!(
                    "mailbox {number}: {sender}'s last message should be {certain} to {attempted}, but is {last:?}"
                )
            });
        }
    }
    Ok(())
}
