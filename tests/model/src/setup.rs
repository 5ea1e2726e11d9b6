//! The parameters of a *world*: one scenario that the model checker searches for deadlocks and livelocks of direct I/O.
//! A world has nodes, tasks, a locking policy, and one glock (cluster lock) for each file and each gfs2 resource group.

use std::fmt;

use fs_core::direct_io::{Access, Direction, Policy};
use fs_core::order::Key;
use glock_core::glock::HoldRule;
use glock_core::{GlockName, GlockType};

pub(crate) const NODES_MAX: usize = 3;
pub const LOCKS_MAX: usize = 6;

/// A lock's number. Files come first, then resource groups, so that the numbers are the global lock order.
pub type Lock = u8;

/// The operation that a task performs, once.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Work {
    /// Direct I/O on `target`; its buffer is mapped from other files, or from the target itself. A write
    /// into a hole finds that it needs EX.
    Direct {
        direction: Direction,
        /// The file that it reads or writes.
        target: Lock,
        /// The buffer's pages: the file that each is mapped from, and how it is accessed.
        buffer: Vec<(Lock, Access)>,
    },
    /// A load from a mapping, or a store to it.
    Touch { lock: Lock, access: Access },
    /// An operation on several inodes, such as a rename, and a transaction under all their locks.
    Rename { locks: Vec<Lock>, order: Order },
    /// A buffered write.
    Write { lock: Lock },
}

/// How an operation takes several locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Order {
    /// One after the other in the global order.
    Sorted,
    /// All at once, in any order. After a timeout, the task releases all of them and retries, as gfs2's rename does.
    /// The timeout expires only if nothing else can happen, except for up to `early` times.
    AtOnce {
        /// How many times the timeout may expire prematurely.
        early: u8,
    },
}

/// One task: where it runs and what it does.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Plan {
    pub node: u8,
    pub work: Work,
}

/// A deliberate bug. Tests inject each one to show that the model checker finds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum InjectedBug {
    /// Pages stay pinned while their locks are dropped and taken again.
    PinsKept,
    /// A direct I/O pins a cached page of its buffer without holding the lock of that page's file.
    PinsUnheld,
    /// A task requests a lock in a stronger mode while it still holds it in a weaker one.
    Converts,
    /// A task waits for the resource group's lock inside the transaction.
    TransactionWaits,
    /// A node releases a lock but keeps its page cached.
    PagesKept,
}

/// A world to explore.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Each node's policy.
    pub policies: [Policy; NODES_MAX],
    /// How many times an I/O may retry without progress, under a policy that needs such a bound.
    pub rounds_max: Option<u32>,
    /// Whether a node keeps the lock of a faulted-in page for a minimum hold time.
    pub hold_time: bool,
    /// With [`HoldRule::Gfs2`], the nodes behave like Linux's gfs2, as they do with `--hold-rule gfs2`.
    pub rule: HoldRule,
    /// Whether a page may take longer to read than the minimum hold time.
    pub slow: bool,
    pub nodes: u8,
    pub files: u8,
    /// How many resource groups there are.
    pub groups: u8,
    /// Files whose page is a hole, each with the resource group that a write allocates from. The write takes the
    /// inode's lock, then the group's, then opens a transaction.
    pub holes: Vec<(Lock, Lock)>,
    pub tasks: Vec<Plan>,
    /// Pages that are initially cached, together with their locks: node, file and kind of access.
    pub cached: Vec<(u8, Lock, Access)>,
    /// How many pages a direct I/O pins before it submits them.
    pub pins_max: u8,
    /// Whether a direct I/O that waits for a lock may be interrupted.
    pub interrupts: bool,
    /// The node whose wait for its first lock on a resource may time out at any moment, after which it joins the
    /// conversion queue ([`Newcomer`](glock_core::Newcomer)).
    pub impatient: Option<u8>,
    pub injected_bug: Option<InjectedBug>,
}

impl Setup {
    /// Creates a setup without tasks.
    #[must_use]
    pub const fn new(policy: Policy, nodes: u8, files: u8) -> Self {
        Self {
            policies: [policy; NODES_MAX],
            // A small bound is enough: the real bounds are large only so that they are rarely reached.
            rounds_max: Some(2),
            hold_time: true,
            rule: HoldRule::Turns,
            slow: false,
            nodes,
            files,
            groups: 0,
            holes: Vec::new(),
            tasks: Vec::new(),
            cached: Vec::new(),
            pins_max: u8::MAX,
            interrupts: false,
            impatient: None,
            injected_bug: None,
        }
    }

