//! The journal of the agent (this host's lock daemon), from which a restarted agent recovers its session and its
//! programs' locks. The file has a header with the boot id, then [`Change`]s, each with its length in front.
//!
//! It only has to outlive the process, so it is never synced. After a reboot no program holds a lock, and the file is
//! ignored.
//!
//! The file is usually on `/run`, which any program can fill. An agent that cannot write its journal has to exit, and
//! its programs lose their locks. The journal therefore allocates its space in advance, and never gives it up: it is
//! rewritten into a spare file of the same size, and the two files then exchange their names.
//! Both files together take 1.6 MiB, plus about five times the size of the state.
//!
//! The rest of the file thus has old contents. Each change is followed by [`END`], an impossible length at which every
//! version of the agent stops reading. A new change is written behind that mark, and then its length replaces the mark.
//!
//! A planned restart uses the journal just as the recovery from a crash does. The recovery code therefore runs at every
//! restart, and cannot break unnoticed.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use prost::Message;
use rustix::fs::{CWD, FallocateFlags, RenameFlags, fallocate, renameat_with};
use rustix::io::Errno;

use crate::options::{AgentError, at};
use crate::records::{Change, EventFor, Handle, Lock, Machine, ReplyTo};

const FORMAT: &str = "glockwork agent 1";

/// The file is rewritten when it has grown by half of its last size plus this.
const SLACK_BYTES: u64 = 512 << 10;

/// The start of a length of more than 4 GB. The length stays that large if only its first bytes are replaced.
const END: [u8; 5] = [0xff; 5];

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
    /// The position of [`END`].
    bytes: u64,
    /// The position from which the file is rewritten.
    bytes_max: u64,
    /// The size that both files need, and whether the filesystem had the space for it.
    wanted_bytes: u64,
    is_reserved: bool,
}

/// Encodes a change's length in as many bytes as [`END`] has. Protocol buffers allow such padding.
fn padded_length(length: usize) -> [u8; END.len()] {
    std::array::from_fn(|index| {
        let more = if index + 1 < END.len() { 0x80 } else { 0 };
        ((length as u64 >> (7 * index)) & 0x7f) as u8 | more
    })
}

/// Opens or creates a file, and keeps its allocated space.
fn open(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create(true).truncate(false).open(path)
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
            wanted_bytes: 0,
            is_reserved: false,
        };
        Ok((journal, saved))
    }

    /// Appends a change. If that fails, the file still has all earlier changes.
    pub(crate) fn append(&mut self, change: &Change) -> io::Result<()> {
        let mut bytes = change.encode_to_vec();
        let length = padded_length(bytes.len());
        bytes.extend(END);
        let file = self.file.as_ref().expect("the journal was rewritten");
        file.write_all_at(&bytes, self.bytes + END.len() as u64)?;
        file.write_all_at(&length, self.bytes)?;
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    pub(crate) const fn is_long(&self) -> bool {
        self.bytes > self.bytes_max
    }

    /// Returns whether the journal has the space for more locks. The locks that it has already need none.
    pub(crate) fn has_room(&mut self) -> bool {
        if !self.is_reserved {
            self.is_reserved = self.reserve().is_ok();
        }
        self.is_reserved
    }

    fn spare_path(&self) -> PathBuf {
        self.path.with_extension("new")
    }

    /// Allocates `wanted_bytes` in both files, and frees their space if they are much larger.
    fn reserve(&self) -> io::Result<()> {
        for path in [&self.spare_path(), &self.path] {
            let file = open(path)?;
            let size = file.metadata()?.len();
            if size > 2 * self.wanted_bytes {
                file.set_len(self.wanted_bytes.max(self.bytes + END.len() as u64))?;
            } else if size < self.wanted_bytes {
                // Allocate only the new part. If this fails, tmpfs frees every unwritten page in the range.
                match fallocate(
                    &file,
                    FallocateFlags::empty(),
                    size,
                    self.wanted_bytes - size,
                ) {
                    Ok(()) | Err(Errno::OPNOTSUPP) => {}
                    Err(errno) => return Err(errno.into()),
                }
            }
        }
        Ok(())
    }

    /// Atomically replaces the file with one that has only these changes.
    pub(crate) fn rewrite(
        &mut self,
        changes: impl Iterator<Item = Change>,
    ) -> Result<(), AgentError> {
        let mut bytes = self.header.clone().into_bytes();
        for change in changes {
            bytes.extend(change.encode_length_delimited_to_vec());
        }
        let size = bytes.len() as u64;
        bytes.extend(END);
        let spare = self.spare_path();
        let write = || -> io::Result<File> {
            let file = open(&spare)?;
            file.write_all_at(&bytes, 0)?;
            match renameat_with(CWD, &spare, CWD, &self.path, RenameFlags::EXCHANGE) {
                // There is no journal yet, or the filesystem cannot exchange names.
                Err(Errno::NOENT | Errno::INVAL) => fs::rename(&spare, &self.path)?,
                exchanged => exchanged?,
            }
            Ok(file)
        };
        self.file = Some(write().map_err(at(&self.path))?);
        self.bytes = size;
        self.bytes_max = size + size / 2 + SLACK_BYTES;
        // The state is at most `bytes_max` at the next rewrite. The rest is for operations on its locks.
        self.wanted_bytes = (self.bytes_max + self.bytes_max / 2).next_multiple_of(64 << 10);
        self.is_reserved = self.reserve().is_ok();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufRead;

    use dlm_core::Mode;
    use glockwork_testing::{recorded, repository};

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
        let whole = fs::read(&path).unwrap()[..journal.bytes as usize + END.len()].to_vec();
        let mut torn = whole.clone();
        torn[first..].fill(0);
        torn[first..first + END.len()].copy_from_slice(&END);
        // The bytes reach the file in this order.
        let length = first..first + END.len();
        for position in (length.end..whole.len()).chain(length.clone()) {
            torn[position] = whole[position];
            fs::write(&path, &torn).unwrap();
            let (_, saved) = Journal::read(path.clone(), "boot").unwrap();
            let changes = if position + 1 == length.end { 2 } else { 1 };
            assert_eq!(
                (saved.serial, saved.locks.len() as u64),
                (changes, 2 * changes)
            );
        }
        // An earlier version's file ends wherever its agent was killed.
        for length in first..whole.len() - END.len() {
            fs::write(&path, &whole[..length]).unwrap();
            assert_eq!(Journal::read(path.clone(), "boot").unwrap().1.serial, 1);
        }
    }

    #[test]
    fn a_rewrite_hides_the_old_contents_of_the_spare_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        let (mut journal, _) = Journal::read(path.clone(), "boot").unwrap();
        for count in [9, 7, 3, 1] {
            journal.rewrite((1..count).map(locking)).unwrap();
            journal.append(&locking(count)).unwrap();
            let (_, saved) = Journal::read(path.clone(), "boot").unwrap();
            assert_eq!((saved.serial, saved.locks.len() as u64), (count, 2 * count));
            assert!(journal.has_room());
        }
    }

    #[test]
    fn the_journals_of_released_agents_keep_their_locks() {
        let dir = tempfile::tempdir().unwrap();
        for release in [
            "4ddf87b", "0208ed0c", "c9c9d6fb", "471ada41", "ed9e852c", "e9b04e29",
        ] {
            let mut path = repository(format!("tests/data/released/{release}/journal"));
            if !path.exists() {
                let bytes = recorded::unpack_file(&path.with_extension("zst"));
                path = dir.path().join(release);
                fs::write(&path, bytes).unwrap();
            }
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
