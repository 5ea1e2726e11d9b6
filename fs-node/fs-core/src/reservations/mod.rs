//! Fences nodes with the persistent reservations of a SCSI or NVMe disk, as `fence_scsi` does.
//!
//! A node that the cluster has declared dead may still be running, and must not write once its journal is replayed.
//! Persistent reservations let the disk itself enforce that. A host reaches the disk through one or more *paths*, and
//! can register a number, its *key*, on each path. While the disk is reserved, it rejects writes from paths that have
//! no key. One node therefore fences another by removing that node's key.
//!
//! The functions here send such requests to a [`Disk`], and verify each result by reading the disk's keys afterwards.
//!
//! | who | action |
//! |---|---|
//! | The first node of a cluster that [takes ownership of the volume](crate::tenure), or a command that works on an unmounted volume | Reserves the disk and removes all other keys, with [`take`]. |
//! | Each later node | Replaces its host's former keys with its own key, with [`register`]. |
//! | A node that recovers a dead node | Removes the dead node's key with [`remove`], before it replays that node's journal. |
//! | A node that writes | Calls [`check`] periodically, because a disk that has lost its reservation rejects no writes. |
//! | A node whose write is rejected | Calls [`mend`], which either registers the key on the paths that lack it, or finds that the node is fenced. |
//! | A recovering node that may have a new path | Calls [`mend`] first, because only a path with a key can remove another key. |
//!
//! A path can lose its key without being fenced. A registration belongs to a *nexus* of initiator and target (SPC-4,
//! "Registering"), which for iSCSI includes the session's ISID. So a path that has logged in again has no key, although
//! the disk still lists the old registration.
//!
//! **A node that leaves keeps its key.** The reservation would end with the last key, and a host that was fenced while
//! it was suspended could then write again.

mod setting;
#[cfg(test)]
mod tests;

use alloc::vec::Vec;
use core::fmt;

pub use self::setting::{COPY_AT, Marks, SEAL, SEAL_OFFSET, SETTING_OFFSET, SETTING_ON};

/// The number of attempts in [`remove`]. A node that is being fenced may be in `mend`, which briefly registers its key
/// again.
const ROUNDS: usize = 3;

/// A registered key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key(pub u64);

impl Key {
    /// Stands for "no key" in a [`Call`]. As the `victim` of `PreemptAndAbort`, it would remove all other keys.
    pub const NONE: Self = Self(0);

    /// Returns a session's key. `tenure` is the random id of the cluster's ownership of the volume, so sessions with
    /// the same number in other clusters get different keys.
    #[must_use]
    pub const fn of(tenure: u64, session: u64) -> Self {
        Self((tenure ^ session) | 1 << 63)
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#018x}", self.0)
    }
}

/// The type of a disk's reservation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reservation {
    /// Every path may write, with or without a key.
    #[default]
    None,
    /// "Write exclusive, all registrants". Unlike the other types, this reservation does not end when the key that made
    /// it is removed.
    AllRegistrants,
    /// A type that another program has made.
    Other,
}

/// The keys and the reservation that a disk reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// One entry for each registered path, so a key may repeat.
    pub keys: Vec<Key>,
    pub reservation: Reservation,
}

/// A request to the disk. The path through which it is sent must have the key `own`, or the disk reports a *conflict*.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// Changes the path's key. Both `own` and `new` may be [`Key::NONE`].
    Register { own: Key, new: Key },
    /// Makes the reservation [`Reservation::AllRegistrants`].
    Reserve { own: Key },
    /// Removes the key `victim` from all paths, and waits until their queued writes have ended.
    PreemptAndAbort { own: Key, victim: Key },
    /// Drops all keys and the reservation.
    Clear { own: Key },
}

/// A disk, as one host reaches it.
pub trait Disk {
    type Error;

    /// Returns the number of paths, which is at least 1.
    fn paths(&self) -> usize;

    /// Reads the keys and the reservation.
    fn read(&self, path: usize) -> Result<State, Self::Error>;

