//! The journal of the agent (this host's lock daemon), from which a restarted agent recovers its session and its
//! programs' locks. The file has a header with the boot id, then [`Change`]s, each with its length in front.
//!
//! It only has to outlive the process, so it is never synced. After a reboot no program holds a lock, and the file is
//! ignored.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::PathBuf;

use prost::Message;

use crate::options::{AgentError, at};
use crate::records::{Change, EventFor, Handle, Lock, Machine, ReplyTo};

const FORMAT: &str = "glockwork agent 1";

/// The file is rewritten when it has grown to twice its last size plus this.
const SLACK_BYTES: u64 = 4 << 20;

/// The state after all changes in the journal.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Saved {
    pub(crate) machine: Machine,
    pub(crate) handles: BTreeMap<u64, Handle>,
    pub(crate) locks: BTreeMap<u64, Box<Lock>>,
    pub(crate) serial: u64,
    /// Replies that their callers may not have received.
    pub(crate) replies: Vec<ReplyTo>,
    /// Events that the agent may not have written to their pipes.
    pub(crate) events: Vec<EventFor>,
}

impl Saved {
    pub(crate) fn apply(&mut self, change: Change) {
        if let Some(machine) = change.machine {
            self.machine = machine;
        }
        let handles = change.handles.into_iter();
        self.handles.extend(handles.map(|it| (it.owner, it)));
        let locks = change.locks.into_iter();
        self.locks.extend(locks.map(|it| (it.id, Box::new(it))));
        for owner in change.handles_gone {
            self.handles.remove(&owner);
        }
        for id in change.locks_gone {
            self.locks.remove(&id);
        }
        self.serial = change.serial;
        // An agent sends a step's replies before it journals the next step.
        self.replies.retain(|reply| reply.is_unclaimed);
        self.replies.extend(change.replies);
        let is_unsent = |one: &EventFor| one.event.sequence >= change.unsent_from;
        if self.events.first().is_some_and(|first| !is_unsent(first)) {
            self.events.retain(is_unsent);
        }
        self.events.extend(change.events);
    }
}

pub(crate) struct Journal {
    path: PathBuf,
    header: String,
    file: Option<File>,
    bytes: u64,
    bytes_max: u64,
}

impl Journal {
    /// Reads the journal at `path`, if there is one. The caller must [rewrite](Self::rewrite) it before it appends.
    pub(crate) fn read(path: PathBuf, boot: &str) -> Result<(Self, Saved), AgentError> {
        let header = format!("{}\n{FORMAT}\n", boot.trim());
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read.map_err(at(&path))?,
        };
        let mut saved = Saved::default();
        if bytes.starts_with(boot.trim().as_bytes()) {
            let unreadable = |why: &str| AgentError::State {
                path: path.clone(),
                why: why.to_owned(),
            };
            let rest = bytes.strip_prefix(header.as_bytes());
            let mut rest = rest.ok_or_else(|| unreadable("it has another format"))?;
            // A killed agent may have written only a part of its last change, which then had no effect.
            while let Ok(length) = prost::decode_length_delimiter(&mut rest)
                && let Some((change, later)) = rest.split_at_checked(length)
            {
                saved.apply(Change::decode(change).map_err(|_| unreadable("it is damaged"))?);
                rest = later;
            }
        }
        let journal = Self {
            path,
            header,
            file: None,
            bytes: 0,
            bytes_max: 0,
        };
        Ok((journal, saved))
    }

    pub(crate) fn append(&mut self, change: &Change) -> Result<(), AgentError> {
        let bytes = change.encode_length_delimited_to_vec();
        self.bytes += bytes.len() as u64;
        let file = self.file.as_mut().expect("the journal was rewritten");
        file.write_all(&bytes).map_err(at(&self.path))
    }

    pub(crate) const fn is_long(&self) -> bool {
        self.bytes > self.bytes_max
    }

    /// Atomically replaces the file with one that has only these changes.
    pub(crate) fn rewrite(
        &mut self,
        changes: impl Iterator<Item = Change>,
    ) -> Result<(), AgentError> {
        let new = self.path.with_extension("new");
        let write = || -> io::Result<File> {
            let mut file = BufWriter::new(File::create(&new)?);
            file.write_all(self.header.as_bytes())?;
            for change in changes {
                file.write_all(&change.encode_length_delimited_to_vec())?;
            }
            let file = file.into_inner()?;
            fs::rename(&new, &self.path)?;
            Ok(file)
        };
        let file = write().map_err(at(&self.path))?;
        self.bytes = file.metadata().map_err(at(&self.path))?.len();
        self.bytes_max = 2 * self.bytes + SLACK_BYTES;
        self.file = Some(file);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufRead;

    use dlm_core::Mode;
    use glockwork_testing::repository;

    use super::*;

    fn locking(id: u64) -> Change {
        let lock = |id| Lock {
            id,
            name: vec![b'x'; 64],
            ..Lock::default()
        };
        Change {
            locks: vec![lock(id), lock(id + 100)],
            serial: id,
            ..Change::default()
        }
    }

    #[test]
    fn a_partly_written_change_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        let (mut journal, _) = Journal::read(path.clone(), "boot").unwrap();
        journal.rewrite([locking(1)].into_iter()).unwrap();
        let first = journal.bytes as usize;
        journal.append(&locking(2)).unwrap();
        let whole = fs::read(&path).unwrap();
        for length in first..=whole.len() {
            fs::write(&path, &whole[..length]).unwrap();
            let (_, saved) = Journal::read(path.clone(), "boot").unwrap();
            let changes = if length == whole.len() { 2 } else { 1 };
            assert_eq!(
                (saved.serial, saved.locks.len() as u64),
                (changes, 2 * changes)
            );
        }
    }

    #[test]
    fn the_journals_of_released_agents_keep_their_locks() {
        for release in ["4ddf87b", "0208ed0c", "c9c9d6fb", "471ada41"] {
            let path = repository(format!("tests/data/released/{release}/journal"));
            let bytes = fs::read(&path).unwrap();
            let boot = bytes.lines().next().unwrap().unwrap();
            let (_, saved) = Journal::read(path, &boot).unwrap();
            let locks = saved.locks.values();
            let locks: Vec<_> = locks.map(|lock| (&lock.name[..], lock.held())).collect();
            assert_eq!(locks, [(&b"held"[..], Some(Mode::Ex))], "{release}");
            let mut owners = saved.locks.values().map(|lock| lock.owner);
            assert!(owners.all(|owner| saved.handles.contains_key(&owner)));
        }
    }

    #[test]
    fn a_journal_from_another_boot_is_ignored_and_an_unknown_format_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        let (mut journal, _) = Journal::read(path.clone(), "one").unwrap();
        journal.rewrite([locking(1)].into_iter()).unwrap();
        assert_eq!(
            Journal::read(path.clone(), "two").unwrap().1,
            Saved::default()
        );
        fs::write(&path, "one\nglockwork agent 2\n").unwrap();
        let error = Journal::read(path, "one").err().unwrap().to_string();
        assert!(error.contains("another format"), "{error}");
    }
}
