//! Keeps the kernel's dentries correct, under a FUSE mount whose directories other nodes change.
//!
//! [`KernelNames`] is a pure state machine, and its *driver* is the FUSE daemon. It solves two problems: stale
//! dentries, and renames that race with another node.
//!
//! # Stale dentries
//!
//! If another node removes or renames a file, this node's kernel may still have a dentry for the old name. To
//! invalidate a dentry, the daemon needs the kernel's lock on the directory, which a local system call may be holding.
//! Other nodes should not have to wait for that lock, so stale dentries are removed lazily, just before their next use:
//!
//! 1. When the node gives up a directory's glock (its cached cluster lock), the driver invalidates only the directory's
//!    cached attributes.
//! 2. Before the kernel uses any dentry in the directory, it checks the search permission. It needs the attributes for
//!    that check, so it sends GETATTR. This request is called a *search*.
//! 3. The driver delays its reply, and looks up all cached names on the volume again. This is the *check*.
//! 4. The driver makes the kernel drop the dentries that turned out to be stale. This is the *sweep*.
//! 5. The driver replies to the search.
//!
//! ```text
//! other node     program             state machine              driver
//! removes "a"                        Revoked               ◄──  invalidates the directory's attributes
//!                sends GETATTR  ──►  Wait(Search), Check   ──►  looks up all cached names
//!                                    Sweep("a")            ◄──  Checked: "a" is stale
//!                looks up "a"   ◄──  Release               ◄──  Swept: the kernel has dropped "a"
//! ```
//!
//! A dentry also expires after its *lifetime*, which is the FUSE entry timeout. However, a reply does not take effect
//! when the daemon sends it. The requesting thread must first wake up and update the dentry, or *apply* the reply. A
//! thread that is starved of CPU time can apply its reply arbitrarily late.
//!
//! | rule | reason |
//! |---|---|
//! | A sweep drops the stale dentries, and no others. | Dropping a valid dentry would detach any filesystem that is mounted on it. Merely expiring a stale dentry is not enough, because a reply that is applied late would revive the dentry. |
//! | A search also proceeds once the stale dentries have expired. | The searching thread may itself hold the lock that the sweep needs, so the sweep may never finish. |
//! | A lifetime is counted from the thread's next request. If a lookup has no thread id, its result is not cached. | The kernel starts the lifetime when the thread applies the reply. The thread's next request proves that it has done so. |
//! | If a stale dentry has been neither dropped nor expired after two lifetimes, the search fails. | Otherwise the search would either hang or let the kernel use the stale dentry. |
//! | After this node has removed or renamed a cached name, a search waits until the kernel has applied the reply to that change. | Otherwise another node could see the change while local programs still see the old name. |
//! | A rename that would move a stale dentry fails with `ESTALE`, so that the kernel repeats it. | Another node can replace the source after the rename's last search. A call that is past its own search would then find the source's old inode under the new name, which has never referred to that inode. |
//! | A renamed dentry stays cached. However, a lookup is not cached if it finds an inode under a name from which this node has renamed the inode. | The kernel moves the dentry together with its lifetime. If a reply for the old name is applied late, the kernel gives that reply's lifetime to the moved dentry. |
//!
//! # Renames that race with another node
//!
//! `rename("a", "b")` looks up its two names one after the other, while it holds the kernel's lock on the directory.
//! Suppose that another node moves "a" to "b" between the two lookups. The kernel then finds the same inode under both
//! names, takes them for hard links, and returns success without sending a rename request.
//!
//! FUSE does not tell the driver which lookups belong to a rename. So the state machine records the result of every
//! lookup, as a *find*. Once the node gives up the directory's glock, another node may move the file, and the find is
//! *in doubt*. The rule is that a lookup which is cached, or which may belong to a rename, never returns an inode that
//! is in doubt under another name.
//!
//! Such a lookup waits for a sweep instead. A sweep needs the same kernel lock as a rename, so a finished sweep proves
//! that all earlier renames are over, which resolves the doubt. If the sweep is blocked on that lock, the lookup may
//! belong to the very rename that holds the lock, and must not keep waiting. The lookup then gets an *alias inode*,
//! which has the real inode's attributes but a different number. The kernel sees two different files, and sends the
//! rename request.
//!
//! ```text
//! other node         rename("a", "b")            state machine
//!                    locks the directory
//!                    looks up "a"           ──►  Found: "a" is inode 7
//! moves "a" to "b"                               Revoked: the find of inode 7 is now in doubt
//!                    looks up "b"           ──►  Wait(Move), because "b" is inode 7 too; Sweep
//!                                                Stuck: the sweep is blocked on the directory's lock
//!                    gets an alias inode    ◄──  Release
//! ```
//!
//! `tests/model/src/mount/names.rs` runs this state machine against a model of the kernel.
//!
//! # Kernel assumptions
//!
//! - Path resolution checks the permissions of every directory, and asks the daemon for them if the directory's
//!   attributes were invalidated. Otherwise a program could use a stale dentry until it expires. Test:
//!   `changes_show_at_once`.
//! - Dropping a dentry takes the directory's lock, and a rename holds that lock from before its lookups until it has
//!   moved the dentry. Otherwise the daemon could omit a necessary alias inode, and a rename would return 0 without
//!   moving anything. Test: `an_unseen_rename_that_succeeds_has_moved_its_file`.
//! - A thread applies a reply before it sends its next request, and before it enters an interruptible sleep. Otherwise
//!   a dentry could still be valid when the daemon considers it expired. Test: `two_starved_mounts_pass`.

