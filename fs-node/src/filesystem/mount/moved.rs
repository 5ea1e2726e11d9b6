//! Helps the kernel to follow what another node has moved.
//!
//! A call that changes a name needs only the type and the permissions of what it finds there, because its request
//! carries the name. If the inode itself could mislead the kernel, such a lookup gets a *stand-in*: the inode's
//! attributes under a number that is used once. The kernel takes it for another inode, sends the request, and drops it at
//! the next lookup. The daemon takes a lookup for such a call's if a directory's lock stays taken meanwhile. If it is
//! wrong, the call gets `ESTALE` when it uses the stand-in, and the kernel repeats it.
//!
//! [`fs_core::kernel_names`] asks for a stand-in if a rename could find one inode under both its names.
//!
//! This file asks for one if a directory has a new parent. The kernel keeps one place for each directory, and only tries
//! the locks that a move needs. If it misses one, as inside a rename, the lookup gives `ESTALE`. So the daemon *fetches*
//! the directory: it looks the new name up on a thread of its own.
//!
//! ```text
//! program                           daemon                    fetching thread
//! looks "new/d" up             ──►  starts the fetch     ──►  takes the lock of "new", unless the program has it
//! gets "d", or else a stand-in ◄──                            looks "new/d" up until the kernel has moved it
//! after ESTALE, searches "new" ──►  holds that request   ◄──  ends
//! ```
//!
//! After a rename the kernel moves what it had looked up, even if another node has put something else there since. That
//! is a *blind* rename. A fetch begins again if one has overtaken it.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::os::fd::BorrowedFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};

use fs_core::gfs2::disk::{Dinode, Inum};
use fs_core::kernel_names::Need;

use super::daemon::{Call, LOOK, until};
use super::inodes::{ESTALE, Errno, Inode};
use super::names::Entry;
use super::own_calls::{Errand, OwnCall, look_up};
use crate::filesystem::locked;

/// How long a retry waits. The locks may belong to a call that waits for this very thread.
const RETRY_MAX: Duration = Duration::from_secs(2);
/// The same if the fetch waits for a lock. The retry would then queue behind it.
const QUEUED_MAX: Duration = Duration::from_millis(20);

/// Marks the numbers of stand-ins. Their low bits are the inode's, and those in between count.
const STAND_IN: u64 = 1 << 63;
const NUMBER_BITS: u32 = 48;

/// Returns the inode that a number stands in for, if it does.
pub(super) fn behind_stand_in(number: u64) -> Option<u64> {
    (number & STAND_IN != 0).then_some(number % (1 << NUMBER_BITS))
}

/// What a lookup does about the inode that it has found.
pub(super) enum Way {
    Clear,
    StandIn,
    Blocked(Obstacle),
}

pub(super) enum Obstacle {
    /// The inode is in doubt in this directory.
    Doubt(u64),
    Fetch(Arc<OwnCall>),
}

/// What a lookup has learned from its waits.
#[derive(Default)]
pub(super) struct Waited {
    swept: Vec<u64>,
    /// Whether a fetch has found the directory locked.
    is_locked: Option<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Place {
    directory: u64,
    name_hash: u64,
}

/// The directory that the kernel has last found at each place. A known directory without an entry may be anywhere. Lock
/// this after an inode.
#[derive(Default)]
pub(super) struct Places {
    directories: Mutex<HashMap<Place, u64>>,
    /// Counts this node's blind renames.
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
        // The name may belong to another inode by the time of the fetch.
        let has_arrived =
            |one: &Fetch| one.call.has_found(number) || one.is_shown && one.call.has_failed();
        whereabouts.place.is_some() && locked(&self.directories).get(&place) != Some(&number)
            || !whereabouts.fetch.iter().all(has_arrived)
    }

    fn clear(&self, place: Place) {
        locked(&self.directories).remove(&place);
    }
}

