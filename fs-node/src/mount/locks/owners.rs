//! Tracks the *owners* of the mount's file locks, which are processes and open files.
//!
//! A mutex (`Turns`) serializes the requests of one owner on one file. But a request that waits for another owner's
//! lock must not block its own owner's other threads. So a new request *displaces* the waiting request, which releases
//! the mutex and retries afterwards.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dlm_admin::internal::details::FIRST_PROGRAM;
use dlm_locks::Owner;
use fs_core::mount_life::LockOwner;
use fs_core::ranges::Ranges;
use fs_node_filesystem::for_mount::{HeldFile, HeldRanges};
use fs_node_filesystem::{IoError, LockKind};
use tokio::sync::{Mutex, MutexGuard, Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;

/// If several threads of one owner wait for locks on one file, one thread waits at the server, and the others retry at
/// this interval.
const TURN: Duration = Duration::from_millis(50);

/// A conflicting lock: its kind, its first and last byte, and its process id. The id is 0 if the process does not use
/// this mount.
pub(crate) type Conflict = (LockKind, u64, u64, u32);

/// Returns an owner's number for the lock manager. The number is the same in all files, and is higher than the numbers
/// of the node's tasks. It has 53 bits, so that no JSON parser rounds it. It identifies the owner in the lock graph and
/// in deadlock detection. Mutual exclusion does not depend on it.
pub(super) const fn number_of(owner: LockOwner) -> Owner {
    const FIRST: u64 = FIRST_PROGRAM.0;
    let (LockOwner::Fcntl(number) | LockOwner::Flock(number)) = owner;
    Owner(FIRST + number % FIRST)
}

/// An owner in a file, with the process and the thread of its last request.
pub(crate) struct Requester {
    pub(crate) owner: Owner,
    pub(crate) inode: u64,
    pub(crate) handle: Option<u64>,
    pub(crate) process: u32,
    pub(crate) thread: u32,
    pub(crate) is_asking: bool,
}

/// One owner's locks in one file.
#[derive(Default)]
pub(super) struct Held {
    pub(super) ranges: HeldRanges,
    pub(super) whole: HeldFile,
    /// The open file and the process of the last lock.
    pub(super) handle: u64,
    pub(super) pid: u32,
    reserved: Option<OwnedSemaphorePermit>,
}

impl Held {
    /// Sets this owner's share of `room`, the mount's limit on server locks, to `locks`. Lowering it never fails.
    pub(super) fn reserve(&mut self, room: &Arc<Semaphore>, locks: usize) -> Result<(), IoError> {
        let had = self.reserved.as_ref().map_or(0, |had| had.num_permits());
        let more = Arc::clone(room).try_acquire_many_owned(locks.saturating_sub(had) as u32);
        let mut all = more.map_err(|_| IoError::TooManyLocks)?;
        if let Some(had) = self.reserved.take() {
            all.merge(had);
        }
        self.reserved = all.split(locks);
        Ok(())
    }

    /// Counts the locks that the owner has at the lock manager.
    pub(super) fn locks(&self) -> usize {
        self.ranges.blocks() + usize::from(self.whole.is_held())
    }
}

/// A mutex that gives one request at a time access to an owner's locks in a file.
#[derive(Default)]
pub(super) struct Turns {
    held: Mutex<Held>,
    pub(super) displaced: Notify,
}

impl Turns {
    /// Takes the mutex, and displaces its holder. If `patient`, first waits for `TURN`, so that two waiting requests do
    /// not displace each other continuously.
    pub(super) async fn take(&self, mut patient: bool) -> MutexGuard<'_, Held> {
        if let Ok(held) = self.held.try_lock() {
            return held;
        }
        let mut locking = pin!(self.held.lock());
        loop {
            if !std::mem::take(&mut patient) {
                self.displaced.notify_one();
            }
            if let Ok(held) = timeout(TURN, &mut locking).await {
                return held;
            }
        }
    }
}

/// An owner in a file, with a copy of the owner's state from the last time that its mutex was released. The copy can be
/// read without waiting.
#[derive(Default)]
struct Entry {
    turns: Arc<Turns>,
    requests: usize,
    /// `None` if it holds no lock.
    handle: Option<u64>,
    pid: u32,
    /// The process and the thread of the last request for a lock.
    requester: (u32, u32),
    ranges: Ranges,
}

#[derive(Default)]
struct File {
    entries: BTreeMap<LockOwner, Entry>,
    /// Each unlock after a close(2) holds a receiver of this channel. New locks wait until no receiver is left, because
    /// close(2) returns before its unlock has finished, and a trylock right after the close must not fail.
    releases: watch::Sender<()>,
}

/// The owners of each file, by inode number. An owner has an entry only while it has a lock or a running request.
#[derive(Default)]
pub(super) struct Owners(HashMap<u64, File>);

