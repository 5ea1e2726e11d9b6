//! Helps the kernel to follow what another node has moved.
//!
//! The kernel assumes that no name changes while it has the directory locked. Two things go wrong if one does:
//!
//! - A `rename` looks its two names up one after the other. If another node moves the file in between, the kernel finds
//!   it under both, and reports success without a request.
//! - The kernel keeps one place for each directory. If a lookup finds it elsewhere, the kernel only tries the locks that
//!   the move needs, and gives `ESTALE` if it misses one. A `rename` holds one of them itself.
//!
//! A call that changes a name needs only the type and the permissions of what it finds there, because its request
//! carries the name. The daemon answers such a lookup with a *stand-in*: the inode's attributes under a number that is
//! used once. The kernel takes it for another inode, sends the request, and drops it at the next lookup.
//!
//! Any other call gets the directory itself. The daemon also looks the new name up on a thread of its own, and holds
//! the call's retry back until that has worked.
//!
//! After a `rename` the kernel moves what it had looked up, even if another node has put something else there since. A
//! lookup that only revalidates a name takes no lock, so it can confirm an entry that such a rename is moving away. The
//! daemon's own lookup therefore waits for renames under way, and begins again if one has overtaken it.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::os::fd::BorrowedFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dlm_locks::Owner;
use fs_core::gfs2::disk::{Dinode, Inum};

use super::caller::may_be_renaming;
use super::daemon::{Call, WOULD_WAIT, until};
use super::inodes::{Errno, Inode, InodeState};
use super::own_calls::{OwnCall, look_up};
use crate::filesystem::locked;

/// How long a retry waits. The locks may belong to a call that waits for this very thread.
const RETRY_MAX: Duration = Duration::from_secs(2);
/// The same if the daemon's lookup waits for a lock. The retry would then queue behind it.
const QUEUED_MAX: Duration = Duration::from_millis(20);

/// After this many threads have found a file, those that are in no rename are forgotten.
const FINDS_MAX: usize = 32;
/// Stands for the kernel's cache of names.
const ANY_THREAD: u32 = u32::MAX;
/// Marks the numbers of stand-ins. No volume has that many blocks.
const STAND_IN: u64 = 1 << 63;

/// A hash of a directory and a name.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Place(u64);

impl Place {
    const fn bit(self) -> u64 {
        1 << (self.0 % u64::BITS as u64)
    }
}

/// The directory that the kernel has last found at each place. A known directory without an entry may be anywhere. Lock
/// this after an inode.
#[derive(Default)]
pub(super) struct Places {
    directories: Mutex<HashMap<Place, u64>>,
    /// Counts this node's renames of a directory that the kernel may have had elsewhere.
    blind_renames: Arc<AtomicU64>,
}

impl Places {
    /// Notes where the kernel has the directory `number`, or that it has forgotten it.
    pub(super) fn put(&self, number: u64, whereabouts: &mut Whereabouts, place: Option<Place>) {
        let old = std::mem::replace(&mut whereabouts.place, place);
        if old.or(place).is_none() {
            return;
        }
        let mut all = locked(&self.directories);
        if let Some(old) = old.filter(|old| all.get(old) == Some(&number)) {
            all.remove(&old);
        }
        all.extend(place.map(|place| (place, number)));
    }

    /// Returns whether the kernel may have the directory `number` at another place.
    fn is_elsewhere(&self, number: u64, whereabouts: &Whereabouts, place: Place) -> bool {
        // The name may belong to another inode by the time of the daemon's lookup.
        let has_arrived =
            |one: &Move| one.call.has_found(number) || one.is_shown && one.call.has_failed();
        whereabouts.place.is_some() && locked(&self.directories).get(&place) != Some(&number)
            || !whereabouts.moving.iter().all(has_arrived)
    }

    fn clear(&self, place: Place) {
        locked(&self.directories).remove(&place);
    }
}