#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::mem::take;

use glock_core::Tick;

use crate::gfs2::disk::Inum;

/// The maximum number of cached dentries in a directory. It is limited because a check looks each name up.
pub const NAMES_MAX: usize = 16_384;

/// If a directory has more finds (recorded lookup results) than this, the state machine starts a sweep, after which it
/// can forget them.
const FINDS_MAX: usize = 4096;

/// The maximum number of threads that may not have applied their last reply yet.
const UNAPPLIED_MAX: usize = 4096;

pub type Name = Vec<u8>;

/// A directory, and a name in it.
pub type Place<'a> = (u64, &'a [u8]);

/// The thread that sent a request, and the request's id. Not every request carries a thread id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Asker {
    pub thread: u32,
    pub request: u64,
}

/// What a waiting request is about to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Need {
    /// The driver replies with the directory's attributes, after which the kernel uses the directory's cached dentries.
    Search,
    /// The driver replies to a lookup with an inode that is in doubt in this directory.
    Move,
}

/// The result with which a delayed request is released.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// A search may proceed. For a lookup, the driver has to call [`KernelNames::doubt`] again.
    Go,
    /// The kernel may still have a stale dentry.
    Fail,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input<'a> {
    /// The driver is about to reply to a lookup, and holds the directory's glock. If an `Asker` is given, the reply has
    /// a lifetime, and the driver has checked [`KernelNames::may_cache`].
    Found(Place<'a>, Inum, Option<Asker>),
    /// A request has arrived whose thread holds the kernel's lock on this directory, in order to change it.
    Locked(u64),
    /// This node has removed a name, and still holds the glock.
    Removed(Place<'a>, Option<Asker>),
    /// This node has renamed the inode `forth`, and still holds the glocks. `back` is the other inode of an exchange.
    Renamed {
        from: Place<'a>,
        to: Place<'a>,
        forth: u64,
        back: Option<u64>,
        asker: Option<Asker>,
    },
    /// The driver has sent the reply to this request.
    Sent(Asker),
    /// This thread has sent another request, which proves that it has applied its last reply.
    Heard(u32),
    /// The thread that got this reply has been seen sleeping, or has exited, since [`KernelNames::unapplied`] listed
    /// the reply.
    Applied(Asker),
    /// Another node may change this directory from now on.
    Revoked(u64),
    /// The kernel has evicted this inode.
    Forgotten(u64),
    /// A request (first number) waits for a directory (second number). It gets one [`Output::Release`].
    Wait(u64, u64, Need),
    /// Completes an [`Output::Check`], under the directory's glock. The listed names no longer refer to their inodes.
    Checked(u64, Vec<Name>),
    /// This directory's sweep is blocked on the kernel's lock. The driver repeats this input for as long as the sweep
    /// is blocked.
    Stuck(u64),
    Swept(u64),
    /// Time has passed.
    Tick,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Invalidate this directory's cached attributes, before releasing its glock.
    DropAttributes(u64),
    /// Take this directory's glock, and look up all [`KernelNames::cached`] names.
    Check(u64),
    /// Take the kernel's lock on this directory and drop these dentries, on a thread that serves no request.
    Sweep(u64, Vec<Name>),
    /// Let the request with this id stop waiting.
    Release(u64, Verdict),
}

/// The name under which a thread may have found an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Find {
    /// The name's hash.
    Under(u64),
    /// More than one name, so a doubt applies to a lookup under any name.
    Several,
}

