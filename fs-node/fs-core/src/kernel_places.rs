//! Makes the kernel move a directory's dentry after another node has moved the directory, under a FUSE mount.
//!
//! The kernel allows only one dentry for each directory. If another node has run `mv old/d new/d`, a lookup finds `d`
//! under a new parent, and the kernel has to move the existing dentry there. The kernel takes the locks for that move
//! with a trylock. If the trylock fails, the lookup returns `ESTALE`, and the kernel restarts the system call, but only
//! once. Inside a `rename` the trylock always fails, so the program would see `ESTALE`.
//!
//! [`KernelPlaces`] is a pure state machine that tracks the *place* (parent and name) of each directory's dentry. Its
//! *driver*, the FUSE daemon, does three things when a lookup finds a directory under a new parent:
//!
//! 1. The driver starts a *fetch*: one of its own threads looks up the new name on the mount, until the kernel has
//!    moved the dentry.
//! 2. The driver tests whether it can get the kernel's lock on the new parent, which is called a *probe*. If it can,
//!    the program's lookup gets the real inode. Otherwise the program probably holds that lock for a rename, and the
//!    lookup gets an *alias inode*. An alias inode has the directory's attributes but a different inode number, so the
//!    kernel has no dentry to move.
//! 3. If the system call restarts, the kernel first sends GETATTR to check the search permission on the parent. The
//!    driver delays this request, the *search*, until the fetch has finished.
//!
//! ```text
//! program                              state machine             fetching thread
//! looks up "new/d"                ──►  Found, Later: Start  ──►  looks up "new/d" until the dentry has moved
//! gets "d" or an alias inode      ◄──  MayRestart
//! after ESTALE, searches "new"    ──►  delays the search    ◄──  Ended
//! ```
//!
//! After a rename on this node, the kernel moves whichever dentry it had looked up. That dentry may belong to an alias
//! inode, or to a directory that another node has replaced since. In those cases the state machine cannot tell what the
//! kernel has moved, and the rename is called *blind*.
//!
//! | rule | reason |
//! |---|---|
//! | A lookup under a new parent gets an alias inode if that parent stays locked. | With the real inode, a rename would get `ESTALE`, and would fail if it has already restarted. |
//! | A thread's search of the parent waits for that thread's fetch. | Otherwise the restarted system call would fail on the same locks as the first attempt. |
//! | A search waits only briefly, unless its thread cannot be holding the parent's lock: the system call may have restarted, or a probe gets the lock. | A rename also searches the parent while it has the parent locked, and the fetch needs that lock. |
//! | A directory's place counts as unknown until its fetch has found the directory, and after a blind rename. | If the state machine wrongly assumed that the dentry is in place, the next lookup would start no fetch. |
//! | A fetch does not make the place known if it began during an earlier fetch of the same directory. | The kernel may still apply a reply for the earlier name, and move the dentry back unnoticed. |
//! | A fetch repeats its lookup after a blind rename. | The blind rename may have moved the dentry away again. |
//!
//! `tests/model/src/mount/places.rs` runs this state machine against a model of the kernel.
//!
//! # Kernel assumptions
//!
//! - After `ESTALE`, the kernel resolves the system call's path once more. Otherwise a call that has got an alias inode
//!   by mistake would fail.
//! - A lookup moves a directory's dentry to its new parent if the necessary locks are free, and the kernel sends only
//!   one lookup of a name at a time. Otherwise a fetch would not work, and renaming a directory that another node has
//!   moved would fail with `ESTALE`.
//!
//! The test `a_directory_that_the_other_node_has_moved_can_be_renamed` covers both.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::mem::take;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Place {
    pub parent: u64,
    pub name_hash: u64,
}

/// The result of probing the kernel's lock on the parent during a lookup: the driver got the lock (`Free`), or a change
/// to the parent holds the lock or waits for it (`Taken`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Probe {
    #[default]
    Untried,
    Free,
    Taken,
}

/// The inode that the reply to a directory's lookup contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Answer {
    /// The directory's real inode.
    Itself,
    /// An alias inode, which has the directory's attributes but a different inode number.
    StandIn,
    /// No reply yet: the lookup waits for a [`Probe`].
    Later,
}