/// Where the kernel has found an inode.
#[derive(Default)]
pub(super) struct Whereabouts {
    /// Each thread's last lookup of a file.
    finds: Vec<(u32, Place, Instant)>,
    /// Where the kernel has a directory, or will have it after the move.
    place: Option<Place>,
    moving: Option<Move>,
    /// Whether the next rename may move a stand-in, and leave the directory itself behind.
    has_stand_in: bool,
    /// A bit for each place from which this node has renamed it. Places that share a bit only lose their caching.
    left: u64,
}

/// The daemon's lookup that moves a directory in the kernel.
struct Move {
    call: Arc<OwnCall>,
    /// Whether a program has got the directory itself, which moves it even if the daemon cannot make such calls.
    is_shown: bool,
}

impl Whereabouts {
    fn add_find(&mut self, pid: u32, place: Place) {
        self.finds.retain(|find| find.0 != pid);
        if self.finds.len() >= FINDS_MAX {
            let is_needed = |pid| pid == ANY_THREAD || may_be_renaming(pid);
            self.finds.retain(|find| is_needed(find.0));
        }
        self.finds.push((pid, place, Instant::now()));
    }
}

impl InodeState {
    /// Returns whether a thread may have found this file under another name, before another node had it.
    fn has_moved_under(&self, thread: u32, here: Place) -> bool {
        self.whereabouts.finds.iter().any(|&(pid, place, at)| {
            let is_revoked = self.revoked_at.is_some_and(|revoked| revoked >= at);
            (pid == thread || pid == ANY_THREAD) && place != here && is_revoked
        })
    }
}

impl Call {
    pub(super) fn place(&self, name: &[u8]) -> Place {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        Place(hasher.hash_one((self.inode.number, name)))
    }

    /// Returns whether the kernel may have the inode, which a lookup has found here, under a name that it has lost.
    pub(super) fn has_moved(&self, child: &Inode, name: &[u8], dinode: &Dinode) -> bool {
        let (state, place) = (child.state(), self.place(name));
        let places = &self.daemon.inodes.places;
        let has_moved = match dinode.is_directory() {
            true => places.is_elsewhere(child.number, &state.whereabouts, place),
            false => state.has_moved_under(self.caller.pid, place),
        };
        has_moved && state.formal == dinode.inum.formal
    }

    /// Makes the attributes of a stand-in. Any request about it gets `ESTALE`.
    pub(super) fn stand_in(&self, child: &Inode, name: &[u8], mut dinode: Dinode) -> Dinode {
        if dinode.is_directory() {
            child.state().whereabouts.has_stand_in = true;
            self.found_directory(child, name, false);
        }
        dinode.inum.address = STAND_IN | self.daemon.new_id();
        dinode
    }

    /// Notes that a lookup gives the kernel this inode.
    pub(super) fn found(&self, child: &Inode, name: &[u8], dinode: &Dinode) {
        if let Some(call) = self.daemon.own_calls.of(self.caller) {
            call.last_found.store(child.number, Ordering::SeqCst);
        }
        if dinode.is_directory() {
            return self.found_directory(child, name, true);
        }
        let place = self.place(name);
        self.daemon.inodes.places.clear(place);
        child.state().whereabouts.add_find(self.caller.pid, place);
    }

    /// Returns whether this node may have renamed the inode away from here. A lookup that began before that would give
    /// its lifetime to the new name, because the kernel applies it to the entry that has moved.
    pub(super) fn has_returned(&self, child: &Inode, name: &[u8]) -> bool {
        child.state().whereabouts.left & self.place(name).bit() != 0
    }

    /// Notes that the kernel caches a file's name, which any thread can then find without a lookup.
    pub(super) fn note_cached(&self, child: &Inode, name: &[u8]) {
        (child.state().whereabouts).add_find(ANY_THREAD, self.place(name));
    }

