//! A lock server's in-memory history of recent lock events (grants, waits, releases), for operators to inspect. It is
//! kept for the whole server and for each resource, and includes recoveries and moves of slots (shards of resources).
//!
//! **Recording adds almost no cost to a lock**: an event goes into a ring buffer, with ids in place of names. Readers
//! poll, so a slow reader does not increase memory use. Sequence numbers show how many events it has missed.
//!
//! | file | what |
//! |---|---|
//! | `entry.rs` | an event as it is kept |
//! | `resources.rs` | the last events of the most recently used resources |
//! | `failures.rs` | the recovery of dead sessions |
//! | `names.rs` | the names of sessions and lockspaces that may have ended since |

mod entry;
mod failures;
mod names;
mod resources;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use dlm_core::cluster::{ClusterState, Effect};
use dlm_core::{Epoch, LockId, LockspaceId, Mode, ResourceName, SessionId, SlotId, Tick};
use foldhash::fast::RandomState;
use glockwork_proto::events::EventKind;

pub use entry::Entry;
pub use failures::Failure;
use failures::Failures;
pub use names::NamesKnown;
use resources::Resources;
pub use resources::{OfResource, Remembered};

use crate::limits::{EVENTS_MAX, EVENTS_SHOWN_MAX, WAITS_TIMED_MAX};

/// If there is no watcher, the ring buffer is truncated once it is longer than this. Truncation copies entries, so it
/// should be rare.
const UNWATCHED_MAX: usize = 4 * EVENTS_SHOWN_MAX;

/// The history of one server process.
#[derive(Debug)]
pub struct LockHistory {
    /// The number of the next event.
    next: u64,
    last: VecDeque<Entry>,
    watching: Watching,
    resources: Resources,
    /// The start of each current wait. Nothing depends on the order of iteration.
    waits: HashMap<(SessionId, LockId), Wait, RandomState>,
    /// The last recovery or move of each slot.
    services: BTreeMap<SlotId, Entry>,
    names: NamesKnown,
    failures: Failures,
}

/// While a clone of this exists, the history keeps the events that a watcher has yet to read.
#[derive(Clone, Debug, Default)]
pub struct Watching(Arc<()>);

/// A wait that has not ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wait {
    pub slot: SlotId,
    pub since: Tick,
    /// The mode that the lock holds while it waits, and when it got that mode.
    pub had: Option<(Mode, Tick)>,
}

/// The result of [`LockHistory::read`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Read {
    /// The events, the oldest first.
    pub entries: Vec<Entry>,
    /// The sequence number at which the next read starts.
    pub next: u64,
    /// How many events were dropped before they were read.
    pub missed: u64,
}

impl Default for LockHistory {
    fn default() -> Self {
        Self {
            next: 1,
            last: VecDeque::new(),
            watching: Watching::default(),
            resources: Resources::default(),
            waits: HashMap::default(),
            services: BTreeMap::new(),
            names: NamesKnown::default(),
            failures: Failures::default(),
        }
    }
}

impl LockHistory {
    /// Numbers an entry and appends it.
    pub fn write(&mut self, mut entry: Entry) {
        entry.sequence = self.next;
        self.next += 1;
        if self.last.len() == EVENTS_MAX {
            self.last.pop_front();
        }
        if entry.kind.is_of_slot() {
            self.services.insert(entry.slot, entry.clone());
        } else {
            self.resources.write(&entry);
        }
        self.last.push_back(entry);
    }

    pub fn watch(&self) -> Watching {
        self.watching.clone()
    }

    /// Unless there is a watcher, truncates the ring buffer to the events that the status web page shows initially. A
    /// full ring buffer would fill most of a CPU's cache. The per-resource histories keep their events.
    pub(crate) fn drop_unwatched(&mut self) {
        if self.last.len() > UNWATCHED_MAX && Arc::strong_count(&self.watching.0) == 1 {
            // Draining the front would make the ring buffer cycle through its whole allocation, and so leave the CPU
            // cache.
            let dropped = self.last.len() - EVENTS_SHOWN_MAX;
            for at in 0..EVENTS_SHOWN_MAX {
                self.last.swap(at, dropped + at);
            }
            self.last.truncate(EVENTS_SHOWN_MAX);
        }
    }