impl Owners {
    /// Counts a request until [`Self::leave`]. Returns the owner's mutex and the file's `releases` channel.
    pub(super) fn enter(&mut self, inode: u64, who: LockOwner) -> (Arc<Turns>, watch::Sender<()>) {
        let file = self.0.entry(inode).or_default();
        let entry = file.entries.entry(who).or_default();
        entry.requests += 1;
        (Arc::clone(&entry.turns), file.releases.clone())
    }

    pub(super) fn note_requester(&mut self, inode: u64, who: LockOwner, by: (u32, u32)) {
        if let Some(entry) = self.entry(inode, who) {
            entry.requester = by;
        }
    }

    fn entry(&mut self, inode: u64, who: LockOwner) -> Option<&mut Entry> {
        self.0.get_mut(&inode)?.entries.get_mut(&who)
    }

    /// See [`super::FileLocks::users`]. Owners with a request come first.
    pub(super) fn users(&self, most: usize) -> Vec<Requester> {
        let all = |has_request: bool| {
            self.0.iter().flat_map(move |(&inode, file)| {
                let entries = file.entries.iter();
                let entries = entries.filter(move |(_, entry)| (entry.requests > 0) == has_request);
                entries.map(move |(who, entry)| Requester {
                    owner: number_of(*who),
                    inode,
                    handle: entry.handle,
                    process: entry.requester.0,
                    thread: entry.requester.1,
                    is_asking: has_request,
                })
            })
        };
        all(true).chain(all(false)).take(most).collect()
    }

    /// Copies an owner's locks into its entry, when a request has finished using the owner's mutex.
    pub(super) fn note(&mut self, inode: u64, who: LockOwner, held: &Held) {
        if let Some(entry) = self.entry(inode, who) {
            entry.handle = (held.locks() > 0).then_some(held.handle);
            entry.pid = held.pid;
            entry.ranges.clone_from(held.ranges.ranges());
        }
    }

    pub(super) fn leave(&mut self, inode: u64, who: LockOwner) {
        if let Some(file) = self.0.get_mut(&inode)
            && let Some(entry) = file.entries.get_mut(&who)
        {
            entry.requests -= 1;
            if entry.requests == 0 && entry.handle.is_none() {
                file.entries.remove(&who);
            }
            if file.entries.is_empty() {
                self.0.remove(&inode);
            }
        }
    }

    /// Forgets all locks. An owner with a running request loses its locks when that request ends.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    pub(super) fn holds(&self, inode: u64, who: LockOwner) -> bool {
        let entry = self.0.get(&inode).and_then(|file| file.entries.get(&who));
        entry.is_some_and(|entry| entry.handle.is_some())
    }

    pub(super) fn holds_anywhere(&self, who: LockOwner) -> bool {
        self.0.keys().any(|&inode| self.holds(inode, who))
    }

    pub(super) fn holding_through(&self, inode: u64, handle: u64) -> Vec<LockOwner> {
        let found = self.of(inode).filter(|(_, it)| it.handle == Some(handle));
        found.map(|(&who, _)| who).collect()
    }

    pub(super) fn in_the_way(
        &self,
        inode: u64,
        who: LockOwner,
        range: &Range<u64>,
        kind: LockKind,
    ) -> Option<Conflict> {
        let mut others = self.of(inode).filter(|&(&other, _)| other != who);
        others.find_map(|(_, entry)| {
            let (range, kind) = entry.ranges.in_the_way(range, kind)?;
            Some((kind, range.start, range.end - 1, entry.pid))
        })
    }

    fn of(&self, inode: u64) -> impl Iterator<Item = (&LockOwner, &Entry)> {
        self.0.get(&inode).into_iter().flat_map(|it| &it.entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_without_locks_is_removed_after_its_last_request() {
        let (mut owners, who) = (Owners::default(), LockOwner::Fcntl(1));
        owners.enter(7, who);
        owners.enter(7, who);
        owners.note(7, who, &Held::default());
        owners.leave(7, who);
        assert_eq!(owners.of(7).count(), 1);
        owners.leave(7, who);
        assert!(owners.0.is_empty());
    }

    #[test]
    fn owners_share_the_room_for_locks_and_give_it_back() {
        let room = Arc::new(Semaphore::new(10));
        let (mut one, mut other) = (Held::default(), Held::default());
        one.reserve(&room, 7).expect("room");
        other.reserve(&room, 3).expect("room");
        let refused = other.reserve(&room, 4).expect_err("no room");
        assert_eq!(refused.errno(), libc::ENOLCK);
        one.reserve(&room, 6).expect("less");
        other.reserve(&room, 4).expect("room");
        drop((one, other));
        assert_eq!(room.available_permits(), 10);
    }
}