    /// Follows a rename by this node, which has moved the inode `forth`, and in an exchange `back`. The kernel has both
    /// directories locked, so no other rename has found the names.
    pub(super) fn note_renamed(&self, (old, new): (Place, Place), [forth, back]: [Option<u64>; 2]) {
        let inodes = &self.daemon.inodes;
        let moves = [(forth, old, new), (back, new, old)].map(|(number, from, to)| {
            let inode = inodes.get(number?)?;
            let whereabouts = &mut inode.state().whereabouts;
            whereabouts.left |= from.bit();
            for find in whereabouts.finds.iter_mut().filter(|find| find.1 == from) {
                (find.1, find.2) = (to, Instant::now());
            }
            whereabouts.place?;
            let has_stand_in = std::mem::take(&mut whereabouts.has_stand_in);
            if has_stand_in || inodes.places.is_elsewhere(inode.number, whereabouts, from) {
                inodes.places.blind_renames.fetch_add(1, Ordering::SeqCst);
                return None;
            }
            Some((Arc::clone(&inode), to))
        });
        inodes.places.clear(old);
        inodes.places.clear(new);
        for (inode, to) in moves.into_iter().flatten() {
            (inodes.places).put(inode.number, &mut inode.state().whereabouts, Some(to));
        }
    }

    /// Makes the kernel move a directory here, if it has it elsewhere.
    fn found_directory(&self, child: &Inode, name: &[u8], is_shown: bool) {
        let (daemon, place) = (&self.daemon, self.place(name));
        let mut state = child.state();
        let whereabouts = &mut state.whereabouts;
        let places = &daemon.inodes.places;
        let is_elsewhere = places.is_elsewhere(child.number, whereabouts, place);
        let is_same = whereabouts.place == Some(place);
        places.put(child.number, whereabouts, Some(place));
        if !is_elsewhere {
            whereabouts.moving = None;
            return;
        }
        let running = (whereabouts.moving.take()).filter(|one| is_same && !one.call.has_ended());
        let own = daemon.own_calls.of(self.caller);
        let is_own = own.is_some();
        let mut moving = running.unwrap_or_else(|| Move {
            call: own.unwrap_or_else(|| self.look_up_again(name)),
            is_shown: false,
        });
        moving.is_shown |= is_shown && !is_own;
        let call = Arc::clone(&whereabouts.moving.insert(moving).call);
        drop(state);
        if !is_own {
            let mut state = self.inode.state();
            state.arrivals.retain(|(_, call)| !call.has_ended());
            state.arrivals.push((self.caller.pid, call));
            drop(state);
            // The retry then asks for them, before it takes any lock.
            daemon.kernel().drop_attributes(self.inode.number);
        }
    }

    fn look_up_again(&self, name: &[u8]) -> Arc<OwnCall> {
        let (formal, address, name) = (self.formal, self.inode.number, name.to_vec());
        let directory = (address != self.filesystem().root()).then_some(Inum { formal, address });
        let renames = Arc::clone(&self.daemon.inodes.places.blind_renames);
        let moves =
            move |root: BorrowedFd<'_>| look_up(root, directory, &name, &renames, RETRY_MAX);
        self.daemon.call_self(false, moves).0
    }

    /// Waits until the directories that the caller has found here have arrived.
    pub(super) fn await_arrivals(&self) -> Result<(), Errno> {
        let awaited = || {
            let arrivals = &mut self.inode.state().arrivals;
            arrivals.retain(|(_, call)| !call.has_ended());
            let own = arrivals.iter().find(|(pid, _)| *pid == self.caller.pid);
            own.map(|(_, call)| Arc::clone(call))
        };
        if awaited().is_some() {
            if self.owner == Owner(0) {
                return Err(WOULD_WAIT);
            }
            let since = Instant::now();
            until(|| {
                let patience = |call: Arc<OwnCall>| {
                    if call.is_blocked() {
                        QUEUED_MAX
                    } else {
                        RETRY_MAX
                    }
                };
                awaited().is_none_or(|call| since.elapsed() > patience(call))
            });
        }
        Ok(())
    }
}
