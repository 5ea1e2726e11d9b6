//! Lists a server's resources and their locks in name order. The steps are short, because they block the event loop.
//!
//! There is one lock table per *slot* (shard). The tables are unordered, since sorting would slow down every lock
//! operation. So a listing first copies and sorts the names, and then reads the locks of a few names at a time. Its
//! memory thus holds all names, each with a three-byte prefix, but only a few locks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};

use dlm_core::detail::ResourceDetail;
use dlm_core::scan::QueueCursor;
use dlm_core::{Epoch, LockspaceId, ResourceName, SlotId};
use glockwork_proto::limits::LOCKS_PER_PAGE_MAX;
use glockwork_views::graph::Object;
use glockwork_views::pattern::fits_object;
use prost::bytes::Bytes;

use super::scan::Scan;
use super::trylocks::with_trylocks;
use crate::machine::ServerMachine;

/// A listing in progress. Alternate [`step`](Self::step) inside the event loop with [`take`](Self::take) outside it,
/// until it [is done](Self::is_done).
#[derive(Debug)]
pub struct Listing {
    lockspaces: Vec<LockspaceId>,
    /// Each lockspace's index in `lockspaces`.
    ranks: BTreeMap<LockspaceId, u16>,
    waited_for: bool,
    pattern: Option<String>,
    scan: Scan,
    /// The keys that the last step copied. A key is the lockspace's rank, the name's length and the name, so keys
    /// sort as plain bytes.
    copied: Vec<u8>,
    /// One sorted run of keys per step, as in a merge sort. The smallest run begins with the smallest key.
    runs: BinaryHeap<Reverse<Bytes>>,
    names: usize,
    /// The last key taken from `runs`.
    last: Bytes,
    /// The resources whose locks are read next, in order.
    due: VecDeque<(SlotId, LockspaceId, ResourceName)>,
    /// The position within the first resource of `due`.
    cursor: Option<QueueCursor>,
    found: Vec<(Epoch, ResourceDetail)>,
}

/// The bytes before the name in a key: two for the rank, one for the length.
const KEY_HEAD: usize = 3;

fn key_length(keys: &[u8]) -> Option<usize> {
    Some(KEY_HEAD + usize::from(*keys.get(KEY_HEAD - 1)?))
}

fn name_in(key: &[u8]) -> ResourceName {
    ResourceName::new(&key[KEY_HEAD..]).expect("a key holds a valid name")
}

/// Checks whether a name may match the pattern, in any lockspace. Without a pattern, every name does.
fn fits(pattern: Option<&str>, name: impl FnOnce() -> ResourceName) -> bool {
    pattern.is_none_or(|pattern| {
        let mut object = Object {
            lockspace: String::new(),
            name: name(),
        };
        if object.glock().is_none() {
            object
                .lockspace
                .push_str(glockwork_views::internal::RANGES_SUFFIX);
        }
        fits_object(pattern, &object)
    })
}

impl Listing {
    /// Begins to list the locks of these lockspaces, in this order.
    #[must_use]
    pub fn of_locks(lockspaces: Vec<LockspaceId>) -> Self {
        Self::filtered(lockspaces, false, None)
    }

    /// Begins to list some resources. `waited_for` selects those with waiters, and `pattern` those with matching names.
    #[must_use]
    pub fn filtered(
        lockspaces: Vec<LockspaceId>,
        waited_for: bool,
        pattern: Option<String>,
    ) -> Self {
        Self {
            ranks: lockspaces.iter().copied().zip(0..=u16::MAX).collect(),
            lockspaces,
            waited_for,
            pattern,
            scan: Scan::default(),
            copied: Vec::new(),
            runs: BinaryHeap::new(),
            names: 0,
            last: Bytes::new(),
            due: VecDeque::new(),
            cursor: None,
            found: Vec::new(),
        }
    }