/// Where the kernel has a directory.
#[derive(Default)]
pub(super) struct Whereabouts {
    /// After the fetch, if there is one.
    place: Option<Place>,
    fetch: Option<Fetch>,
    /// Whether the next rename may move a stand-in, and leave the directory itself behind.
    has_stand_in: bool,
}

struct Fetch {
    call: Arc<OwnCall>,
    /// Whether a program has got the directory itself, which moves it even if the daemon cannot make such calls.
    is_shown: bool,
}

impl Call {
    pub(super) fn place(&self, name: &[u8]) -> Place {
        Place {
            directory: self.inode.number,
            name_hash: BuildHasherDefault::<DefaultHasher>::default().hash_one(name),
        }
    }

    /// Decides about the inode that a lookup has found under `name`. The caller holds both glocks.
    pub(super) fn way_to(
        &self,
        name: &[u8],
        dinode: &Dinode,
        waited: &Waited,
    ) -> Result<Way, Errno> {
        let (daemon, number) = (&self.daemon, dinode.inum.address);
        let known = daemon.inodes.get(number).filter(|_| daemon.is_shared);
        let Some(child) = known.filter(|it| it.state().formal == dinode.inum.formal) else {
            return Ok(Way::Clear);
        };
        // The daemon's own lookups belong to no rename.
        if self.caller.is_own {
            return Ok(Way::Clear);
        }
        let doubt = daemon.names().doubt((self.inode.number, name), number);
        if let Some(directory) = doubt {
            return match waited.swept.contains(&directory) {
                true => Ok(Way::StandIn),
                false => self
                    .owner()
                    .map(|_| Way::Blocked(Obstacle::Doubt(directory))),
            };
        }
        if !dinode.is_directory() || !self.may_be_new_parent_of(&child) {
            return Ok(Way::Clear);
        }
        Ok(match waited.is_locked {
            Some(true) => Way::StandIn,
            Some(false) => Way::Clear,
            None => {
                self.owner()?;
                let fetch = self.found_directory(&child, name, false);
                fetch.map_or(Way::Clear, |it| Way::Blocked(Obstacle::Fetch(it)))
            }
        })
    }

    fn may_be_new_parent_of(&self, child: &Inode) -> bool {
        let (places, whereabouts) = (&self.daemon.inodes.places, &child.state().whereabouts);
        whereabouts.place.is_some_and(|old| {
            old.directory != self.inode.number
                || places.is_elsewhere(child.number, whereabouts, old)
        })
    }

    /// Waits until an obstacle has gone, or has shown that a directory stays locked. The caller has no holder.
    pub(super) fn wait_for(&self, obstacle: Obstacle, waited: &mut Waited) {
        match obstacle {
            Obstacle::Doubt(directory) => {
                let (done, swept) = channel::<()>();
                (self.daemon).await_names((directory, Need::Move), move |_| drop(done));
                let _ = swept.recv();
                waited.swept.push(directory);
            }
            Obstacle::Fetch(call) => waited.is_locked = Some(is_kept_out(&call)),
        }
    }

    /// Makes the answer with a stand-in.
    pub(super) fn stand_in(&self, name: &[u8], mut dinode: Dinode) -> Entry {
        let (daemon, number) = (&self.daemon, dinode.inum.address);
        if let Some(child) = daemon.inodes.get(number).filter(|_| dinode.is_directory()) {
            child.state().whereabouts.has_stand_in = true;
            self.found_directory(&child, name, false);
        }
        dinode.inum.address = STAND_IN | daemon.new_id() << NUMBER_BITS | number;
        daemon.entry(Some(dinode))
    }

    /// Returns the attributes for a stand-in of this inode. A rename needs those of a directory, but `chdir` would end up
    /// in the stand-in. So they are refused unless the fetch still waits for the caller's lock.
    pub(super) fn attributes_of_stand_in(&self) -> Result<(Dinode, bool), Errno> {
        let fetch = (self.inode.state().whereabouts.fetch.as_ref()).map(|it| Arc::clone(&it.call));
        let dinode = self.daemon.with_times(self.look().map_err(|_| ESTALE)?.1);
        let may_answer = !dinode.is_directory() || fetch.is_some_and(|it| is_kept_out(&it));
        may_answer.then_some((dinode, false)).ok_or(ESTALE)
    }