impl Find {
    fn and(self, other: Self) -> Self {
        if self == other { self } else { Self::Several }
    }
}

/// A request whose reply the driver delays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Waiter {
    id: u64,
    need: Need,
    since: Tick,
    /// Whether the names were checked, and whether a sweep has begun, since the request arrived.
    has_check: bool,
    has_sweep: bool,
}

/// A running sweep.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Sweep {
    /// The names whose dentries the sweep drops, each with its inode.
    stale: Vec<(Name, u64)>,
    /// The inodes that are no longer in doubt once this sweep has finished.
    doubted: BTreeSet<u64>,
    /// The finds from before this sweep. They are discarded when the sweep finishes. If the node gives up the glock
    /// before then, they are in doubt instead.
    finds: BTreeMap<u64, Find>,
    /// Whether the sweep began after this node last removed or renamed a name here. If so, the sweep's end proves that
    /// the kernel has applied that change, because the changing thread holds the directory's lock until then.
    ends_change: bool,
    is_stuck: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Directory {
    /// The names for which the kernel may have an unexpired dentry.
    cached: BTreeMap<Name, Inum>,
    /// The cached names that no longer refer to their inodes, each with the inode that the kernel still has for it.
    stale: Vec<(Name, u64)>,
    /// The inodes whose names this node has just changed. They stay listed until the kernel has applied the change.
    changed: Vec<u64>,
    /// The inodes that a rename in progress may have found in this directory, either by a lookup or through a dentry
    /// that has since expired.
    finds: BTreeMap<u64, Find>,
    /// The inodes that have an entry in [`KernelNames::doubts`].
    doubted: BTreeSet<u64>,
    needs_check: bool,
    is_checking: bool,
    sweep: Option<Sweep>,
    waiters: Vec<Waiter>,
}

impl Directory {
    fn has_valid_names(&self) -> bool {
        !self.needs_check && self.stale.is_empty()
    }

    fn add_find(&mut self, inode: u64, find: Find) {
        let old = self.finds.entry(inode).or_insert(find);
        *old = old.and(find);
    }
}

/// How long the kernel may use the dentries of an inode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Lifetime {
    ends_at: Tick,
    /// The number of replies that may not have been applied yet, and so may still extend the lifetime.
    unapplied: u32,
}

impl Lifetime {
    fn is_running(&self, now: Tick) -> bool {
        self.unapplied > 0 || now < self.ends_at
    }
}

/// The inodes that the kernel may have cached under a name.
#[derive(Default)]
struct RemovedName {
    cached: Option<Inum>,
    /// Whether `cached` may be stale too.
    needs_check: bool,
    stale: Vec<u64>,
}

