//! Lets the user of a glock table name the programs and files behind its locks, for the servers' lock graph (who waits
//! for whom).

use dlm_core::Owner;
use glock_core::GlockName;
use glockwork_proto::Name;
use glockwork_proto::internal::carriers::notes;
use glockwork_proto::internal::details::Fact;

/// A holder or waiter of a glock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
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
pub struct Description(pub(super) Vec<(Owner, Name)>);

impl Description {
    /// Gives a task another name in this report.
    pub fn task(&mut self, owner: Owner, name: &str) {
        self.0.push((owner, Name::lossy(name)));
    }

    /// Names the program behind an owner whose locks are plain requests of the same session, not glocks.
    pub fn program(&mut self, owner: Owner, name: &str) {
        self.add(Fact::Program(owner, name));
    }

    /// Sets the path of a file. A path of more than about 480 bytes is truncated at the front.
    pub fn path(&mut self, inode: u64, path: &str) {
        self.add(Fact::Path(inode, path));
    }

    #[doc(hidden)]
    pub fn add(&mut self, fact: Fact<'_>) {
        notes::pack(fact, &mut self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_path_keeps_its_end() {
        let joined = |path: &str| {
            let mut description = Description::default();
            description.path(7, path);
            String::from_iter(description.0.iter().map(|(_, piece)| piece.as_str()))
        };
        let fits = "/🔒".repeat(90);
        assert_eq!(joined(&fits), fits);
        for filler in ["x", "é", "🔒"] {
            let cut = joined(&format!("{}/end\n", filler.repeat(1000)));
            assert!(cut.starts_with('…') && cut.ends_with("/end?"), "{cut}");
        }
    }
}
