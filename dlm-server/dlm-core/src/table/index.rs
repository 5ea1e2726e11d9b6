//! The hash tables that find locks and resources. They hold only slab keys, so each id and name is stored once, in its
//! lock or resource.
//!
//! A large table is split into parts, so that growth never stalls the server: a table that doubles rehashes all its
//! entries. Each of a server's up to 256 slots (shards of the resources) has its own index, so with a million locks a
//! doubling rehashes only the 250 in one part. A small table stays whole, which keeps its entries close together in
//! memory. Most indexes are small.

use alloc::vec::Vec;

use hashbrown::HashTable;

use crate::hash::Hasher;
use crate::ids::{LockId, LockspaceId, ResourceName, SessionId};
use crate::resource::Resource;
use crate::resource::lock::{Lock, LockKey, Locks, ResourceKey};
use crate::slab::Slab;

type Resources = Slab<ResourceKey, Resource>;

/// The hash tables of locks and of resources. Nothing iterates them.
#[derive(Clone, Debug)]
pub(crate) struct Index {
    hasher: Hasher,
    locks: Parts<LockKey>,
    resources: Parts<ResourceKey>,
}

/// The number of parts in a large table. Their headers take half a KiB.
const PARTS: usize = 1 << 4;

/// A table is split when it grows beyond this size. The split costs as much as doubling one part of a very large table.
const WHOLE_MAX: usize = 1 << 8;

/// A split table is merged again when it shrinks to this size.
const MERGE_AT: usize = WHOLE_MAX / 8;

/// A hash table, whole or in parts.
#[derive(Clone, Debug)]
struct Parts<K> {
    whole: HashTable<K>,
    /// [`PARTS`] tables while the table is split; otherwise empty.
    parts: Vec<HashTable<K>>,
    len: usize,
}

impl<K> Parts<K> {
    const fn new() -> Self {
        Self {
            whole: HashTable::new(),
            parts: Vec::new(),
            len: 0,
        }
    }

    fn part(&self, hash: u64) -> &HashTable<K> {
        self.parts.get(part(hash)).unwrap_or(&self.whole)
    }

    fn part_mut(&mut self, hash: u64) -> &mut HashTable<K> {
        self.parts.get_mut(part(hash)).unwrap_or(&mut self.whole)
    }

    fn find(&self, hash: u64, is_match: impl FnMut(&K) -> bool) -> Option<&K> {
        self.part(hash).find(hash, is_match)
    }

    fn insert(&mut self, hash: u64, key: K, hash_of: impl Fn(&K) -> u64) {
        if self.len == WHOLE_MAX && self.parts.is_empty() {
            self.split(&hash_of);
        }
        self.part_mut(hash).insert_unique(hash, key, hash_of);
        self.len += 1;
    }

    fn split(&mut self, hash_of: impl Fn(&K) -> u64) {
        self.parts = (0..PARTS).map(|_| HashTable::new()).collect();
        for key in core::mem::take(&mut self.whole) {
            let hash = hash_of(&key);
            self.part_mut(hash).insert_unique(hash, key, &hash_of);
        }
    }

    fn remove(&mut self, hash: u64, is_match: impl FnMut(&K) -> bool, hash_of: impl Fn(&K) -> u64) {
        if let Ok(entry) = self.part_mut(hash).find_entry(hash, is_match) {
            entry.remove();
            self.len -= 1;
            if self.len == MERGE_AT && !self.parts.is_empty() {
                for key in core::mem::take(&mut self.parts).into_iter().flatten() {
                    let hash = hash_of(&key);
                    self.whole.insert_unique(hash, key, &hash_of);
                }
            }
        }
    }
}

/// Selects a part by hash bits that the tables do not use below 2^48 buckets. The tables use the top seven bits and the
/// lowest bits.
const fn part(hash: u64) -> usize {
    (hash >> 48) as usize % PARTS
}