    /// Counts events that get no entry. Readers see them as missed.
    pub fn skip(&mut self, events: u64) {
        self.next += events;
    }

    pub fn waits(&mut self, of: (SessionId, LockId), wait: Wait) {
        if self.waits.len() < WAITS_TIMED_MAX {
            self.waits.insert(of, wait);
        }
    }

    /// Ends a lock's wait and returns it, if its start was recorded.
    pub fn waited(&mut self, of: (SessionId, LockId)) -> Option<Wait> {
        // Usually no lock waits.
        if self.waits.is_empty() {
            return None;
        }
        self.waits.remove(&of)
    }

    /// Forgets the waits in a slot whose table was dropped.
    pub fn left(&mut self, slot: SlotId) {
        if !self.waits.is_empty() {
            self.waits.retain(|_, wait| wait.slot != slot);
        }
    }

    /// Forgets all waits, after all tables were dropped.
    pub fn lost(&mut self) {
        self.waits.clear();
    }

    #[must_use]
    pub const fn names(&self) -> &NamesKnown {
        &self.names
    }

    pub(crate) const fn names_mut(&mut self) -> &mut NamesKnown {
        &mut self.names
    }

    /// Lists the latest dead sessions, oldest first.
    pub fn failures(&self) -> impl Iterator<Item = &Failure> {
        self.failures.0.iter()
    }

    /// Notes the steps in the recovery of dead sessions that a log entry has caused.
    pub(crate) fn note_failures(&mut self, now: Tick, state: &ClusterState, effects: &[Effect]) {
        let name_of = |session| {
            let current = state.sessions().get(&session).map(|it| &it.name);
            current.or_else(|| self.names.session(session)).cloned()
        };
        self.failures.applied(now, state, effects, name_of);
    }

    /// Returns the number that the next event will have.
    #[must_use]
    pub const fn next(&self) -> u64 {
        self.next
    }

    /// Returns the remembered events, starting at the number `from`.
    pub fn since(&self, from: u64) -> impl Iterator<Item = &Entry> {
        // There is at most one entry per sequence number; skipped numbers have none.
        let numbers = usize::try_from(self.next.saturating_sub(from)).unwrap_or(usize::MAX);
        let begin = self.last.len().saturating_sub(numbers);
        let last = self.last.range(begin..);
        last.skip_while(move |entry| entry.sequence < from)
    }

    /// Returns at most `max` events, starting at the number `from`.
    #[must_use]
    pub fn read(&self, from: u64, max: usize) -> Read {
        let begin = self.last.partition_point(|entry| entry.sequence < from);
        let entries: Vec<Entry> = self.last.range(begin..).take(max).cloned().collect();
        let is_all = begin + entries.len() == self.last.len();
        let last = entries.last().map(|entry| entry.sequence + 1);
        let next = match last {
            Some(after) if !is_all => after,
            _ => self.next.max(from),
        };
        Read {
            missed: (next - from) - entries.len() as u64,
            next,
            entries,
        }
    }

    /// Returns a resource's recent events, and the last recovery or move of its slot.
    #[must_use]
    pub fn of_resource(&self, lockspace: LockspaceId, name: &ResourceName) -> OfResource {
        let mut found = self.resources.read(lockspace, name);
        let service = self.services.get(&SlotId::of(lockspace, name));
        if let Some(service) = service {
            let after = |entry: &Entry| entry.sequence > service.sequence;
            let at = found.entries.iter().position(after);
            let at = at.unwrap_or(found.entries.len());
            found.entries.insert(at, service.clone());
        }
        found
    }

    /// Counts the resources that have a history.
    #[must_use]
    pub fn remembered(&self) -> Remembered {
        self.resources.remembered()
    }
}

/// Creates the entry that records when this server begins to serve a slot, after a recovery or a move.
#[must_use]
pub fn service(at: Tick, (slot, epoch): (SlotId, Epoch), kind: EventKind) -> Entry {
    let nothing = ResourceName::new(b"").expect("the empty name is valid");
    Entry {
        slot,
        epoch,
        ..Entry::new(at, kind, (LockspaceId(0), nothing))
    }
}

#[cfg(test)]
mod tests;