/// The sender of a lookup. `C` is the driver's handle for a system call on its own mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Asker<C> {
    /// A program's thread. The state machine uses the `spare` handle if it starts a fetch.
    Program { thread: u32, spare: C },
    /// The driver, whose call then counts as the fetch.
    Driver(C),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input<C> {
    /// This node has created the directory with this inode number.
    Made(Place, u64),
    /// A lookup has found the directory with this inode number, and still holds the cluster locks.
    Found(Place, u64, Answer, Asker<C>),
    /// A lookup has found an inode that is not a directory, or a change has found that the last directory has left.
    FoundFile(Place),
    /// This node has moved the inode `forth` from `from` to `to`, and in an exchange the inode `back` the other way.
    /// The kernel has both parents locked.
    Renamed {
        from: Place,
        to: Place,
        forth: Option<u64>,
        back: Option<u64>,
    },
    /// This thread's lookup of this directory may have failed. Either the driver has refused a request for the alias
    /// inode, or the thread got the real inode after a `Free` probe. If the system call restarts, the thread holds no
    /// lock at its next search.
    MayRestart(u64, u32),
    /// This thread has sent a request about this directory itself, so its lookup has succeeded. The thread's next
    /// system call still waits for the fetch. Otherwise that call might get an alias inode, and the kernel would then
    /// drop the directory's dentry.
    Reached(u64, u32),
    /// One of the driver's calls has ended.
    Ended(C, Outcome),
    /// The kernel has evicted the inode.
    Forgotten(u64),
}

/// How a fetch has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The kernel has accepted the reply to the last lookup, which contained this inode.
    Found(u64),
    /// The name no longer existed, or the kernel kept refusing to move the dentry.
    Missed,
    /// The driver cannot look up names in that directory, for example because it does not run as root.
    Unable,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output<C> {
    /// Start a fetch with this handle. It looks up the same name as the `Input::Found` of this step.
    Start(C),
    /// The lookup depends on a fetch. Invalidate the parent's attributes, so that the next search of the parent sends a
    /// request.
    Await,
}

/// What the state machine knows about one directory's dentry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Dentry<C> {
    /// Where the dentry is, or where it will be once `fetch` has succeeded.
    place: Place,
    fetch: Option<Fetch<C>>,
    /// Whether the next rename may move an alias inode's dentry, and leave the directory's real dentry where it is.
    has_alias_inode: bool,
}

/// The driver's own lookup that makes the kernel move a dentry. It has no `outcome` while it runs.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Fetch<C> {
    call: C,
    outcome: Option<Outcome>,
    /// Whether the reply to a program's lookup contained the real inode, which usually makes the kernel move the
    /// dentry. The state machine relies on that move only if the fetch ends with `Outcome::Unable`.
    gave_real_inode: bool,
    /// Whether an earlier fetch of this directory was still running when this one started. Lookups of the earlier name
    /// can be unfinished for as long as that fetch runs, and could move the dentry back.
    overlaps_earlier: bool,
}

/// A thread that waits for the fetch of the directory `number` in `parent`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Waiter<C> {
    parent: u64,
    number: u64,
    thread: u32,
    call: C,
    may_restart: bool,
}

/// The state machine. In its methods, `number` is a directory's inode number.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KernelPlaces<C> {
    directories: BTreeMap<u64, Dentry<C>>,
    /// The directory that the kernel has last found at each place. A known directory without an entry may be anywhere.
    by_place: BTreeMap<Place, u64>,
    /// The running fetches, each as the directory's inode number and the call.
    fetching: Vec<(u64, C)>,
    waiters: Vec<Waiter<C>>,
    blind_renames: u64,
}

impl<C> Default for KernelPlaces<C> {
    fn default() -> Self {
        Self {
            directories: BTreeMap::new(),
            by_place: BTreeMap::new(),
            fetching: Vec::new(),
            waiters: Vec::new(),
            blind_renames: 0,
        }
    }
}

impl<C: Clone + PartialEq> KernelPlaces<C> {
    /// Chooses the reply to a program's lookup that finds the directory `number` in `parent`.
    #[must_use]
    pub fn answer(&self, parent: u64, number: u64, probe: Probe) -> Answer {
        let is_there =
            !self.directories.contains_key(&number) || self.parent_of(number) == Some(parent);
        match probe {
            _ if is_there => Answer::Itself,
            Probe::Untried => Answer::Later,
            Probe::Free => Answer::Itself,
            Probe::Taken => Answer::StandIn,
        }
    }