/// What happens when a thread applies a reply: the lifetime of an inode's dentry starts, or these directories change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Effect {
    BeginsLifetime(u64),
    Changes([u64; 2]),
}

/// A reply that its thread may not have applied yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Unapplied {
    request: u64,
    effect: Effect,
    is_sent: bool,
}

impl Unapplied {
    fn changes(&self, directory: u64) -> bool {
        matches!(self.effect, Effect::Changes(changed) if changed.contains(&directory))
    }
}

/// The driver's knowledge of all dentries in the kernel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct KernelNames {
    /// The longest time in microseconds for which the kernel keeps a dentry after the reply was applied.
    lifetime: u64,
    directories: BTreeMap<u64, Directory>,
    /// Indexed by inode. If an inode has no entry, all its dentries have expired.
    lifetimes: BTreeMap<u64, Lifetime>,
    /// The finds that are in doubt, indexed by inode and directory. They date from before this node gave up the
    /// directory's glock.
    doubts: BTreeMap<(u64, u64), Find>,
    /// For each inode number (a block address), the generation ([`Inum::formal`]) that was last sent to the kernel.
    generations: BTreeMap<u64, u64>,
    /// For each inode, a Bloom filter of its former names: the places from which this node has renamed it. A lookup
    /// that finds the inode in such a place is not cached (see the table of rules). A false positive only prevents
    /// caching.
    former_places: BTreeMap<u64, u64>,
    /// For each thread, its last reply, if the thread may not have applied that reply yet.
    unapplied: BTreeMap<u32, Unapplied>,
}

impl KernelNames {
    #[must_use]
    pub fn new(lifetime: u64) -> Self {
        Self {
            lifetime,
            ..Self::default()
        }
    }

    /// Returns whether the driver may reply with a directory's attributes, and let the kernel cache them.
    #[must_use]
    pub fn is_searchable(&self, directory: u64) -> bool {
        let is_clean = |dir: &Directory| {
            let has_doubts = dir.sweep.iter().any(|sweep| !sweep.doubted.is_empty());
            dir.has_valid_names() && dir.changed.is_empty() && dir.doubted.is_empty() && !has_doubts
        };
        self.directories.get(&directory).is_none_or(is_clean)
    }

    /// Returns whether the kernel may cache the reply to a lookup.
    #[must_use]
    pub fn may_cache(&self, place @ (directory, name): Place<'_>, inode: u64) -> bool {
        let has_room =
            |dir: &Directory| dir.cached.len() < NAMES_MAX || dir.cached.contains_key(name);
        let known = self.directories.get(&directory);
        let former_places = self.former_places.get(&inode);
        known.is_none_or(|dir| dir.has_valid_names() && has_room(dir))
            && former_places.is_none_or(|filter| filter & bloom_bit(place) == 0)
            && self.unapplied.len() < UNAPPLIED_MAX
    }

    /// Returns a directory in which a rename under way may have found this inode under another name.
    #[must_use]
    pub fn doubt(&self, place: Place<'_>, inode: u64) -> Option<u64> {
        let mut doubts = self.doubts.range((inode, 0)..=(inode, u64::MAX));
        let other = doubts.find(|(_, find)| **find != Find::Under(hash(place)));
        other.map(|(&(_, directory), _)| directory)
    }

    /// Returns whether the kernel may have an unexpired dentry in `place` for another inode than `inode`, to which the
    /// name refers on the volume. The driver must not let a rename move such a dentry.
    #[must_use]
    pub fn is_stale(&self, now: Tick, (directory, name): Place<'_>, inode: Option<u64>) -> bool {
        let (Some(directory), Some(inode)) = (self.directories.get(&directory), inode) else {
            return false;
        };
        let stale = directory.stale.iter().filter(|it| it.0 == name);
        let cached = directory.cached.get(name).map(|it| it.address);
        (stale.map(|it| it.1).chain(cached))
            .filter(|it| *it != inode)
            .any(|it| self.lifetimes.get(&it).is_some_and(|it| it.is_running(now)))
    }

