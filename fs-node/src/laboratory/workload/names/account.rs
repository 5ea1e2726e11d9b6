//! Which numbers a task's ledger has beside those of its pages.

use crate::laboratory::workload::layout::Layout;

/// Where each number stands.
#[derive(Clone, Copy, Debug)]
pub(in crate::laboratory::workload) struct Account {
    pub(super) logs: usize,
    /// One for each task of each node.
    pub(super) mailboxes: usize,
}

impl Account {
    pub(in crate::laboratory::workload) const fn new(layout: &Layout) -> Self {
        Self {
            logs: layout.files,
            mailboxes: layout.nodes * layout.tasks,
        }
    }

    /// How many there are.
    pub(in crate::laboratory::workload) const fn len(self) -> usize {
        self.unlinked() + 1
    }

    /// The last record in a log.
    pub(super) const fn record(self, log: usize) -> usize {
        2 * log
    }

    /// The log's segment in which that is.
    pub(super) const fn segment(self, log: usize) -> usize {
        2 * log + 1
    }

    /// The last message to a mailbox.
    pub(super) const fn message(self, mailbox: usize) -> usize {
        2 * self.logs + mailbox
    }

    /// Steps done to the task's tree.
    pub(super) const fn tree(self) -> usize {
        2 * self.logs + self.mailboxes
    }

    /// Names left that were to be gone.
    pub(super) const fn unlinked(self) -> usize {
        self.tree() + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_number_has_its_place() {
        let account = Account::new(&Layout::of_two_parts(3, 2, 4, 1));
        let logs = (0..4).flat_map(|log| [account.record(log), account.segment(log)]);
        let mailboxes = (0..6).map(|mailbox| account.message(mailbox));
        let all = logs.chain(mailboxes);
        let all: Vec<usize> = all.chain([account.tree(), account.unlinked()]).collect();
        assert_eq!(all, (0..account.len()).collect::<Vec<_>>());
    }
}
