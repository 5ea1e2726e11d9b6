//! A randomized test that checks which direct-I/O locking policies deadlock, using a minimal model of the cluster's
//! locks.
//!
//! A direct I/O locks its file (the target) and each file from which its buffer is mapped. A `LockSet` decides the
//! order by its policy, and may do a *lock cycle*: release locks and take them again in lock order.
//!
//! Each task runs one I/O on its own node. A seed chooses the files, the buffers and the schedule.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::State;

use super::{Access, Action, Direction, Event, Guarantee, InodeLock, LockSet, Policy, Trial, Why};
use crate::order::Key;

/// A linear congruential generator (Knuth's MMIX constants): enough to pick schedules.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % bound
    }
}

/// A cluster's locks. Each `usize` is the index of a task, which is also its node.
#[derive(Default)]
struct Locks {
    holders: BTreeMap<Key, Vec<(usize, State)>>,
    queue: BTreeMap<Key, Vec<(usize, State)>>,
    /// The state in which a node still has a lock after its task has released it.
    cached: BTreeMap<(usize, Key), State>,
}

impl Locks {
    fn compatible(&self, key: Key, state: State) -> bool {
        let mode = state.mode();
        self.holders.get(&key).is_none_or(|holders| {
            holders
                .iter()
                .all(|&(_, held)| held.mode().compatible(mode))
        })
    }

    fn grant(&mut self, task: usize, held: InodeLock) {
        self.holders
            .entry(held.key)
            .or_default()
            .push((task, held.state));
        // A grant revokes the conflicting states that other nodes have cached.
        let mode = held.state.mode();
        self.cached.retain(|&(node, key), cached| {
            key != held.key || node == task || cached.mode().compatible(mode)
        });
        let cached = self.cached.entry((task, held.key)).or_insert(State::Un);
        // Keep the cached state if it covers the granted state.
        if !cached.covers(held.state) {
            *cached = held.state;
        }
    }

    /// Runs a trylock, and returns whether it succeeded. A local trylock also needs the state to be cached on the node.
    fn try_lock(&mut self, task: usize, held: InodeLock, trial: Trial) -> bool {
        let waited_for = self
            .queue
            .get(&held.key)
            .is_some_and(|queue| !queue.is_empty());
        let cached = self.cached(task, held.key).covers(held.state);
        let granted = self.compatible(held.key, held.state)
            && !waited_for
            && (trial == Trial::OneCallback || cached);
        if granted {
            self.grant(task, held);
        }
        granted
    }

    fn unlock(&mut self, task: usize, key: Key) {
        self.holders
            .get_mut(&key)
            .expect("held")
            .retain(|&(holder, _)| holder != task);
    }

    fn cached(&self, task: usize, key: Key) -> State {
        self.cached.get(&(task, key)).copied().unwrap_or(State::Un)
    }

    /// Grants waiting requests in order, and returns their tasks.
    fn grant_waiters(&mut self) -> Vec<usize> {
        let mut granted = Vec::new();
        let keys: Vec<Key> = self.queue.keys().copied().collect();
        for key in keys {
            while let Some(&(task, state)) = self.queue[&key].first() {
                if !self.compatible(key, state) {
                    break;
                }
                self.queue.get_mut(&key).expect("queued").remove(0);
                self.grant(task, InodeLock { key, state });
                granted.push(task);
            }
        }
        granted
    }
}

struct Task {
    set: LockSet,
    /// The inodes whose pages the buffer consists of, one page each.
    buffer: Vec<Key>,
    access: Access,
    target: Key,
    /// The index of the next page to pin.
    at: usize,
    /// The number of pages submitted.
    done: usize,
    /// The response to the lock set's last action, if it is ready.
    next: Option<Event>,
    /// `Some` once the I/O has ended, with the reason if it left the direct path.
    outcome: Option<Option<Why>>,
}

impl Task {
    /// Returns the next event for the lock set: a pending response, the buffer's next page, or the end.
    fn event(&mut self, locks: &Locks, me: usize) -> Event {
        if let Some(event) = self.next.take() {
            return event;
        }
        if let Some(&mapping) = self.buffer.get(self.at) {
            let cached = locks.cached(me, mapping);
            // Direct I/O drops the target's own pages, unless the node has its lock cached in EX.
            let own = mapping != self.target || cached == State::Ex;
            let resident = own && cached.covers(self.access.state());
            return Event::Page {
                mapping,
                access: self.access,
                resident,
            };
        }
        self.done = self.at;
        Event::End
    }

    /// Counts the different files from which the buffer is mapped.
    fn mappings(&self) -> usize {
        let mut distinct = self.buffer.clone();
        distinct.sort();
        distinct.dedup();
        distinct.len()
    }