    /// Gives all nodes but the first another policy.
    #[must_use]
    pub fn beside(mut self, other: Policy) -> Self {
        self.policies[1..].fill(other);
        self
    }

    #[must_use]
    pub(crate) fn policy_of(&self, task: usize) -> Policy {
        self.policies[usize::from(self.tasks[task].node)]
    }

    /// Adds a task.
    #[must_use]
    pub fn with(mut self, node: u8, work: Work) -> Self {
        self.tasks.push(Plan { node, work });
        self
    }

    /// Adds a direct I/O on `target` whose buffer has one page from each file in `buffer`.
    #[must_use]
    pub fn direct(self, node: u8, direction: Direction, target: Lock, buffer: &[Lock]) -> Self {
        let access = direction.access();
        let buffer = buffer.iter().map(|&lock| (lock, access)).collect();
        let work = Work::Direct {
            direction,
            target,
            buffer,
        };
        self.with(node, work)
    }

    /// Adds a resource group, and gives each of `files` a hole that is allocated from it.
    #[must_use]
    pub fn holes_in(mut self, files: &[Lock]) -> Self {
        let group = self.locks();
        self.groups += 1;
        self.holes.extend(files.iter().map(|&file| (file, group)));
        self
    }

    /// Returns the resource group that a write to the file allocates from, if its page is a hole.
    #[must_use]
    pub fn hole(&self, lock: Lock) -> Option<Lock> {
        let mut holes = self.holes.iter();
        holes
            .find(|(file, _)| *file == lock)
            .map(|&(_, group)| group)
    }

    /// Returns the number of locks.
    #[must_use]
    pub const fn locks(&self) -> u8 {
        self.files + self.groups
    }

    /// Returns the index of a *site*: one node's side of one lock.
    #[must_use]
    pub const fn site_index(&self, node: u8, lock: Lock) -> usize {
        (node * self.locks() + lock) as usize
    }

    #[must_use]
    pub(crate) const fn node_of(&self, index: usize) -> u8 {
        index as u8 / self.locks()
    }

    #[must_use]
    pub const fn lock_of(&self, index: usize) -> Lock {
        index as u8 % self.locks()
    }

    /// Returns the glock's name.
    #[must_use]
    pub const fn name(&self, lock: Lock) -> GlockName {
        if lock < self.files {
            GlockName::inode(lock as u64)
        } else {
            GlockName {
                kind: GlockType::Rgrp,
                number: lock as u64,
            }
        }
    }

    /// Returns the lock's name in a trace.
    #[must_use]
    pub fn label(&self, lock: Lock) -> String {
        if lock < self.files {
            format!("file {}", lock + 1)
        } else {
            format!("group {}", lock - self.files + 1)
        }
    }
}

/// Returns the file's key in the lock order.
#[must_use]
pub const fn key_of(lock: Lock) -> Key {
    Key::new(0, lock as u64)
}

/// Returns the file for a key.
#[must_use]
pub const fn lock_of(key: Key) -> Lock {
    key.inode as Lock
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let file = |lock: &Lock| format!("file {}", lock + 1);
        let files = |locks: &mut dyn Iterator<Item = &Lock>| {
            let words: Vec<String> = locks.map(file).collect();
            words.join(", ")
        };
        match self {
            Self::Direct {
                direction,
                target,
                buffer,
            } => {
                let verb = match direction {
                    Direction::Read => "reads",
                    Direction::Write => "writes",
                };
                let mapped = files(&mut buffer.iter().map(|(lock, _)| lock));
                write!(
                    f,
                    "{verb} {} directly, buffer mapped from {mapped}",
                    file(target)
                )
            }
            Self::Touch { lock, access } => match access {
                Access::Read => write!(f, "loads from a mapping of {}", file(lock)),
                Access::Write => write!(f, "stores to a mapping of {}", file(lock)),
            },
            Self::Rename { locks, order } => {
                let how = match order {
                    Order::Sorted => "in order",
                    Order::AtOnce { .. } => "all at once",
                };
                write!(
                    f,
                    "renames with the locks of {}, {how}",
                    files(&mut locks.iter())
                )
            }
            Self::Write { lock } => write!(f, "writes {} through the page cache", file(lock)),
        }
    }
}
