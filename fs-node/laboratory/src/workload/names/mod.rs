//! The stress workloads for directories and names: ordinary use of the filesystem on several nodes, without mappings.
//!
//! | file | job |
//! |---|---|
//! | [`logs`] | tasks of all nodes append records to the same logs |
//! | [`spool`] | as in maildir, messages are written to a temporary file, renamed into a mailbox, read and unlinked |
//! | [`tree`], [`model`] | directories and files are created, moved, listed and removed |
//! | [`unlinked`] | open, unlinked files |
//! | [`piece`] | the common data format, which lets a reader check integrity and origin |
//!
//! Tasks number their writes and record the numbers as their expected contents, which other nodes verify. After a node
//! is lost, its tasks restart with numbers above all earlier ones. Writes may be lost only if no other node has seen
//! them.

pub(super) mod indexes;
mod logs;
mod model;
mod piece;
mod spool;
mod tree;
mod unlinked;
mod volume;

use dlm_admin::nodes::Errors;
use fs_node_filesystem::{IoError, Task};
use rand::Rng;

use self::indexes::ExpectedIndexes;
use super::expected::ExpectedContents;
use super::step::Abort;
use super::worker::Worker;
use super::{Group, Plan};

/// A task's state for the namespace workloads.
#[derive(Debug, Default)]
pub(super) struct Names {
    logs: logs::Logs,
    spool: spool::Spool,
    tree: tree::Tree,
    unlinked: unlinked::Unlinked,
}

/// Returns the workloads of this module that `group`, the workload chosen for the run, includes.
fn parts(group: Group) -> &'static [Group] {
    match group {
        Group::Append => &[Group::Append],
        Group::Spool => &[Group::Spool],
        Group::Tree => &[Group::Tree],
        Group::Unlinked => &[Group::Unlinked],
        Group::Everything => &[Group::Append, Group::Spool, Group::Tree, Group::Unlinked],
        Group::Cross | Group::SameFile | Group::Counters | Group::Mixed | Group::Ring => &[],
    }
}

impl Worker {
    /// Finds or creates the directories, and cleans up after an earlier run.
    pub(super) fn prepare_names(&mut self) -> Result<Names, Abort> {
        let mut names = Names::default();
        for part in parts(self.plan.group) {
            let ready = match part {
                Group::Append => names.logs.prepare(self),
                Group::Spool => names.spool.prepare(self),
                Group::Tree => names.tree.prepare(self),
                _ => names.unlinked.prepare(self),
            };
            ready.map_err(|error| self.record_error("preparing", &error))?;
        }
        Ok(names)
    }

    /// Runs one operation of a namespace workload.
    pub(super) fn namespace_operation(
        &mut self,
        names: &mut Names,
        part: Group,
    ) -> Result<(), Abort> {
        self.timed_accesses(|worker| {
            let done = match part {
                Group::Append => names.logs.operation(worker),
                Group::Spool => names.spool.operation(worker),
                Group::Tree => names.tree.operation(worker),
                _ => names.unlinked.operation(worker),
            };
            done.map_err(|error| worker.record_error(part.name(), &error))
        })
    }

    /// Runs one operation of any group except the counters, whose pages have a different layout.
    pub(super) fn everything(&mut self, names: &mut Names) -> Result<(), Abort> {
        match self.rng.random_range(0..8) {
            0 => self.cross(),
            1 => self.same_file(),
            2 | 3 => self.mixed(),
            4 => self.namespace_operation(names, Group::Append),
            5 => self.namespace_operation(names, Group::Spool),
            6 => self.namespace_operation(names, Group::Tree),
            _ => self.namespace_operation(names, Group::Unlinked),
        }
    }

    /// Closes the open files, and unlinks the one that still has a name.
    pub(super) fn end_names(&mut self, mut names: Names) {
        if let Err(error) = names.unlinked.end(self) {
            self.record_error("ending", &error);
        }
    }
}

/// Checks the namespace against a task's expected contents. Mismatches go to `errors`; only a failed read returns an
/// error.
pub(super) fn verify(
    task: &Task,
    plan: &Plan,
    expected: &ExpectedContents,
    errors: &mut Errors,
) -> Result<(), IoError> {
    let indexes = ExpectedIndexes::new(&plan.layout);
    for part in parts(plan.group) {
        match part {
            Group::Append => logs::verify(task, indexes, expected, errors),
            Group::Spool => spool::verify(task, indexes, expected, errors),
            Group::Tree => tree::verify(task, indexes, plan.seed, expected, errors),
            _ => unlinked::verify(task, indexes, expected, errors),
        }?;
    }
    Ok(())
}