    /// Runs one step and returns the number of table positions and locks visited: at most
    /// [`LOOK_COST_MAX`](super::LOOK_COST_MAX).
    pub fn step(&mut self, machine: &ServerMachine) -> usize {
        if self.scan.is_done() {
            return self.read_due(machine);
        }
        let mut copy = |lockspace: LockspaceId, name: &[u8]| {
            if let Some(rank) = self.ranks.get(&lockspace) {
                self.copied.extend_from_slice(&rank.to_be_bytes());
                self.copied.push(name.len() as u8);
                self.copied.extend_from_slice(name);
            }
        };
        let work = self.scan.step(machine, self.waited_for, |table, places| {
            for head in table.resources_at(places) {
                if head.is_waited_for || !self.waited_for {
                    copy(head.lockspace, head.name);
                }
            }
        });
        if self.scan.is_done() {
            for trylock in machine.delayed_trylocks() {
                copy(trylock.lockspace, trylock.name.as_bytes());
            }
        }
        // If there are few locks, read them in the same step, which gives a consistent snapshot.
        if self.names + work <= LOCKS_PER_PAGE_MAX && self.pattern.is_none() {
            self.sort();
            return work + self.read_due(machine);
        }
        work
    }

    /// Returns the resources read, each with its slot's epoch, and prepares the next step. A resource with many locks
    /// comes in several parts.
    pub fn take(&mut self) -> Vec<(Epoch, ResourceDetail)> {
        self.sort();
        std::mem::take(&mut self.found)
    }

    /// Iterates over the resources that [`take`](Self::take) will return.
    pub(crate) fn found(&self) -> impl Iterator<Item = &ResourceDetail> {
        self.found.iter().map(|(_, resource)| resource)
    }

    /// Returns true if the listing is complete. Call it after [`take`](Self::take).
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.scan.is_done() && self.due.is_empty()
    }

    /// Counts the resources found so far.
    #[must_use]
    pub const fn names(&self) -> usize {
        self.names
    }

    /// Returns the slots that the listing covers in full.
    #[must_use]
    pub const fn slots(&self) -> &BTreeSet<SlotId> {
        &self.scan.slots
    }

    /// Sorts the copied keys into a new run. Once all names are copied, refills `due` by merging the runs.
    fn sort(&mut self) {
        let mut rest = &self.copied[..];
        let keys = std::iter::from_fn(|| rest.split_off(..key_length(rest)?));
        let wanted = keys.filter(|key| fits(self.pattern.as_deref(), || name_in(key)));
        let mut keys: Vec<&[u8]> = wanted.collect();
        keys.sort_unstable();
        self.names += keys.len();
        self.runs.push(Reverse(keys.concat().into()));
        self.copied.clear();
        while self.scan.is_done()
            && self.due.len() < LOCKS_PER_PAGE_MAX
            && let Some(Reverse(mut run)) = self.runs.pop()
        {
            let Some(length) = key_length(&run) else {
                continue;
            };
            let key = run.split_to(length);
            self.runs.push(Reverse(run));
            // The scan finds a resource twice if it is removed and then recreated at a later position.
            if key != self.last {
                let lockspace = self.lockspaces[usize::from(u16::from_be_bytes([key[0], key[1]]))];
                let name = name_in(&key);
                self.due
                    .push_back((SlotId::of(lockspace, &name), lockspace, name));
                self.last = key;
            }
        }
    }

    /// Reads about a page of locks from the resources in `due`, and returns the work done.
    fn read_due(&mut self, machine: &ServerMachine) -> usize {
        let served: BTreeMap<_, _> = machine.served().map(|one| (one.slot(), one)).collect();
        let trylocks = Vec::from_iter(machine.delayed_trylocks());
        let mut work = 0;
        while work < LOCKS_PER_PAGE_MAX
            && let Some((slot, lockspace, name)) = self.due.front()
        {
            let (of, from) = ((*lockspace, name), self.cursor.take());
            if let Some(master) = served.get(slot) {
                let part = master.table().detail_part(of, from, LOCKS_PER_PAGE_MAX);
                work += part.as_ref().map_or(0, |part| part.work);
                self.cursor = part.as_ref().and_then(|part| part.rest);
                let resource = part.map(|part| part.resource);
                let resource = with_trylocks(resource, self.cursor.is_none(), of, &trylocks);
                self.found
                    .extend(resource.map(|resource| (master.epoch(), resource)));
            } else {
                self.scan.slots.remove(slot);
            }
            if self.cursor.is_none() {
                self.due.pop_front();
            }
        }
        work
    }
}