    /// Lists the names of a directory that the kernel may use without a request.
    #[must_use]
    pub fn cached(&self, directory: u64) -> Vec<(Name, Inum)> {
        let known = self.directories.get(&directory).into_iter();
        let names = known.flat_map(|dir| &dir.cached);
        names.map(|(name, inum)| (name.clone(), *inum)).collect()
    }

    /// Lists the replies that were sent, but that their threads may not have applied yet.
    #[must_use]
    pub fn unapplied(&self) -> Vec<Asker> {
        let sent = self.unapplied.iter().filter(|(_, answer)| answer.is_sent);
        sent.map(|(&thread, &Unapplied { request, .. })| Asker { thread, request })
            .collect()
    }

    pub fn step(&mut self, now: Tick, input: Input<'_>, out: &mut Vec<Output>) {
        let number = match input {
            Input::Found(place, inum, asker) => self.note_lookup(now, place, inum, asker, out),
            Input::Locked(number) => self.note_lock(number),
            Input::Removed(place, asker) => {
                self.remove_name(place, out);
                self.add_unapplied(now, asker, Effect::Changes([place.0; 2]), out);
                place.0
            }
            Input::Renamed {
                from,
                to,
                forth,
                back,
                asker,
            } => {
                self.rename((from, to), (forth, back), out);
                self.add_unapplied(now, asker, Effect::Changes([from.0, to.0]), out);
                from.0
            }
            Input::Sent(asker) => {
                let answer = self.unapplied.get_mut(&asker.thread).into_iter();
                return answer.for_each(|answer| answer.is_sent |= answer.request == asker.request);
            }
            Input::Heard(thread) => return self.note_applied(now, thread, out),
            Input::Applied(Asker { thread, request }) => {
                if (self.unapplied.get(&thread)).is_some_and(|answer| answer.request == request) {
                    self.note_applied(now, thread, out);
                }
                return;
            }
            Input::Revoked(number) => self.revoke(now, number),
            Input::Forgotten(number) => self.forget(number),
            Input::Wait(id, number, need) => {
                let directory = self.directories.entry(number).or_default();
                directory.waiters.push(Waiter {
                    id,
                    need,
                    since: now,
                    has_check: false,
                    has_sweep: false,
                });
                number
            }
            Input::Checked(number, stale) => self.note_check(number, stale),
            Input::Stuck(number) => self.note_stuck(now, number),
            Input::Swept(number) => self.note_sweep(number, out),
            Input::Tick => {
                for number in Vec::from_iter(self.directories.keys().copied()) {
                    self.expire_names(now, number);
                    self.advance(now, number, out);
                }
                return self
                    .lifetimes
                    .retain(|_, lifetime| lifetime.is_running(now));
            }
        };
        self.advance(now, number, out);
    }

    /// Shifts all stored timestamps, so that a model checker can compare states from different times.
    pub fn rebase(&mut self, shift: impl Fn(Tick) -> Tick) {
        let directories = self.directories.values_mut();
        let waiters = directories.flat_map(|dir| &mut dir.waiters);
        let lifetimes = self.lifetimes.values_mut();
        let ends = lifetimes.map(|lifetime| &mut lifetime.ends_at);
        for at in waiters.map(|waiter| &mut waiter.since).chain(ends) {
            *at = shift(*at);
        }
    }

