//! A workload for tests that kill filesystem nodes and check that no synced data is lost. It resembles a mail spool and
//! a build, and every block identifies its owner and age.
//!
//! A *clerk* is a thread that is the only writer of a few files, which all nodes read. Every word of a file identifies
//! its origin ([`content`]). A clerk posts on the [`Board`], a file outside the volume, the state that others must see
//! from now on, and prints on standard output the state that must survive a crash ([`Report`]). The parent process
//! records that in an [`ExpectedState`].
//!
//! Both records outlive a killed node. The workloads of `dlm workload` keep theirs in the node's memory, so they cannot
//! tell whether the data that a killed node had synced has survived.

pub mod content;
mod expected;
mod report;

pub use content::offset;
pub use expected::{Board, ExpectedState};
pub use report::{Cells, File, Report};

/// The number of nodes.
pub const NODES: usize = 3;
/// The number of clerks on each node.
pub const CLERKS: usize = 3;
/// The number of files of each clerk.
pub const FILES: usize = 5;
/// The number of *cells* in a file: the pages that a clerk writes. The rest of the file is a hole.
pub const CELLS: usize = 12;

/// The directories that hold the files, shared by all clerks.
pub const DIRECTORIES: [&str; 3] = ["new", "read", "build"];

/// Identifies a clerk's file, which may not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot {
    /// The node, counted from 0.
    pub node: usize,
    pub clerk: usize,
    /// The index among the clerk's files.
    pub file: usize,
}

impl Slot {
    pub fn all() -> impl Iterator<Item = Self> {
        (0..NODES * CLERKS * FILES).map(Self::nth)
    }

    /// Returns the slot with this index.
    #[must_use]
    pub const fn nth(number: usize) -> Self {
        Self {
            node: number / FILES / CLERKS,
            clerk: number / FILES % CLERKS,
            file: number % FILES,
        }
    }

    /// Returns the slot's index among all slots.
    #[must_use]
    pub const fn number(self) -> usize {
        (self.node * CLERKS + self.clerk) * FILES + self.file
    }

    /// Returns the file's name, which is the same in every directory.
    #[must_use]
    pub fn name(self) -> String {
        format!("node{}-clerk{}-file{}", self.node, self.clerk, self.file)
    }
}