    /// Returns `false` for a conflict, which changes nothing. After an error, the call may have taken effect.
    fn send(&self, path: usize, call: Call) -> Result<bool, Self::Error>;
}

/// Why the disk does not protect the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure<E> {
    /// The call failed with an I/O error, and no path completed it.
    Disk(E),
    /// Another program has made the reservation.
    Foreign,
    /// The caller's key is gone.
    Fenced,
    /// A path has a key that the caller may not replace.
    PathTaken,
    /// There is no reservation, so removing a key fences nobody.
    NotReserved,
    /// The disk did not remove this key.
    Stays(Key),
}

impl<E: fmt::Display> fmt::Display for Failure<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disk(error) => error.fmt(f),
            Self::Foreign => f.write_str(
                "another program, such as fence_scsi, has reserved the device; once none of the hosts that it \
                 fences uses the device, stop that program and run fs-node reservations --clear",
            ),
            Self::Fenced => f.write_str(
                "the device no longer has this host's key: another node has fenced this host, or the keys were cleared",
            ),
            Self::PathTaken => f.write_str(
                "this host still has the key of a node that is not fenced; fence this host's former node, or give each \
                 host its own initiator name or host ID",
            ),
            Self::NotReserved => f.write_str(
                "the device has lost its reservation, perhaps in a restart, and can no longer fence nodes; unmount the \
                 volume on all nodes, and mount it again",
            ),
            Self::Stays(key) => write!(
                f,
                "the device did not remove the key {key}; it must support \"preempt and abort\""
            ),
        }
    }
}

impl<E: fmt::Debug + fmt::Display> core::error::Error for Failure<E> {}

type Outcome<T, D> = Result<T, Failure<<D as Disk>::Error>>;

/// Reads the state through the first path that works.
pub fn state<D: Disk>(disk: &D) -> Outcome<State, D> {
    let next = |read: Result<_, _>, path| read.or_else(|_| disk.read(path));
    let read = (1..disk.paths()).fold(disk.read(0), next);
    read.map_err(Failure::Disk)
}

/// Returns the keys of this host's paths.
pub fn keys_here<D: Disk>(disk: &D) -> Outcome<Vec<Key>, D> {
    let mut keys = state(disk)?.others(Key::NONE);
    keys.retain(|&key| (0..disk.paths()).any(|path| matches!(has(disk, path, key), Ok(true))));
    Ok(keys)
}

/// Registers the key `own` on each working path. Replaces only the keys in `former`, whose processes must have ended.
pub fn register<D: Disk>(disk: &D, own: Key, former: &[Key]) -> Outcome<(), D> {
    if state(disk)?.reservation == Reservation::Other {
        return Err(Failure::Foreign);
    }
    let on_path = |path| {
        // All paths of an NVMe host share one key. A surviving node may remove a former key at any moment.
        for &old in [own].iter().chain(former).chain(&[Key::NONE]) {
            if disk.send(path, Call::Register { own: old, new: own })? {
                return Ok(true);
            }
        }
        Ok(false)
    };
    let (mut has_path, mut error) = (false, None);
    for path in 0..disk.paths() {
        match on_path(path) {
            Ok(true) => has_path = true,
            Ok(false) => return Err(Failure::PathTaken),
            Err(failed) => error = Some(failed),
        }
    }
    let error = error.filter(|_| !has_path);
    error.map_or(Ok(()), |error| Err(Failure::Disk(error)))
}

/// Makes `own` the only key, and reserves the disk. The volume must have no live node.
pub fn take<D: Disk>(disk: &D, own: Key) -> Outcome<(), D> {
    register(disk, own, &keys_here(disk)?)?;
    reserve_alone(disk, own)
}

/// Reserves the disk and removes all other keys. `own` must be registered already. Fails if another host has removed
/// it meanwhile.
pub fn reserve_alone<D: Disk>(disk: &D, own: Key) -> Outcome<(), D> {
    if state(disk)?.reservation == Reservation::None {
        send(disk, Call::Reserve { own }).map_err(Failure::Disk)?;
    }
    remove(disk, own, &state(disk)?.others(own))
}

