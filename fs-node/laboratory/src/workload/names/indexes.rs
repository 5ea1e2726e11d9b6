//! The layout of the counters in a task's `ExpectedContents`, its record of what it has written during a stress
//! workload. A verifier later compares the expected contents with the volume.
//!
//! The counters serve four workloads: tasks append records to shared *logs*, each a series of segment files; send
//! messages to *mailboxes*; change a directory *tree* of their own step by step; and keep *unlinked* files open.

use crate::workload::layout::Layout;

/// Computes the index of each counter in the expected contents.
#[derive(Clone, Copy, Debug)]
pub(in crate::workload) struct ExpectedIndexes {
    pub(super) logs: usize,
    /// The number of mailboxes: one for each task of each node.
    pub(super) mailboxes: usize,
}

impl ExpectedIndexes {
    pub(in crate::workload) const fn new(layout: &Layout) -> Self {
        Self {
            logs: layout.files,
            mailboxes: layout.nodes * layout.tasks,
        }
    }

    /// Returns the number of counters.
    pub(in crate::workload) const fn len(self) -> usize {
        self.unlinked() + 1
    }

    /// Returns the index for the task's last record in `log`.
    pub(super) const fn record(self, log: usize) -> usize {
        2 * log
    }

    /// Returns the index for the segment that contains the task's last record in `log`.
    pub(super) const fn segment(self, log: usize) -> usize {
        2 * log + 1
    }

    /// Returns the index for the task's last message to `mailbox`.
    pub(super) const fn message(self, mailbox: usize) -> usize {
        2 * self.logs + mailbox
    }

    /// Returns the index for the number of steps done in the task's tree.
    pub(super) const fn tree(self) -> usize {
        2 * self.logs + self.mailboxes
    }

    /// Returns the index for the number of files that the task has yet to unlink.
    pub(super) const fn unlinked(self) -> usize {
        self.tree() + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counter_indexes_are_distinct_and_contiguous() {
        let indexes = ExpectedIndexes::new(&Layout::of_two_parts(3, 2, 4, 1));
        let logs = (0..4).flat_map(|log| [indexes.record(log), indexes.segment(log)]);
        let mailboxes = (0..6).map(|mailbox| indexes.message(mailbox));
        let all = logs.chain(mailboxes);
        let all: Vec<usize> = all.chain([indexes.tree(), indexes.unlinked()]).collect();
        assert_eq!(all, (0..indexes.len()).collect::<Vec<_>>());
    }
}
