//! Lets the user of a glock table name the programs and files behind its locks, for the servers' lock graph (who waits
//! for whom).

use std::collections::BTreeMap;

use dlm_core::Owner;
use glock_core::GlockName;
use glockwork_proto::Name;
use glockwork_proto::internal::details::{Details, FilePath, Program};

/// A holder or waiter of a glock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct User {
    /// The glock.
    pub name: GlockName,
    /// The task.
    pub owner: Owner,
    /// False while it waits.
    pub granted: bool,
}

/// The names that [`super::Objects::describe`] adds to the lock graph. Control characters become `?`.
#[derive(Debug, Default)]
pub struct Description {
    pub(crate) tasks: BTreeMap<Owner, Name>,
    /// What a filesystem node adds about its host.
    #[doc(hidden)]
    pub details: Details,
}

impl Description {
    /// Gives a task another name in this report.
    pub fn task(&mut self, owner: Owner, name: &str) {
        self.tasks.insert(owner, Name::lossy(name));
    }

    /// Names the program behind an owner whose locks are plain requests of the same session, not glocks, and the
    /// thread that has asked for them.
    pub fn program(&mut self, owner: Owner, name: &str, thread: u32) {
        let name = Name::lossy(name);
        self.details
            .programs
            .insert(owner, Program { name, thread });
    }

    /// Sets the path of a file. A path of more than 480 bytes is truncated at the front.
    pub fn path(&mut self, inode: u64, path: &str) {
        self.details.paths.insert(inode, FilePath::lossy(path));
    }
}
