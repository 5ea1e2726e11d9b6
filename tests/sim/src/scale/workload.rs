//! Generates the operations of a node's tasks.

use std::collections::{BTreeSet, VecDeque};

use dlm_core::Tick;
use glock_core::State;

use super::super::Random;

/// The number of files whose locks a node keeps long-term.
pub const CACHED_FILES: u64 = 100;

/// How many locks on new files a node keeps before it releases the oldest.
const NEW_FILES_KEPT: usize = 16;

/// The number of shared files is this times the number of nodes.
pub const SHARED_FILES_PER_NODE: u64 = 4;

/// The share of operations on shared files that write.
const SHARED_WRITES_PER_MILLE: u64 = 500;

/// A node's own file numbers start at `(place + 1) << NODE_SHIFT`, cached files first and new files after them. Shared
/// files start at 0.
const NODE_SHIFT: u32 = 32;

/// The share of operations on each kind of file. The remainder goes to the node's cached files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Workload {
    pub name: &'static str,
    /// Operations on a file of the node's own that it has not used before. The node releases an older file's lock.
    pub new_per_mille: u64,
    /// Operations on a file that all nodes use. Half of them are writes.
    pub shared_per_mille: u64,
}

impl Workload {
    /// Each node uses its own files, which it has used before.
    pub const CACHED: Self = Self::new("cached", 0, 0);
    /// Each node uses its own files, each for the first time.
    pub const OWN: Self = Self::new("own", 1000, 0);
    /// One operation in ten is on shared files.
    pub const SHARED: Self = Self::new("shared", 0, 100);
    /// A typical mix: a tenth new, a hundredth shared, and the rest cached.
    pub const MIX: Self = Self::new("mix", 100, 10);

    const fn new(name: &'static str, new_per_mille: u64, shared_per_mille: u64) -> Self {
        Self {
            name,
            new_per_mille,
            shared_per_mille,
        }
    }
}

/// A node's load. Each task starts operations at intervals, or as soon as the previous one ends if that takes longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    pub tasks: u32,
    /// The mean time between the starts of a task's operations.
    pub every_us: u64,
}

impl Pace {
    /// Returns the operations per second that a node would reach if locks took no time.
    #[must_use]
    pub const fn wanted(self) -> u64 {
        self.tasks as u64 * 1_000_000 / self.every_us
    }
}

/// One operation: a file, and how it is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Wish {
    pub(super) file: u64,
    pub(super) state: State,
}

/// The tasks of a node.
#[derive(Debug)]
pub(super) struct Tasks {
    /// The first of the node's own files.
    base: u64,
    nodes: u64,
    random: Random,
    work: Option<(Workload, Pace)>,
    /// The next start time of each idle task.
    due: BTreeSet<(Tick, u32)>,
    /// The scheduled start time of each task's current operation.
    began: Vec<Tick>,
    /// Cached files that have not been locked yet.
    unlocked: u64,
    files: u64,
    kept: VecDeque<u64>,
}

impl Tasks {
    pub(super) fn new(place: usize, nodes: usize, seed: u64) -> Self {
        Self {
            base: (place as u64 + 1) << NODE_SHIFT,
            nodes: nodes as u64,
            random: Random::new(seed),
            work: None,
            due: BTreeSet::new(),
            began: Vec::new(),
            unlocked: CACHED_FILES,
            files: CACHED_FILES,
            kept: VecDeque::new(),
        }
    }

    /// Sets the workload, or stops it with `None`. Pending operations still complete.
    pub(super) fn work(&mut self, now: Tick, work: Option<(Workload, Pace)>) {
        let idle = std::mem::take(&mut self.due);
        self.work = work;
        let Some((_, pace)) = work else {
            // No operation is pending when the next workload begins.
            self.began.clear();
            return;
        };
        assert!(
            self.began.is_empty() && idle.is_empty(),
            "one after the other"
        );
        self.began = vec![now; pace.tasks as usize];
        for task in 0..pace.tasks {
            let at = now.plus(self.random.below(pace.every_us));
            self.due.insert((at, task));
        }
    }

    pub(super) fn next(&self) -> Option<Tick> {
        self.due.first().map(|(at, _)| *at)
    }

    /// Starts a task that is due, and returns it with its operation.
    pub(super) fn begin(&mut self, now: Tick) -> Option<(u32, Wish)> {
        let (workload, _) = self.work?;
        let &(at, task) = self.due.first().filter(|(at, _)| *at <= now)?;
        self.due.pop_first();
        self.began[task as usize] = at;
        Some((task, self.pick(workload)))
    }

    fn pick(&mut self, workload: Workload) -> Wish {
        let state = State::Ex;
        // Lock all the long-term files first.
        if self.unlocked > 0 {
            self.unlocked -= 1;
            let file = self.base + self.unlocked;
            return Wish { file, state };
        }
        let drawn = self.random.below(1000);
        if drawn < workload.new_per_mille {
            let file = self.base + self.files;
            self.files += 1;
            return Wish { file, state };
        }
        if drawn < workload.new_per_mille + workload.shared_per_mille {
            let file = self.random.below(self.nodes * SHARED_FILES_PER_NODE);
            let writes = self.random.per_mille(SHARED_WRITES_PER_MILLE);
            let state = if writes { State::Ex } else { State::Sh };
            return Wish { file, state };
        }
        let file = self.base + self.random.below(CACHED_FILES);
        Wish { file, state }
    }

    /// Ends a task's operation. Returns its wait for the lock in microseconds, and the file whose lock to release now.
    pub(super) fn done(&mut self, now: Tick, task: u32, file: u64) -> (Option<u64>, Option<u64>) {
        let is_new = file >= self.base + CACHED_FILES;
        if is_new {
            self.kept.push_back(file);
        }
        let full = self.kept.len() > NEW_FILES_KEPT;
        let goes = if full { self.kept.pop_front() } else { None };
        let (Some((_, pace)), Some(&began)) = (self.work, self.began.get(task as usize)) else {
            return (None, goes);
        };
        let every_us = self
            .random
            .between(pace.every_us / 2, pace.every_us * 3 / 2);
        self.due.insert((began.plus(every_us).max(now), task));
        (Some(now.since(began)), goes)
    }

    /// Returns the start time of the oldest pending operation.
    pub(super) fn oldest(&self) -> Option<Tick> {
        let idle: BTreeSet<u32> = self.due.iter().map(|(_, task)| *task).collect();
        let tasks = self.began.iter().zip(0_u32..);
        let under_way = tasks.filter(|(_, task)| !idle.contains(task));
        under_way.map(|(began, _)| *began).min()
    }

    /// Returns whether all the long-term files have been requested.
    pub(super) const fn has_all(&self) -> bool {
        self.unlocked == 0
    }
}
