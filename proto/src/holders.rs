//! Which tasks stand behind a session's locks.

use dlm_core::Owner;
use dlm_core::deadlock::GlockReport;

use crate::name::Name;

/// A question of the server after local holders; the report names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueryId(pub u64);

/// Which tasks stand behind a session's locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HoldersReport {
    /// The question.
    pub query: QueryId,
    /// What the tasks are called.
    pub tasks: Vec<(Owner, Name)>,
    /// Who holds and waits, for each glock in use.
    pub glocks: Vec<GlockReport>,
}

impl HoldersReport {
    /// Tasks, glocks and holders counted together.
    #[must_use]
    pub fn entries(&self) -> usize {
        let holders: usize = self.glocks.iter().map(|glock| glock.holders.len()).sum();
        self.tasks.len() + self.glocks.len() + holders
    }
}

/// An entry among a report's tasks that says something else than a task's name. Older servers never look it up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Note {
    /// Names the program that holds this owner's locks itself, without a glock.
    Program(Owner),
    /// Has a piece of the path of the file with this inode number. The pieces count from 0.
    Path { inode: u64, piece: u8 },
}

impl Note {
    /// The most pieces of a path.
    pub const PIECES_MAX: u8 = 8;
    const PROGRAM: u64 = 2 << 62;
    const PATH: u64 = 3 << 62;

    /// Returns the note's number among the tasks, or `None` if its own number is too large.
    #[must_use]
    pub fn owner(self) -> Option<Owner> {
        let (kind, number) = match self {
            Self::Program(owner) => (Self::PROGRAM, owner.0),
            Self::Path { inode, piece } => {
                let first = inode.checked_mul(Self::PIECES_MAX.into())?;
                (
                    Self::PATH,
                    (piece < Self::PIECES_MAX).then(|| first + u64::from(piece))?,
                )
            }
        };
        (number < 1 << 62).then_some(Owner(kind | number))
    }
}
