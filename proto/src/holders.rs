//! A client session's report of which of its tasks hold or wait for its glocks (cluster locks that it caches). Servers
//! ask for it to build the graph of who waits for whom.

use dlm_core::Owner;
use dlm_core::deadlock::GlockReport;

use crate::name::Name;

/// Identifies a server's query to a session. The report echoes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueryId(pub u64);

/// The tasks that hold or wait for a session's locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HoldersReport {
    /// The query that this report replies to.
    pub query: QueryId,
    /// The tasks' names.
    pub tasks: Vec<(Owner, Name)>,
    /// The holders and waiters of each glock in use.
    pub glocks: Vec<GlockReport>,
}

impl HoldersReport {
    /// Returns the total number of tasks, glocks and holders.
    #[must_use]
    pub fn entries(&self) -> usize {
        let holders: usize = self.glocks.iter().map(|glock| glock.holders.len()).sum();
        self.tasks.len() + self.glocks.len() + holders
    }
}

/// An entry in a report's task list that carries some text other than a task's name. Its key is an owner number with a
/// tag in the top two bits, so older servers never look it up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Note {
    /// Names the program that holds this owner's locks itself, without a glock.
    Program(Owner),
    /// Carries a piece of the path of the file with this inode number. The pieces count from 0.
    Path { inode: u64, piece: u8 },
}

impl Note {
    /// The maximum number of pieces into which a path is split.
    pub const PIECES_MAX: u8 = 8;
    const PROGRAM: u64 = 2 << 62;
    const PATH: u64 = 3 << 62;

    /// Reverses [`Self::owner`].
    pub(crate) const fn of(Owner(key): Owner) -> Option<Self> {
        let (number, pieces) = (key % (1 << 62), Self::PIECES_MAX as u64);
        match key - number {
            Self::PROGRAM => Some(Self::Program(Owner(number))),
            Self::PATH => Some(Self::Path {
                inode: number / pieces,
                piece: (number % pieces) as u8,
            }),
            _ => None,
        }
    }

    /// Returns the note's key in the task list, or `None` if its owner, inode or piece number is too large.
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