    /// Returns the parent under which the kernel has a directory, if that is certain.
    #[must_use]
    pub fn parent_of(&self, number: u64) -> Option<u64> {
        let place = self.directories.get(&number)?.place;
        (!self.may_be_elsewhere(number, place)).then_some(place.parent)
    }

    /// Returns the directory that the kernel has last found at `place`. Its dentry may have been dropped since.
    #[must_use]
    pub fn last_found_at(&self, place: Place) -> Option<u64> {
        self.by_place.get(&place).copied()
    }

    /// Returns whether a search of `parent` has a fetch to wait for. If `thread` is `None`, any thread's fetch counts.
    #[must_use]
    pub fn has_fetch(&self, parent: u64, thread: Option<u32>) -> bool {
        let mut all = self.waiters.iter().filter(|waiter| waiter.parent == parent);
        all.any(|waiter| thread.is_none_or(|thread| thread == waiter.thread))
    }

    /// Returns whether a thread's search of `parent` may be the start of a restarted system call. During such a search,
    /// the thread holds no lock.
    #[must_use]
    pub fn may_restart(&self, parent: u64, thread: u32) -> bool {
        let mut all = self.waiters.iter();
        all.any(|it| it.may_restart && (it.parent, it.thread) == (parent, thread))
    }

    #[must_use]
    pub fn is_fetching(&self, number: u64) -> bool {
        self.fetching.iter().any(|(other, _)| *other == number)
    }

    /// Counts the blind renames. A fetch has worked only if this count did not change during its last lookup.
    #[must_use]
    pub const fn blind_renames(&self) -> u64 {
        self.blind_renames
    }

    pub fn step(&mut self, input: Input<C>, out: &mut Vec<Output<C>>) {
        match input {
            Input::Made(place, number) => self.set_place(number, place),
            Input::Found(place, number, answer, asker) => {
                self.note_found((place, number), answer, asker, out)
            }
            Input::FoundFile(place) => _ = self.by_place.remove(&place),
            Input::Renamed {
                from,
                to,
                forth,
                back,
            } => {
                let moves = [(forth, from, to), (back, to, from)].map(|(number, from, to)| {
                    let number = number.filter(|&number| self.follows_rename(number, from))?;
                    Some((number, to))
                });
                self.by_place.remove(&from);
                self.by_place.remove(&to);
                for (number, to) in moves.into_iter().flatten() {
                    self.set_place(number, to);
                }
            }
            Input::MayRestart(number, thread) => self.set_may_restart((number, thread), true),
            Input::Reached(number, thread) => self.set_may_restart((number, thread), false),
            Input::Ended(call, outcome) => {
                self.waiters.retain(|waiter| waiter.call != call);
                for (number, _) in self.fetching.extract_if(.., |(_, other)| *other == call) {
                    let dentry = self.directories.get_mut(&number);
                    let fetch = dentry.and_then(|dentry| dentry.fetch.as_mut());
                    if let Some(fetch) = fetch.filter(|fetch| fetch.call == call) {
                        fetch.outcome = Some(outcome);
                    }
                }
            }
            Input::Forgotten(number) => {
                self.clear_place(number);
                self.directories.remove(&number);
            }
        }
    }

    fn set_may_restart(&mut self, waiter: (u64, u32), may_restart: bool) {
        let all = self.waiters.iter_mut();
        all.filter(|it| (it.number, it.thread) == waiter)
            .for_each(|it| it.may_restart = may_restart);
    }