    /// Records a lookup. Like the other input handlers, it returns the directory that `step` has to advance. In all of
    /// them, `number` is a directory's inode number.
    fn note_lookup(
        &mut self,
        now: Tick,
        place @ (number, name): Place<'_>,
        inum: Inum,
        asker: Option<Asker>,
        out: &mut Vec<Output>,
    ) -> u64 {
        // No rename can have found an inode that is new to the kernel, even if the inode's block previously held a
        // different inode.
        if self.generations.insert(inum.address, inum.formal) != Some(inum.formal) {
            let old = self
                .doubts
                .range((inum.address, 0)..=(inum.address, u64::MAX));
            for key in Vec::from_iter(old.map(|(key, _)| *key)) {
                self.doubts.remove(&key);
            }
        }
        let directory = self.directories.entry(number).or_default();
        directory.add_find(inum.address, Find::Under(hash(place)));
        if asker.is_some() {
            directory.cached.insert(name.into(), inum);
            self.lifetimes.entry(inum.address).or_default().unapplied += 1;
            self.add_unapplied(now, asker, Effect::BeginsLifetime(inum.address), out);
        }
        number
    }

    /// Records that the requesting thread has yet to apply a reply with this effect.
    fn add_unapplied(
        &mut self,
        now: Tick,
        asker: Option<Asker>,
        effect: Effect,
        out: &mut Vec<Output>,
    ) {
        let is_needed = match effect {
            Effect::BeginsLifetime(_) => true,
            Effect::Changes(numbers) => {
                let mut known = numbers
                    .iter()
                    .filter_map(|number| self.directories.get(number));
                known.any(|dir| !dir.changed.is_empty()) && self.unapplied.len() < UNAPPLIED_MAX
            }
        };
        if let Some(Asker { thread, request }) = asker.filter(|_| is_needed) {
            self.note_applied(now, thread, out);
            let answer = Unapplied {
                request,
                effect,
                is_sent: false,
            };
            self.unapplied.insert(thread, answer);
        }
    }

    /// Notes that a thread has applied its last reply.
    fn note_applied(&mut self, now: Tick, thread: u32, out: &mut Vec<Output>) {
        match self.unapplied.remove(&thread).map(|answer| answer.effect) {
            Some(Effect::BeginsLifetime(inode)) => {
                let lifetime = self
                    .lifetimes
                    .get_mut(&inode)
                    .expect("an unapplied answer keeps its lifetime");
                lifetime.unapplied -= 1;
                lifetime.ends_at = now.plus(self.lifetime);
            }
            Some(Effect::Changes(numbers)) => {
                for number in numbers {
                    let known = self.directories.get_mut(&number).into_iter();
                    known.for_each(|dir| dir.changed.clear());
                    self.advance(now, number, out);
                }
            }
            None => {}
        }
    }

    /// Notes that a new thread holds the kernel's lock on the directory. This proves that earlier changes have been
    /// applied, and that earlier renames have finished.
    fn note_lock(&mut self, number: u64) -> u64 {
        let Some(directory) = self.directories.get_mut(&number) else {
            return number;
        };
        if !take(&mut directory.changed).is_empty() {
            // Forget the reply to the earlier change. Otherwise the next request of that reply's thread would mark the
            // new change as applied.
            self.unapplied.retain(|_, answer| !answer.changes(number));
        }
        directory.finds.clear();
        if directory.has_valid_names() && directory.sweep.is_none() {
            for inode in take(&mut directory.doubted) {
                self.doubts.remove(&(inode, number));
            }
        }
        number
    }

    /// Removes a name that this node has changed. Returns the inodes that the kernel may have cached under it.
    fn remove_name(&mut self, place: Place<'_>, out: &mut Vec<Output>) -> RemovedName {
        let Some(directory) = self.directories.get_mut(&place.0) else {
            return RemovedName::default();
        };
        let stale = directory.stale.extract_if(.., |entry| entry.0 == place.1);
        let removed = RemovedName {
            stale: stale.map(|entry| entry.1).collect(),
            cached: directory.cached.remove(place.1),
            needs_check: directory.needs_check,
        };
        let before = directory.changed.len();
        directory.changed.extend(&removed.stale);
        let cached = removed.cached.map(|inum| inum.address);
        directory.changed.extend(cached);
        if directory.changed.len() > before {
            directory
                .sweep
                .iter_mut()
                .for_each(|sweep| sweep.ends_change = false);
            out.push(Output::DropAttributes(place.0));
        }
        removed
    }