impl Index {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            hasher: Hasher::new(seed),
            locks: Parts::new(),
            resources: Parts::new(),
        }
    }

    /// Returns the session's lock with this id.
    #[inline]
    pub(crate) fn lock(
        &self,
        locks: &Locks,
        (session, id): (SessionId, LockId),
    ) -> Option<LockKey> {
        let is_match = |key: &LockKey| {
            let lock = &locks[*key];
            lock.id == id && lock.session == session
        };
        let hash = self.hasher.pair(session.0, id.0);
        self.locks.find(hash, is_match).copied()
    }

    /// Returns the lockspace's resource with this name.
    pub(crate) fn resource(
        &self,
        resources: &Resources,
        lockspace: LockspaceId,
        name: &ResourceName,
    ) -> Option<ResourceKey> {
        self.look_up(resources, lockspace, name).ok()
    }

    /// Works like [`Index::resource`], but returns the hash to insert under if there is no such resource.
    pub(super) fn look_up(
        &self,
        resources: &Resources,
        lockspace: LockspaceId,
        name: &ResourceName,
    ) -> Result<ResourceKey, u64> {
        let bytes = name.as_bytes();
        let is_match = |key: &ResourceKey| {
            let resource = &resources[*key];
            resource.name.as_bytes() == bytes && resource.lockspace == lockspace
        };
        let hash = self.hasher.bytes(lockspace.0.into(), bytes);
        self.resources.find(hash, is_match).copied().ok_or(hash)
    }

    /// Returns the numbers of locks and of resources.
    pub(crate) fn len(&self) -> (usize, usize) {
        (self.locks.len, self.resources.len)
    }

    /// Forgets all locks, so that tests can break an invariant.
    #[cfg(test)]
    pub(crate) fn clear_locks(&mut self) {
        self.locks = Parts::new();
    }

    pub(super) fn insert_lock(&mut self, locks: &Locks, key: LockKey) {
        let hasher = self.hasher;
        let hash = |key: &LockKey| hash_of_lock(hasher, &locks[*key]);
        self.locks.insert(hash(&key), key, hash);
    }

    pub(super) fn remove_lock(&mut self, locks: &Locks, key: LockKey) {
        let hash = hash_of_lock(self.hasher, &locks[key]);
        let hasher = self.hasher;
        let hash_of = |key: &LockKey| hash_of_lock(hasher, &locks[*key]);
        self.locks.remove(hash, |&other| other == key, hash_of);
    }

    /// Inserts a resource under the hash that [`Index::look_up`] returned.
    pub(crate) fn insert_resource(&mut self, resources: &Resources, key: ResourceKey, hash: u64) {
        let hasher = self.hasher;
        let hash_of = |key: &ResourceKey| hash_of_resource(hasher, &resources[*key]);
        self.resources.insert(hash, key, hash_of);
    }

    pub(super) fn remove_resource(&mut self, resources: &Resources, key: ResourceKey) {
        let hash = hash_of_resource(self.hasher, &resources[key]);
        let hasher = self.hasher;
        let hash_of = |key: &ResourceKey| hash_of_resource(hasher, &resources[*key]);
        self.resources.remove(hash, |&other| other == key, hash_of);
    }
}

fn hash_of_lock(hasher: Hasher, lock: &Lock) -> u64 {
    hasher.pair(lock.session.0, lock.id.0)
}

fn hash_of_resource(hasher: Hasher, resource: &Resource) -> u64 {
    hasher.bytes(resource.lockspace.0.into(), resource.name.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splitting_and_merging_keep_all_entries() {
        let hash = |number: &u64| number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut table = Parts::new();
        let all = 4 * WHOLE_MAX as u64;
        for number in 0..all {
            table.insert(hash(&number), number, hash);
            assert_eq!(table.parts.is_empty(), table.len <= WHOLE_MAX);
        }
        for number in (0..all).step_by(2) {
            table.remove(hash(&number), |&other| other == number, hash);
            table.remove(hash(&number), |&other| other == number, hash);
        }
        let has = |table: &Parts<u64>, number: u64| {
            let found = table.find(hash(&number), |&other| other == number);
            found.is_some()
        };
        assert!((0..all).all(|number| has(&table, number) == (number % 2 == 1)));
        assert_eq!(table.len as u64, all / 2);
        // The remaining entries survive the merge.
        let left = 2 * MERGE_AT as u64;
        for number in left..all {
            table.remove(hash(&number), |&other| other == number, hash);
        }
        assert!(table.parts.is_empty() && table.whole.len() == MERGE_AT);
        assert!((0..all).all(|number| has(&table, number) == (number % 2 == 1 && number < left)));
    }
}
