//! Stress workloads for the cluster filesystem. They exercise every locking case of direct I/O with mapped buffers, as
//! well as ordinary file operations, and check the data they read. A *group* is one kind of workload, and a *task* is
//! one thread that runs it.
//!
//! See [`layout`] and [`stamp`] for the files' contents, and [`picker`] for the choice of files; [`ring`], [`cross`],
//! [`same_file`], [`counters`], [`mixed`] and [`names`] for the operations; [`worker`] for one task and [`crew`] for
//! all tasks of a node. A writer checks its own data exactly ([`expected`]), and other tasks check it in part
//! ([`witness`]). [`exclusion`] checks the lock service itself.

mod counters;
mod course;
pub(crate) mod crew;
mod cross;
mod exclusion;
pub(crate) mod expected;
pub(crate) mod files;
pub(crate) mod layout;
mod mixed;
mod names;
mod picker;
pub(crate) mod progress;
pub(crate) mod ring;
mod same_file;
pub(crate) mod stamp;
mod step;
mod transfer;
pub(crate) mod verify;
mod witness;
mod worker;

pub(crate) use dlm_admin::nodes::Group;

use self::layout::Layout;

/// The workload for the tasks of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) group: Group,
    /// The geometry, the same on all nodes.
    pub(crate) layout: Layout,
    /// Determines all random choices, together with the node and the task.
    pub(crate) seed: u64,
    /// This node's index in the layout.
    pub(crate) node: u8,
    /// The percentage of operations that read.
    pub(crate) reads_percent: u8,
    /// Whether to check that an operation has no more *lock cycles* than mappings in its buffer, as a bounded
    /// policy promises. In a lock cycle, a task drops its locks and takes them again in order.
    pub(crate) bounded: bool,
    /// The run number for the mutual exclusion check, which uses a file of its own. `None` disables the check.
    pub(crate) turns: Option<u64>,
    /// How many files each buffer of the group `ring` maps.
    pub(crate) mappings: usize,
}

impl Plan {
    pub(crate) fn of(workload: &dlm_admin::nodes::Workload) -> Self {
        Self {
            group: workload.group,
            layout: Layout::of(workload),
            seed: workload.seed,
            node: workload.index as u8,
            reads_percent: workload.reads_percent,
            bounded: workload.policy.is_bounded(),
            // A ring measures how the nodes share their glocks, which the check's own lock and I/O would disturb.
            turns: (workload.group != Group::Ring).then_some(workload.run),
            mappings: workload.mappings,
        }
    }

    /// Returns whether each task owns a region of the mapped files. Pure namespace workloads have none.
    pub(crate) const fn has_regions(&self) -> bool {
        !matches!(
            self.group,
            Group::Append | Group::Spool | Group::Tree | Group::Unlinked
        )
    }
}
