//! What a filesystem node reports about the programs that use its locks, and about the locked files. This information
//! is used only for display.

use std::collections::BTreeMap;

use dlm_core::Owner;

/// The owners of a mount's file locks have this number or a higher one.
pub const FIRST_PROGRAM: Owner = Owner(1 << 52);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Details {
    /// The host's name, which `dlm lock` also uses in its session's name.
    pub host: Option<String>,
    /// An identifier that is equal for mounts in which a process id refers to the same process.
    pub machine: Option<String>,
    /// The tasks that use glocks.
    pub tasks: BTreeMap<Owner, Program>,
    /// The owners of file locks.
    pub programs: BTreeMap<Owner, Program>,
    /// The thread that has asked for each owner's file lock.
    pub threads: BTreeMap<Owner, u32>,
    pub processes: BTreeMap<u32, Process>,
    /// The paths of files, by inode number.
    pub paths: BTreeMap<u64, String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    /// The text as the node has sent it, such as `sqlite3[812]`.
    pub label: String,
    pub name: String,
    pub process: Option<u32>,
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

/// A part of the [`Details`], as a node adds it to its report.
#[derive(Clone, Copy, Debug)]
pub enum Fact<'a> {
    Host(&'a str),
    Machine(&'a str),
    Program(Owner, &'a str),
    Thread(Owner, u32),
    Process(u32, Process),
    Path(u64, &'a str),
}
