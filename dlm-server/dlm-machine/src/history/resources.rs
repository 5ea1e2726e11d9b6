//! Part of a server's history of lock events: an LRU cache with the last few events of each recently used resource.

use std::collections::VecDeque;
use std::hash::BuildHasher;

use dlm_core::{LockspaceBase, LockspaceId, ResourceName};
use foldhash::fast::RandomState;
use hashbrown::HashTable;

use super::Entry;
use super::entry::CompactEntry;
use crate::limits::{EVENTS_PER_RESOURCE_MAX, RESOURCES_REMEMBERED_MAX};

/// Identifies a resource. A `LockspaceBase` is the part of a lockspace's id that stays the same if the lockspace is
/// reopened, so its resources keep their history.
type Key = (LockspaceBase, ResourceName);

#[derive(Debug, Default)]
pub(super) struct Resources {
    /// Indexes into `all`. Never iterated.
    index: HashTable<usize>,
    hasher: RandomState,
    all: Vec<Resource>,
    /// The most and the least recently used resource.
    ends: Option<(usize, usize)>,
    forgotten: u64,
}

/// One resource's last events. `newer` and `older` link it into the LRU list, as indexes into `Resources::all`.
#[derive(Debug)]
struct Resource {
    key: Key,
    events: VecDeque<CompactEntry>,
    dropped: u64,
    newer: Option<usize>,
    older: Option<usize>,
}

/// The history of one resource, as a query returns it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OfResource {
    /// Its events, the oldest first.
    pub entries: Vec<Entry>,
    /// How many earlier events were dropped.
    pub dropped: u64,
}

/// How many resources the cache holds, and how many it has evicted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Remembered {
    pub resources: usize,
    pub forgotten: u64,
}

impl Resources {
    pub(super) fn write(&mut self, entry: &Entry) {
        let of = (entry.lockspace.base(), &entry.name);
        let newest = self.ends.map(|(newest, _)| newest);
        let at = match newest.filter(|&newest| self.has_key(newest, of)) {
            // The common case: a release, then a grant on the same resource.
            Some(newest) => newest,
            None => self.touch(of),
        };
        let resource = &mut self.all[at];
        if resource.events.len() == EVENTS_PER_RESOURCE_MAX {
            resource.events.pop_front();
            resource.dropped += 1;
        }
        if resource.events.is_empty() {
            // Most resources that stay locked get no second event.
            resource.events.reserve_exact(1);
        }
        resource.events.push_back(CompactEntry::of(entry));
    }

    pub(super) fn read(&self, lockspace: LockspaceId, name: &ResourceName) -> OfResource {
        let at = self.find((lockspace.base(), name));
        let entry = |kept: &CompactEntry| kept.entry(name);
        at.map_or_else(OfResource::default, |at| OfResource {
            entries: self.all[at].events.iter().map(entry).collect(),
            dropped: self.all[at].dropped,
        })
    }

    pub(super) const fn remembered(&self) -> Remembered {
        Remembered {
            resources: self.all.len(),
            forgotten: self.forgotten,
        }
    }

    fn has_key(&self, at: usize, of: (LockspaceBase, &ResourceName)) -> bool {
        let (lockspace, name) = &self.all[at].key;
        (*lockspace, name) == of
    }

    /// Returns the resource's index, and makes it the most recently used.
    fn touch(&mut self, of: (LockspaceBase, &ResourceName)) -> usize {
        let at = match self.find(of) {
            Some(at) => {
                self.unlink(at);
                at
            }
            None => self.allocate(of),
        };
        self.link_newest(at);
        at
    }

    fn find(&self, of: (LockspaceBase, &ResourceName)) -> Option<usize> {
        let is_match = |&at: &usize| self.has_key(at, of);
        let hash = self.hasher.hash_one(of);
        self.index.find(hash, is_match).copied()
    }

    /// Returns an unlinked element for a new resource. At the limit it reuses the oldest.
    fn allocate(&mut self, of: (LockspaceBase, &ResourceName)) -> usize {
        let key = (of.0, of.1.clone());
        let hash = self.hasher.hash_one(of);
        let at = match self.ends {
            Some((_, oldest)) if self.all.len() == RESOURCES_REMEMBERED_MAX => {
                self.unlink(oldest);
                let resource = &mut self.all[oldest];
                let evicted = std::mem::replace(&mut resource.key, key);
                resource.events.clear();
                resource.dropped = 0;
                let evicted = self.hasher.hash_one((evicted.0, &evicted.1));
                if let Ok(place) = self.index.find_entry(evicted, |&at| at == oldest) {
                    place.remove();
                }
                self.forgotten += 1;
                oldest
            }
            _ => {
                self.all.push(Resource {
                    key,
                    events: VecDeque::new(),
                    dropped: 0,
                    newer: None,
                    older: None,
                });
                self.all.len() - 1
            }
        };
        let (all, hasher) = (&self.all, &self.hasher);
        let hash_of = |&at: &usize| {
            let (lockspace, name) = &all[at].key;
            hasher.hash_one((*lockspace, name))
        };
        self.index.insert_unique(hash, at, hash_of);
        at
    }

    fn unlink(&mut self, at: usize) {
        let Resource { newer, older, .. } = self.all[at];
        if let Some(newer) = newer {
            self.all[newer].older = older;
        }
        if let Some(older) = older {
            self.all[older].newer = newer;
        }
        self.ends = match self.ends {
            Some((newest, oldest)) => {
                let newest = if newest == at { older } else { Some(newest) };
                let oldest = if oldest == at { newer } else { Some(oldest) };
                newest.zip(oldest)
            }
            None => None,
        };
    }

    fn link_newest(&mut self, at: usize) {
        let before = self.ends;
        let older = before.map(|(newest, _)| newest);
        if let Some(older) = older {
            self.all[older].newer = Some(at);
        }
        (self.all[at].newer, self.all[at].older) = (None, older);
        self.ends = Some((at, before.map_or(at, |(_, oldest)| oldest)));
    }
}