    /// Notes that a lookup gives the kernel this inode.
    pub(super) fn found(&self, child: &Inode, name: &[u8], is_directory: bool) {
        if let Some(call) = self
            .caller
            .is_own
            .then(|| self.daemon.own_calls.of(self.caller))
            .flatten()
        {
            call.last_found.store(child.number, Ordering::SeqCst);
        }
        match is_directory {
            true => drop(self.found_directory(child, name, true)),
            false => self.daemon.inodes.places.clear(self.place(name)),
        }
    }

    /// Follows a rename by this node, which has moved the inode `forth`, and in an exchange `back`. The kernel has both
    /// directories locked, so no other rename has found the names.
    pub(super) fn note_renamed(&self, (old, new): (Place, Place), [forth, back]: [Option<u64>; 2]) {
        let inodes = &self.daemon.inodes;
        let moves = [(forth, old, new), (back, new, old)].map(|(number, from, to)| {
            let inode = inodes.get(number?)?;
            let whereabouts = &mut inode.state().whereabouts;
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

    /// Fetches a directory, if the kernel has it elsewhere.
    fn found_directory(&self, child: &Inode, name: &[u8], is_shown: bool) -> Option<Arc<OwnCall>> {
        let (daemon, place) = (&self.daemon, self.place(name));
        let mut state = child.state();
        let whereabouts = &mut state.whereabouts;
        let places = &daemon.inodes.places;
        let is_elsewhere = places.is_elsewhere(child.number, whereabouts, place);
        let is_same = whereabouts.place == Some(place);
        places.put(child.number, whereabouts, Some(place));
        let last = whereabouts.fetch.take();
        if !is_elsewhere {
            return None;
        }
        let running = last.filter(|one| is_same && !one.call.has_ended());
        let mut fetch = running.unwrap_or_else(|| Fetch {
            call: (daemon.own_calls.of(self.caller)).unwrap_or_else(|| self.fetch(name)),
            is_shown: false,
        });
        fetch.is_shown |= is_shown && !self.caller.is_own;
        let call = Arc::clone(&whereabouts.fetch.insert(fetch).call);
        drop(state);
        if !self.caller.is_own {
            let mut state = self.inode.state();
            state.arrivals.retain(|(_, call)| !call.has_ended());
            state.arrivals.push((self.caller.pid, Arc::clone(&call)));
            drop(state);
            // The retry then asks for them, before it takes any lock.
            daemon.kernel().drop_attributes(self.inode.number);
        }
        Some(call)
    }

    fn fetch(&self, name: &[u8]) -> Arc<OwnCall> {
        let (formal, address, name) = (self.formal, self.inode.number, name.to_vec());
        let renames = Arc::clone(&self.daemon.inodes.places.blind_renames);
        let work = move |root: BorrowedFd<'_>| {
            look_up(root, Inum { formal, address }, &name, &renames, RETRY_MAX)
        };
        self.daemon.call_self(Errand::LookUp, work).0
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
            self.owner()?;
            let since = Instant::now();
            let is_queued = |call: &OwnCall| since.elapsed() > QUEUED_MAX && call.is_stuck(since);
            until(|| since.elapsed() > RETRY_MAX || awaited().is_none_or(|call| is_queued(&call)));
        }
        Ok(())
    }
}

/// Waits until a fetch has got its directory's lock, or seems unable to. Returns true for the latter.
fn is_kept_out(fetch: &OwnCall) -> bool {
    let since = Instant::now();
    while !fetch.has_arrived() && !fetch.has_ended() {
        if fetch.is_stuck(since) {
            return true;
        }
        sleep(LOOK);
    }
    false
}