    fn rename(
        &mut self,
        (from, to): (Place<'_>, Place<'_>),
        (forth, back): (u64, Option<u64>),
        out: &mut Vec<Output>,
    ) {
        let (source, target) = (self.remove_name(from, out), self.remove_name(to, out));
        let moves = [(Some(forth), source, from, to), (back, target, to, from)];
        for (inode, removed, old, (number, name)) in moves {
            let Some(inode) = inode else { continue };
            *self.former_places.entry(inode).or_default() |= bloom_bit(old);
            let directory = self.directories.entry(number).or_default();
            let stale = removed.stale.iter().map(|&inode| (name.into(), inode));
            directory.stale.extend(stale);
            if let Some(inum) = removed.cached {
                directory.cached.insert(name.into(), inum);
                directory.needs_check |= removed.needs_check;
            }
            if !directory.has_valid_names() {
                out.push(Output::DropAttributes(number));
            }
        }
    }

    /// Handles the loss of a directory's glock: its cached names need a check, and all its finds are now in doubt.
    fn revoke(&mut self, now: Tick, number: u64) -> u64 {
        self.expire_names(now, number);
        let Some(directory) = self.directories.get_mut(&number) else {
            return number;
        };
        directory.needs_check = !directory.cached.is_empty();
        let under = |name: &Name| Find::Under(hash((number, name)));
        let cached = (directory.cached.iter()).map(|(name, inum)| (inum.address, under(name)));
        let stale = (directory.stale.iter()).map(|(name, inode)| (*inode, under(name)));
        let sweeping = directory.sweep.as_mut().map(|sweep| take(&mut sweep.finds));
        let finds = take(&mut directory.finds).into_iter();
        for (inode, find) in
            (finds.chain(sweeping.into_iter().flatten())).chain(cached.chain(stale))
        {
            let doubt = self.doubts.entry((inode, number)).or_insert(find);
            *doubt = doubt.and(find);
            directory.doubted.insert(inode);
        }
        number
    }

    fn forget(&mut self, number: u64) -> u64 {
        self.former_places.remove(&number);
        self.generations.remove(&number);
        if let Some(directory) = self.directories.get_mut(&number) {
            directory.cached.clear();
            directory.stale.clear();
            directory.needs_check = false;
        }
        self.note_lock(number)
    }

    fn note_check(&mut self, number: u64, stale: Vec<Name>) -> u64 {
        let directory = self.directories.get_mut(&number);
        let directory = directory.expect("a directory stays during its check");
        (directory.needs_check, directory.is_checking) = (false, false);
        for name in stale {
            if let Some(inum) = directory.cached.remove(&name) {
                directory.stale.push((name, inum.address));
            }
        }
        number
    }

    fn note_stuck(&mut self, now: Tick, number: u64) -> u64 {
        self.expire_names(now, number);
        let known = self.directories.get_mut(&number);
        let sweep = known.and_then(|dir| dir.sweep.as_mut());
        sweep.expect("a sweep is running").is_stuck = true;
        number
    }

    fn note_sweep(&mut self, number: u64, out: &mut Vec<Output>) -> u64 {
        let directory = self.directories.get_mut(&number);
        let directory = directory.expect("a directory stays during its sweep");
        let sweep = directory.sweep.take().expect("a sweep is running");
        let swept = BTreeSet::from_iter(sweep.stale);
        directory.stale.retain(|entry| !swept.contains(entry));
        for &inode in sweep.doubted.difference(&directory.doubted) {
            self.doubts.remove(&(inode, number));
        }
        let is_done = |waiter: &mut Waiter| waiter.has_sweep && waiter.need == Need::Move;
        let done = directory.waiters.extract_if(.., is_done);
        out.extend(done.map(|waiter| Output::Release(waiter.id, Verdict::Go)));
        if sweep.ends_change && !take(&mut directory.changed).is_empty() {
            self.unapplied.retain(|_, answer| !answer.changes(number));
        }
        number
    }