    /// Advances the task by one event.
    fn step(&mut self, me: usize, locks: &mut Locks) {
        let event = self.event(locks, me);
        let mut out = Vec::new();
        self.set.step(event, &mut out);
        for action in out {
            match action {
                Action::Lock(held) => {
                    locks
                        .queue
                        .entry(held.key)
                        .or_default()
                        .push((me, held.state));
                }
                Action::Try(held, trial) => {
                    let granted = locks.try_lock(me, held, trial);
                    self.next = Some(if granted {
                        Event::Granted
                    } else {
                        Event::Refused
                    });
                }
                Action::Unlock { key, .. } => locks.unlock(me, key),
                Action::Pin => self.at += 1,
                Action::Rewalk => self.at = self.done,
                Action::Submit => {
                    self.next = Some(Event::Submitted {
                        bytes: self.at - self.done,
                    });
                    self.done = self.at;
                }
                Action::Prefault { .. } => {
                    // The fault-in holds one lock at a time, so the model omits it. Its pages may be revoked before the
                    // retry, so the model assumes that they are.
                    self.next = Some(Event::Prefaulted { bytes: 1 });
                }
                Action::Leave(why) => self.outcome = Some(Some(why)),
                Action::UnpinAll | Action::Revalidate | Action::Stop => {}
            }
        }
        if event == Event::End {
            self.outcome = Some(None);
        }
    }
}

/// Makes two to four I/Os on up to five files. No buffer is mapped from its own I/O's target.
fn tasks(policy: Policy, random: &mut Random) -> Vec<Task> {
    let files = 2 + random.below(4);
    let direction = [Direction::Read, Direction::Write];
    (0..2 + random.below(3))
        .map(|_| {
            let target = Key::new(0, random.below(files) as u64);
            let others: Vec<u64> = (0..files as u64)
                .filter(|&inode| inode != target.inode)
                .collect();
            let buffer = (0..1 + random.below(5))
                .map(|_| Key::new(0, others[random.below(others.len())]))
                .collect();
            let direction = direction[random.below(2)];
            Task {
                set: LockSet::new(policy, direction, target),
                buffer,
                access: direction.access(),
                target,
                at: 0,
                done: 0,
                next: Some(Event::Begin),
                outcome: None,
            }
        })
        .collect()
}

/// Runs one seed. Returns `None` on a deadlock.
fn run(policy: Policy, seed: u64) -> Option<Vec<Task>> {
    let mut random = Random(seed);
    let mut tasks = tasks(policy, &mut random);
    let mut locks = Locks::default();
    for _ in 0..100_000 {
        for granted in locks.grant_waiters() {
            tasks[granted].next = Some(Event::Granted);
        }
        let waits = |me: usize| locks.queue.values().flatten().any(|&(task, _)| task == me);
        let ready: Vec<usize> = (0..tasks.len())
            .filter(|&me| tasks[me].outcome.is_none() && !waits(me))
            .collect();
        if tasks.iter().all(|task| task.outcome.is_some()) {
            assert!(
                locks.holders.values().all(Vec::is_empty),
                "seed {seed}: a lock was left behind"
            );
            return Some(tasks);
        }
        if ready.is_empty() {
            return None;
        }
        let me = ready[random.below(ready.len())];
        tasks[me].step(me, &mut locks);
    }
    panic!("policy {policy}, seed {seed}: the run does not end");
}

const SEEDS: u64 = 20_000;

#[test]
fn a_bounded_policy_never_gives_up_and_cycles_at_most_once_per_mapped_file() {
    for policy in Policy::ALL.into_iter().filter(|it| it.is_bounded()) {
        let mut cycled = 0;
        for seed in 0..SEEDS {
            let tasks = run(policy, seed);
            for task in tasks.unwrap_or_else(|| panic!("{policy}, seed {seed} deadlocks")) {
                let cycles = task.set.stats().lock_cycles as usize;
                assert!(cycles <= task.mappings(), "{policy}, seed {seed}: {cycles}");
                assert_eq!(task.outcome, Some(None), "{policy}, seed {seed} gives up");
                assert_eq!(task.done, task.buffer.len());
                cycled += cycles;
            }
        }
        assert!(cycled > 1000, "the seeds exercise the cycle: {cycled}");
    }
}

#[test]
fn the_other_policies_that_promise_it_never_deadlock() {
    for policy in Policy::ALL {
        if policy.guarantee() == Guarantee::NoDeadlock {
            let deadlock = (0..SEEDS).find(|&seed| run(policy, seed).is_none());
            assert_eq!(deadlock, None, "{policy}");
        }
    }
}

#[test]
fn block_deadlocks() {
    let deadlocks = (0..SEEDS)
        .filter(|&seed| run(Policy::Block, seed).is_none())
        .count();
    assert!(
        deadlocks > 100,
        "only {deadlocks} of {SEEDS} seeds deadlock"
    );
}