    /// Records a lookup. If the dentry may be elsewhere, starts a fetch or joins the running fetch for this place.
    fn note_found(
        &mut self,
        (place, number): (Place, u64),
        answer: Answer,
        asker: Asker<C>,
        out: &mut Vec<Output<C>>,
    ) {
        let may_be_elsewhere = self.may_be_elsewhere(number, place);
        let known = self.directories.get(&number);
        let is_same_place = known.is_some_and(|dentry| dentry.place == place);
        self.set_place(number, place);
        let dentry = self
            .directories
            .get_mut(&number)
            .expect("the directory was just inserted");
        dentry.has_alias_inode |= answer == Answer::StandIn;
        let last = dentry.fetch.take();
        if !may_be_elsewhere {
            return;
        }
        let running = last.filter(|fetch| is_same_place && fetch.outcome.is_none());
        let fetch = dentry.fetch.insert(running.unwrap_or_else(|| {
            let (Asker::Driver(call) | Asker::Program { spare: call, .. }) = &asker;
            if matches!(asker, Asker::Program { .. }) {
                out.push(Output::Start(call.clone()));
            }
            let overlaps_earlier = self.fetching.iter().any(|(other, _)| *other == number);
            self.fetching.push((number, call.clone()));
            Fetch {
                overlaps_earlier,
                call: call.clone(),
                outcome: None,
                gave_real_inode: false,
            }
        }));
        if let Asker::Program { thread, .. } = asker {
            fetch.gave_real_inode |= answer == Answer::Itself;
            let (parent, call) = (place.parent, fetch.call.clone());
            out.push(Output::Await);
            let waiter = Waiter {
                parent,
                number,
                thread,
                call,
                may_restart: false,
            };
            if !self.waiters.contains(&waiter) {
                self.waiters.push(waiter);
            }
        }
    }

    /// Returns whether a rename from `from` is known to move this directory's dentry. If not, the rename is blind.
    fn follows_rename(&mut self, number: u64, from: Place) -> bool {
        let Some(dentry) = self.directories.get_mut(&number) else {
            return false;
        };
        let is_blind = take(&mut dentry.has_alias_inode) || self.may_be_elsewhere(number, from);
        self.blind_renames += u64::from(is_blind);
        !is_blind
    }

    /// Returns whether the kernel may have a directory at another place.
    fn may_be_elsewhere(&self, number: u64, place: Place) -> bool {
        let has_moved = |fetch: &Fetch<C>| match fetch.outcome {
            _ if fetch.overlaps_earlier => false,
            // The name may belong to another inode by the time of the fetch.
            Some(Outcome::Found(found)) => found == number,
            Some(Outcome::Unable) => fetch.gave_real_inode,
            Some(Outcome::Missed) | None => false,
        };
        let known = self.directories.get(&number);
        known.is_some_and(|dentry| {
            self.by_place.get(&place) != Some(&number) || !dentry.fetch.iter().all(has_moved)
        })
    }

    /// Records `place` as the directory's only place.
    fn set_place(&mut self, number: u64, place: Place) {
        self.clear_place(number);
        self.by_place.insert(place, number);
        let new = Dentry {
            place,
            fetch: None,
            has_alias_inode: false,
        };
        self.directories.entry(number).or_insert(new).place = place;
    }

    /// Removes the directory's entry from `by_place`, unless another directory has taken its place.
    fn clear_place(&mut self, number: u64) {
        if let Some(old) = self.directories.get(&number)
            && self.by_place.get(&old.place) == Some(&number)
        {
            self.by_place.remove(&old.place);
        }
    }

    /// Panics if the tables are inconsistent, or if a table has entries that would never be removed.
    pub fn check_invariants(&self) {
        for (place, number) in &self.by_place {
            assert_eq!(
                self.directories.get(number).map(|dentry| dentry.place),
                Some(*place)
            );
        }
        for (number, dentry) in &self.directories {
            let mut running = dentry.fetch.iter().filter(|fetch| fetch.outcome.is_none());
            assert!(running.all(|fetch| self.fetching.contains(&(*number, fetch.call.clone()))));
        }
        let is_running = |call| self.fetching.iter().any(|(_, other)| other == call);
        assert!(self.waiters.iter().all(|waiter| is_running(&waiter.call)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_whose_lookup_has_succeeded_still_waits_for_the_fetch() {
        let (mut places, out) = (KernelPlaces::default(), &mut Vec::new());
        let [old, new] = [1, 2].map(|parent| Place {
            parent,
            name_hash: 0,
        });
        let (number, thread, spare) = (7, 100, ());
        places.step(Input::Made(old, number), out);
        let asker = Asker::Program { thread, spare };
        places.step(Input::Found(new, number, Answer::Itself, asker), out);
        places.step(Input::MayRestart(number, thread), out);
        assert!(places.may_restart(new.parent, thread));
        places.step(Input::Reached(number, thread), out);
        assert!(!places.may_restart(new.parent, thread));
        assert!(places.has_fetch(new.parent, Some(thread)));
        places.step(Input::Ended(spare, Outcome::Found(number)), out);
        assert!(!places.has_fetch(new.parent, None));
    }
}