/// Removes the keys `victims`. Succeeds only if the disk then refuses all their writes, and still accepts those of
/// `own`.
pub fn remove<D: Disk>(disk: &D, own: Key, victims: &[Key]) -> Outcome<(), D> {
    let mut round = 0;
    loop {
        let found = state(disk)?;
        found.protects(own)?;
        let mut left = found.others(own);
        left.retain(|key| victims.contains(key));
        match left.first() {
            None => return Ok(()),
            Some(&key) if round == ROUNDS => return Err(Failure::Stays(key)),
            Some(_) => round += 1,
        }
        for victim in left.into_iter().filter(|&key| key != Key::NONE) {
            // A conflict means that one of the two keys is gone. The next iteration shows which.
            send(disk, Call::PreemptAndAbort { own, victim }).map_err(Failure::Disk)?;
        }
    }
}

/// Checks that the disk accepts writes with the key `own`, and refuses those of hosts without a key.
///
/// A node must not reserve the disk again after a failure: it cannot know whether it was fenced before the keys were
/// lost.
pub fn check<D: Disk>(disk: &D, own: Key) -> Outcome<(), D> {
    state(disk)?.protects(own)
}

/// Repairs this node's registration: registers `own` on the paths that have no key, unless a fence has removed `own`.
///
/// The disk lets a fenced host register again. So **no write may be in flight during this call, or follow its
/// failure**.
pub fn mend<D: Disk>(disk: &D, own: Key) -> Outcome<(), D> {
    Mending::default().run(disk, own)
}

/// A [`mend`] that can be retried after [`Failure::Disk`].
///
/// A fence may remove the node's key just before the node registers the key on a new path, which would undo the fence.
/// To detect this race, the node counts its new registrations. If the disk shows more registrations than that count, an
/// older registration has survived, so there was no fence. A retry must keep the count, or it would mistake the first
/// attempt's registrations for older registrations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mending {
    /// The number of registrations added, including calls that failed but may have taken effect.
    added: usize,
}

impl Mending {
    /// Returns whether all paths had the key already.
    #[must_use]
    pub const fn was_needless(&self) -> bool {
        self.added == 0
    }

    /// Makes one attempt. No write may begin until an attempt has succeeded.
    pub fn run<D: Disk>(&mut self, disk: &D, own: Key) -> Outcome<(), D> {
        check(disk, own)?;
        let (none, new) = (Key::NONE, own);
        for path in 0..disk.paths() {
            if matches!(has(disk, path, own), Ok(false)) {
                let sent = disk.send(path, Call::Register { own: none, new });
                self.added += usize::from(!matches!(sent, Ok(false)));
                sent.map_err(Failure::Disk)?;
            }
        }
        // A fence removes the key from all paths at once. So if an older registration remains, the node was not fenced.
        if state(disk)?.keys.iter().filter(|&&key| key == own).count() > self.added {
            return Ok(());
        }
        unregister(disk, own);
        Err(Failure::Fenced)
    }
}

/// Unregisters `own` from each path, and registers it again. Linux's SCSI target needs this: it rejects all writes of
/// an initiator once any registration with that initiator's name is removed, such as the registration of an earlier
/// login. `before` is the disk's state before the first attempt.
///
/// A surviving node that tries to fence this node between the two steps finds no key to remove. So **no write may begin
/// until the leader has renewed the session afterwards**. Another cluster would remove all keys, which this function
/// detects.
pub fn register_anew<D: Disk>(disk: &D, own: Key, before: &State) -> Outcome<(), D> {
    before.protects(own)?;
    // The reservation would end if its only key were unregistered.
    let paths = if before.keys.len() > 1 {
        disk.paths()
    } else {
        0
    };
    for path in 0..paths {
        for (own, new) in [(own, Key::NONE), (Key::NONE, own)] {
            disk.send(path, Call::Register { own, new })
                .map_err(Failure::Disk)?;
        }
        if state(disk)?
            .keys
            .iter()
            .filter(|key| before.keys.contains(key))
            .count()
            < 2
        {
            unregister(disk, own);
            return Err(Failure::Fenced);
        }
    }
    check(disk, own)
}

