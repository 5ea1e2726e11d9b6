//! What a filesystem node reports about the programs that use its locks, and about the locked files. This information
//! is used only for display.

use std::collections::BTreeMap;

use dlm_core::Owner;

use crate::limits::PATH_BYTES_MAX;
use crate::name::Name;

/// The owners of a mount's file locks have this number or a higher one.
pub const FIRST_PROGRAM: Owner = Owner(1 << 52);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Details {
    /// The host's name, which `dlm lock` also uses in its session's name.
    pub host: Option<Name>,
    /// An identifier that is equal for mounts in which a process id refers to the same process.
    pub machine: Option<Name>,
    /// The owners of file locks.
    pub programs: BTreeMap<Owner, Program>,
    /// The processes of those owners, and their relatives, by process id.
    pub processes: BTreeMap<u32, Process>,
    /// The paths of files, by inode number.
    pub paths: BTreeMap<u64, FilePath>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    /// The program's name and process id, such as `sqlite3[812]`.
    pub name: Name,
    /// The thread that has asked for the lock.
    pub thread: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Process {
    pub kind: ProcessKind,
    /// The child process that this process seems to wait for.
    pub child: Option<u32>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ProcessKind {
    /// A process that does nothing else while it waits.
    Single,
    /// A `dlm` command.
    Dlm,
    #[default]
    Other,
}

/// A path for display: short, and without control characters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilePath(String);

impl FilePath {
    /// Replaces control characters with `?`, and the start of a path that exceeds the limit with an ellipsis.
    #[must_use]
    pub fn lossy(path: &str) -> Self {
        const ELLIPSIS: &str = "…";
        let path = path.replace(char::is_control, "?");
        if path.len() <= PATH_BYTES_MAX {
            return Self(path);
        }
        let mut start = path.len() - (PATH_BYTES_MAX - ELLIPSIS.len());
        while !path.is_char_boundary(start) {
            start += 1;
        }
        Self(format!("{ELLIPSIS}{}", &path[start..]))
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_path_keeps_its_end() {
        let fits = "/🔒".repeat(PATH_BYTES_MAX / 5);
        assert_eq!(FilePath::lossy(&fits).as_str(), fits);
        for filler in ["x", "é", "🔒"] {
            let FilePath(cut) = FilePath::lossy(&format!("{}/end\n", filler.repeat(1000)));
            assert!(cut.starts_with('…') && cut.ends_with("/end?"), "{cut}");
            assert!(cut.len() <= PATH_BYTES_MAX);
        }
    }
}
