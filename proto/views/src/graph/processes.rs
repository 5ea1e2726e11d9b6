//! What a mount tells the lock servers about the processes behind its file locks, and how a server marks a process that
//! may end a cycle of the lock graph. Both travel in the names of tasks, so that older programs can pass them on.

use dlm_core::Owner;

/// Follows the name of a task in a cycle, if a thread or a process outside the cycle may release the task's locks.
pub const MAY_CONTINUE: &str = " (may continue)";

/// The owners of a mount's file locks have this number or a higher one.
pub(super) const FIRST_OWNER: u64 = 1 << 52;

/// The kinds of process: one that does nothing else while it waits, a `dlm` command, and any other.
pub const SINGLE: &str = "single";
pub const DLM: &str = "dlm";
pub const OTHER: &str = "other";

/// A text that a mount reports as the program of an owner that no lock has.
#[derive(Clone, Copy, Debug)]
pub enum Fact {
    /// Is equal for mounts whose process ids mean the same.
    Machine,
    /// The host's name, after which `dlm lock` names its session.
    Host,
    /// The id of the thread that asked for this owner's lock.
    Thread(Owner),
    /// The process's kind, a space, and the id of the child that it waits for, or 0.
    Process(u32),
}

impl Fact {
    #[must_use]
    pub const fn owner(self) -> Owner {
        Owner(match self {
            Self::Machine => 1 << 56,
            Self::Host => 2 << 56,
            Self::Thread(owner) => 3 << 56 | owner.0,
            Self::Process(id) => 4 << 56 | id as u64,
        })
    }
}

/// Returns whether a task's name has [`MAY_CONTINUE`], other than in the path of its file.
pub(super) fn may_continue(name: &str) -> bool {
    let before = name.split_once(MAY_CONTINUE);
    before.is_some_and(|(before, _)| !before.contains("] on "))
}