/// Removes `own` from the paths that work. If a path keeps it, the next mount or replay removes it.
pub fn unregister<D: Disk>(disk: &D, own: Key) {
    for path in 0..disk.paths() {
        let new = Key::NONE;
        let _ = disk.send(path, Call::Register { own, new });
    }
}

/// Checks that the disk supports "preempt and abort", using a victim key that [`Key::of`] never returns.
pub fn try_fence<D: Disk>(disk: &D, own: Key) -> Outcome<(), D> {
    let victim = Key(1);
    send(disk, Call::PreemptAndAbort { own, victim }).map_err(Failure::Disk)
}

/// Tracks when a node has to [`check`] before a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Watch {
    due_us: u64,
}

impl Watch {
    /// How long a check stays valid, from its start.
    pub(crate) const PERIOD_US: u64 = 500_000;

    #[must_use]
    pub const fn is_due(&self, now_us: u64) -> bool {
        now_us >= self.due_us
    }

    /// Runs `check` if it is due, and fails if the node must never write again.
    ///
    /// If the disk does not respond, the write may proceed, and the next write checks again. All paths of a multipath
    /// map can be down for a while, which should not stop the node. This is safe because another node replays this
    /// node's journal only after the disk has confirmed the fence.
    pub fn before_write<E>(
        &mut self,
        now_us: u64,
        check: impl FnOnce() -> Result<(), Failure<E>>,
    ) -> Result<(), Failure<E>> {
        if self.is_due(now_us) {
            match check() {
                Ok(()) => self.due_us = now_us + Self::PERIOD_US,
                Err(Failure::Disk(_)) => {}
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }
}

/// Drops all keys and any reservation. Only a path with a key may ask for that, so this registers `own` if necessary.
pub fn clear<D: Disk>(disk: &D, own: Key) -> Outcome<(), D> {
    if state(disk)?.keys.is_empty() {
        return Ok(());
    }
    let here = keys_here(disk)?.first().copied();
    if here.is_none() {
        let (own, new) = (Key::NONE, own);
        send(disk, Call::Register { own, new }).map_err(Failure::Disk)?;
    }
    let own = here.unwrap_or(own);
    send(disk, Call::Clear { own }).map_err(Failure::Disk)?;
    let left = state(disk)?.keys.first().copied();
    left.map_or(Ok(()), |key| Err(Failure::Stays(key)))
}

impl State {
    /// Lists each key but `own` once.
    #[must_use]
    pub fn others(&self, own: Key) -> Vec<Key> {
        let mut keys = self.keys.clone();
        keys.retain(|&key| key != own);
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// Returns whether the reservation has the type that nodes use, and all keys have the form that [`Key::of`] makes.
    #[must_use]
    pub fn is_ours(&self) -> bool {
        let is_ours = |&key: &Key| key == Key::of(key.0, 0);
        self.reservation == Reservation::AllRegistrants && self.keys.iter().all(is_ours)
    }

    /// Checks that the disk lets `own` write, and refuses paths without a key.
    fn protects<E>(&self, own: Key) -> Result<(), Failure<E>> {
        match self.reservation {
            Reservation::None => Err(Failure::NotReserved),
            _ if !self.keys.contains(&own) => Err(Failure::Fenced),
            Reservation::Other => Err(Failure::Foreign),
            Reservation::AllRegistrants => Ok(()),
        }
    }
}

/// Returns whether a path has this key. The disk does not report that, so this tries to replace the key with itself,
/// which succeeds only on such a path.
fn has<D: Disk>(disk: &D, path: usize, key: Key) -> Result<bool, D::Error> {
    disk.send(path, Call::Register { own: key, new: key })
}

/// Tries each path until the disk accepts `call`. If none succeeds, returns any I/O error, because that call may have
/// taken effect. Conflicts alone are not an error.
fn send<D: Disk>(disk: &D, call: Call) -> Result<(), D::Error> {
    let mut result = Ok(());
    for path in 0..disk.paths() {
        match disk.send(path, call) {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(error) => result = Err(error),
        }
    }
    result
}
