//! A task (thread) in the model checker for direct I/O: its held locks and remaining steps. A direct I/O *walks* the
//! pages of its buffer to pin them. Its *lock set* decides which locks it takes. The model does not imitate the lock
//! set, but runs the filesystem's own `LockSet` state machine.

use fs_core::direct_io::buffered_write::{BufferedStep, BufferedWrite};
use fs_core::direct_io::{Access, Action, Direction, Event, LockSet, Why};
use glock_core::glock::HoldRule;
use glock_core::{HolderFlags, Release, State};

use crate::setup::{LOCKS_MAX, Lock, Order, Work};

/// A task's relation to one lock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Hold {
    #[default]
    Free,
    /// Requested in this state, and not yet answered.
    Asked(State),
    /// Held in this state.
    Held(State),
}

/// One thing that a task does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Step {
    /// Asks for a lock and waits for the answer.
    Lock {
        lock: Lock,
        state: State,
        flags: HolderFlags,
    },
    /// Requests a lock in EX without waiting.
    Ask {
        lock: Lock,
    },
    /// Waits until all requested locks are held.
    Collect,
    Unlock {
        lock: Lock,
        release: Release,
    },
    /// Loads from or stores to a mapping, faulting as often as necessary.
    Access {
        lock: Lock,
        access: Access,
        /// Whether this is a retry after a fault was served.
        again: bool,
    },
    /// Brings the file's page in; its lock is held.
    Page {
        lock: Lock,
        access: Access,
    },
    /// Allocates a block for the file's page and caches the page. The locks of the file and of the resource group are
    /// held, and a transaction is open.
    Fill {
        lock: Lock,
    },
    /// Writes the file's page back and drops it; its lock is held.
    Clear {
        lock: Lock,
    },
    /// Opens a transaction, after waiting for any log flush in progress.
    Begin,
    /// Ends the transaction.
    Commit,
    /// Begins a *pass*: one attempt at the rest of a direct I/O, with a new lock set.
    Pass,
    /// Handles the buffer's next page.
    Walk,
    /// Passes an event to the lock set.
    Notify(Event),
    /// Passes the result of a trylock to the lock set.
    HolderResult,
    /// Executes an action of the lock set.
    Do(Action),
    /// Copies read data out of the bounce buffer, starting at this page.
    CopyOut(u8),
    /// Ends the pass, and chooses the path for the rest of the I/O, if any.
    Route,
    /// Carries out a step of gfs2's buffered fallback.
    Buffered(BufferedWrite, BufferedStep),
    /// In gfs2's buffered fallback, copies those of the next `pages` that are still cached. The target's lock is held.
    CopyPresentPages {
        write: BufferedWrite,
        pages: u8,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Task {
    /// A stack: the next step is at the end.
    pub(crate) steps: Vec<Step>,
    /// Indexed by lock.
    pub(crate) holds: [Hold; LOCKS_MAX],
    /// The files whose pages it has pinned, once for each pin.
    pub(crate) pins: Vec<Lock>,
    /// Whether it has a transaction open.
    pub(crate) in_transaction: bool,
    /// Whether its last trylock failed.
    pub(crate) refused: bool,
    /// A wait for several locks at once (in a rename) normally times out only if nothing else can happen. This is how
    /// many more times it may time out sooner.
    pub(crate) early: u8,
    /// The direct I/O in progress.
    pub(crate) io: Option<Box<Io>>,
    /// The violation that the task ran into, if any.
    pub(crate) violation: Option<&'static str>,
}

impl Task {
    pub(crate) fn new(work: &Work, rule: HoldRule) -> Self {
        let mut task = Self::default();
        match work {
            &Work::Direct {
                direction, target, ..
            } => {
                task.io = Some(Box::default());
                task.then(&[Step::Pass]);
                if rule == HoldRule::Gfs2 && direction == Direction::Write {
                    // gfs2 first updates the modification time, under EX.
                    let (lock, release) = (target, Release::Normal);
                    task.then(&[exclusive(lock), Step::Unlock { lock, release }]);
                }
            }
            &Work::Touch { lock, access } => task.then(&[Step::Access {
                lock,
                access,
                again: false,
            }]),
            Work::Rename { locks, order } => task.rename(locks, *order),
            &Work::Write { lock } => {
                task.then(&locked_access(lock, Access::Write, HolderFlags::empty()));
            }
        }
        task
    }

    /// Schedules `steps`, in order, before all pending steps.
    pub(crate) fn then(&mut self, steps: &[Step]) {
        self.steps.extend(steps.iter().rev());
    }

    fn rename(&mut self, locks: &[Lock], order: Order) {
        let unlock = |&lock: &Lock| Step::Unlock {
            lock,
            release: Release::Normal,
        };
        let after: Vec<Step> = locks.iter().map(unlock).collect();
        self.then(&after);
        self.then(&[Step::Begin, Step::Commit]);
        match order {
            Order::Sorted => {
                let mut sorted = locks.to_vec();
                sorted.sort_unstable();
                let steps: Vec<Step> = sorted.into_iter().map(exclusive).collect();
                self.then(&steps);
            }
            Order::AtOnce { early } => {
                self.early = early;
                self.ask_for_all(locks);
            }
        }
    }

    /// Asks for all these locks at once and waits for all.
    pub(crate) fn ask_for_all(&mut self, locks: &[Lock]) {
        self.then(&[Step::Collect]);
        let steps: Vec<Step> = locks.iter().map(|&lock| Step::Ask { lock }).collect();
        self.then(&steps);
    }

    /// Discards the pending steps, and schedules the release of all held locks.
    pub(crate) fn abandon(&mut self) {
        self.steps.clear();
        if self.io.as_ref().is_some_and(|io| io.lock_set.is_some()) {
            return self.then(&[Step::Notify(Event::End)]);
        }
        for lock in 0..LOCKS_MAX {
            if let Hold::Held(_) = self.holds[lock] {
                self.then(&[Step::Unlock {
                    lock: lock as Lock,
                    release: Release::Normal,
                }]);
            }
        }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.steps.is_empty()
    }

    /// Returns whether the task is waiting for a lock.
    pub(crate) fn waits(&self) -> bool {
        self.asked().is_some()
    }

    /// Returns the lowest lock that the task is waiting for.
    pub(crate) fn asked(&self) -> Option<Lock> {
        let asked = self
            .holds
            .iter()
            .position(|hold| matches!(hold, Hold::Asked(_)));
        asked.map(|lock| lock as Lock)
    }

    /// Returns the file whose page the task is about to access after a served fault.
    pub(crate) fn uses_fault(&self) -> Option<Lock> {
        match self.steps.last() {
            Some(&Step::Access {
                lock, again: true, ..
            }) => Some(lock),
            _ => None,
        }
    }

    /// Returns whether the task is waiting for several locks at once.
    pub(crate) fn waits_for_all(&self) -> bool {
        self.steps.last() == Some(&Step::Collect) && self.waits()
    }
}

/// Returns the step that waits for a lock in EX.
pub(crate) const fn exclusive(lock: Lock) -> Step {
    Step::Lock {
        lock,
        state: State::Ex,
        flags: HolderFlags::empty(),
    }
}

/// Returns the steps that touch a file's page under only its own lock, as in a copy to or from a bounce buffer.
pub(crate) const fn locked_access(lock: Lock, access: Access, flags: HolderFlags) -> [Step; 3] {
    [
        Step::Lock {
            lock,
            state: access.state(),
            flags,
        },
        Step::Page { lock, access },
        Step::Unlock {
            lock,
            release: Release::Normal,
        },
    ]
}

/// Returns the steps that allocate a block for a hole, under the inode's lock. The correct order is inode, resource
/// group, transaction.
pub(crate) const fn allocate(lock: Lock, group: Lock, transaction_first: bool) -> [Step; 5] {
    let (first, second) = if transaction_first {
        (Step::Begin, exclusive(group))
    } else {
        (exclusive(group), Step::Begin)
    };
    let release = Release::Normal;
    let unlock = Step::Unlock {
        lock: group,
        release,
    };
    [first, second, Step::Fill { lock }, Step::Commit, unlock]
}

/// The progress of a direct I/O.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Io {
    /// The lock set of the current pass.
    pub(crate) lock_set: Option<LockSet>,
    /// The walk's current page of the buffer.
    pub(crate) at: u8,
    /// How many pages were transferred.
    pub(crate) done: u8,
    /// A bitmap of the pages that use the bounce buffer.
    pub(crate) bounced: u8,
    /// Why the last pass left the direct path.
    pub(crate) fallback: Option<Why>,
    /// Under a bounded policy: how many times the walk has restarted since the I/O last transferred a page.
    pub(crate) retries: u8,
}

impl Io {
    /// Returns whether a page uses the bounce buffer.
    pub(crate) const fn is_bounced(&self, page: u8) -> bool {
        self.bounced >> page & 1 == 1
    }
}