    /// Forgets a directory's expired names. A rename may have found them before they expired.
    fn expire_names(&mut self, now: Tick, number: u64) {
        let Some(directory) = self.directories.get_mut(&number) else {
            return;
        };
        let is_unexpired = |inode: u64| {
            let lifetime = self.lifetimes.get(&inode);
            lifetime.is_some_and(|lifetime| lifetime.is_running(now))
        };
        let mut expired = Vec::new();
        let mut stays = |name: &Name, inode: u64| {
            if !is_unexpired(inode) {
                expired.push((inode, Find::Under(hash((number, name)))));
                return false;
            }
            true
        };
        let (cached, stale) = (&mut directory.cached, &mut directory.stale);
        cached.retain(|name, inum| stays(name, inum.address));
        stale.retain(|(name, inode)| stays(name, *inode));
        directory.changed.retain(|&inode| is_unexpired(inode));
        directory.needs_check &= !directory.cached.is_empty();
        for (inode, find) in expired {
            directory.add_find(inode, find);
        }
    }

    /// Releases the waiters of a directory that can proceed, and starts a check or sweep for the others.
    fn advance(&mut self, now: Tick, number: u64, out: &mut Vec<Output>) {
        let Some(directory) = self.directories.get_mut(&number) else {
            return;
        };
        let is_stuck = directory.sweep.as_ref().is_some_and(|sweep| sweep.is_stuck);
        let is_sweeping = directory.sweep.is_some();
        let has_doubts = !directory.doubted.is_empty() || is_sweeping;
        let is_safe = directory.stale.is_empty() && directory.changed.is_empty();
        directory.waiters.retain_mut(|waiter| {
            waiter.has_check |= !directory.needs_check;
            // A search is safe even if inodes are in doubt. It waits for their sweep only so that the next lookup needs
            // no alias inode.
            let is_swept = is_stuck || !has_doubts || waiter.has_sweep && !is_sweeping;
            let verdict = match waiter.need {
                Need::Move => is_swept.then_some(Verdict::Go),
                Need::Search if waiter.has_check && is_safe => is_swept.then_some(Verdict::Go),
                Need::Search => (is_stuck && waiter.since.plus(2 * self.lifetime) <= now)
                    .then_some(Verdict::Fail),
            };
            out.extend(verdict.map(|verdict| Output::Release(waiter.id, verdict)));
            verdict.is_none()
        });
        let is_wanted = !directory.waiters.is_empty() || directory.finds.len() > FINDS_MAX;
        if is_wanted && directory.needs_check && !directory.is_checking {
            directory.is_checking = true;
            out.push(Output::Check(number));
        } else if is_wanted && !directory.needs_check && !is_sweeping {
            (directory.waiters.iter_mut()).for_each(|waiter| waiter.has_sweep = true);
            let names = directory.stale.iter().map(|(name, _)| name.clone());
            out.push(Output::Sweep(number, names.collect()));
            directory.sweep = Some(Sweep {
                stale: directory.stale.clone(),
                doubted: take(&mut directory.doubted),
                finds: take(&mut directory.finds),
                ends_change: true,
                is_stuck: false,
            });
        }
        assert!(
            directory.waiters.is_empty() || directory.is_checking || directory.sweep.is_some(),
            "a waiter needs a check or a sweep"
        );
        if *directory == Directory::default() {
            self.directories.remove(&number);
        }
    }
}

/// Hashes a place with FNV-1a.
fn hash((directory, name): Place<'_>) -> u64 {
    let bytes = directory
        .to_le_bytes()
        .into_iter()
        .chain(name.iter().copied());
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    })
}

fn bloom_bit(place: Place<'_>) -> u64 {
    1 << (hash(place) % u64::from(u64::BITS))
}
