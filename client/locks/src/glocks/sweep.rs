//! Operations on many glocks of a glock table: evicting the least recently used, ageing the unused, interrupting waits,
//! and waiting until all are released.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use glock_core::{Glock, GlockName, HolderFlags, HolderId, Input, State};

use super::GlockTable;
use super::shard::Shard;
use super::table::Effects;

/// A shard is searched for glocks to free each time it may have grown by 1/`SHRINK_FRACTION` of its size.
const SHRINK_FRACTION: usize = 64;

impl GlockTable {
    /// Frees the least recently used glocks of a shard that has too many.
    pub(super) fn shrink(self: &Arc<Self>, shard: &mut Shard, effects: &mut Effects) {
        let count_max = self.kept_per_shard.load(Ordering::Relaxed);
        let surplus = shard.glocks.len().saturating_sub(count_max);
        let step = shard.glocks.len().div_ceil(SHRINK_FRACTION);
        shard.misses += 1;
        if surplus == 0 || shard.misses < step {
            return;
        }
        shard.misses = 0;
        // Glocks that are already being freed remain the oldest, so no others are freed in their place.
        let unused = shard
            .glocks
            .iter()
            .filter(|(_, entry)| entry.slots.is_empty());
        let mut oldest: Vec<(HolderId, GlockName)> = unused
            .map(|(&name, entry)| (entry.last_holder, name))
            .collect();
        let count = surplus.min(2 * step);
        if count < oldest.len() {
            oldest.select_nth_unstable(count);
        }
        for (_, name) in oldest.into_iter().take(count) {
            self.step_locked(shard, name, Input::Free, effects);
        }
    }

    /// Ages each glock without a holder by one, and returns those that `is_old` accepts. Any use resets the age.
    pub(super) fn age_unused(&self, is_old: impl Fn(State, u32) -> bool) -> Vec<GlockName> {
        let mut old = Vec::new();
        for mut shard in self.shards() {
            for (&name, entry) in &mut shard.glocks {
                let (seen, age) = entry.aged;
                let age = match (entry.slots.is_empty(), seen == entry.last_holder) {
                    (false, _) => 0,
                    (true, false) => 1,
                    (true, true) => age.saturating_add(1),
                };
                entry.aged = (entry.last_holder, age);
                if age > 0 && is_old(entry.glock.state(), age) {
                    old.push(name);
                }
            }
            let room = 2 * shard.glocks.len();
            shard.glocks.shrink_to(room);
        }
        old
    }

    pub(super) fn step_all(self: &Arc<Self>, input: Input) {
        self.step_each(|_| vec![input]);
    }

    pub(super) fn cancel_waits(self: &Arc<Self>, faults_too: bool) {
        self.step_each(|glock| waits_of(glock, faults_too));
    }

    /// Ends the waits for one glock, except those of page faults.
    pub(super) fn cancel_waits_for(self: &Arc<Self>, name: GlockName) {
        let mut effects = Effects::default();
        let mut shard = self.shard(name);
        let waits = shard
            .glocks
            .get(&name)
            .map(|entry| waits_of(&entry.glock, false));
        for input in waits.into_iter().flatten() {
            self.step_locked(&mut shard, name, input, &mut effects);
        }
        drop(shard);
        self.finish(effects);
    }

    /// Steps every glock, in no particular order, with the inputs that `inputs` returns for it.
    fn step_each(self: &Arc<Self>, inputs: impl Fn(&Glock) -> Vec<Input>) {
        for mut shard in self.shards() {
            let mut effects = Effects::default();
            let names: Vec<GlockName> = shard.glocks.keys().copied().collect();
            for name in names {
                let inputs = shard.glocks.get(&name).map(|entry| inputs(&entry.glock));
                for input in inputs.into_iter().flatten() {
                    self.step_locked(&mut shard, name, input, &mut effects);
                }
            }
            drop(shard);
            self.finish(effects);
        }
    }

    pub(super) fn wait_until_empty(&self) {
        let (lock, condition) = &self.emptied;
        let mut guard = lock.lock();
        while !self.shards().all(|shard| shard.glocks.is_empty()) {
            condition.wait(&mut guard);
        }
    }

    /// Wakes the callers of `wait_until_empty` after a shard has lost its last glock.
    pub(super) fn emptied(&self) {
        let (lock, condition) = &self.emptied;
        // A waiter holds this mutex from its check to its wait, so it cannot miss the signal.
        drop(lock.lock());
        condition.notify_all();
    }
}

/// Returns the inputs that cancel a glock's waits.
fn waits_of(glock: &Glock, faults_too: bool) -> Vec<Input> {
    let waits = glock.holders().filter(|holder| {
        !holder.granted && (faults_too || !holder.flags.contains(HolderFlags::FAULT))
    });
    waits
        .map(|waiter| Input::CancelWait { holder: waiter.id })
        .collect()
}
