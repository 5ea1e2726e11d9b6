//! Notifications to the kernel. They fail only once the connection has ended, when there is nothing left to tell.

use std::ops::Range;

use fs_core::limits::PAGE_BYTES;
use fuser::{INodeNo, Notifier};

pub(crate) struct Kernel {
    notifier: Notifier,
    root: u64,
    can_drop_names: bool,
}

impl Kernel {
    pub(super) fn new(notifier: Notifier, root: u64) -> Self {
        Self {
            can_drop_names: notifier.inc_epoch().is_ok(),
            notifier,
            root,
        }
    }

    /// Returns false before Linux 6.16.
    pub(crate) const fn can_drop_names(&self) -> bool {
        self.can_drop_names
    }

    /// Drops all names of the mount, without waiting.
    pub(crate) fn drop_names(&self) {
        let _ = self.notifier.inc_epoch();
    }

    /// Drops attributes and ACLs, without waiting.
    pub(crate) fn drop_attributes(&self, number: u64) {
        let _ = self.notifier.inval_inode(self.node(number), -1, 0);
    }

    /// Unmaps, writes back and drops pages, and the attributes too. Waits for requests that have the pages locked.
    pub(crate) fn drop_pages(&self, number: u64, pages: Range<u64>) {
        let byte = |page: u64| i64::try_from(page.saturating_mul(PAGE_BYTES as u64));
        if let Ok(start) = byte(pages.start) {
            // A length of 0 reaches to the end.
            let len = byte(pages.end).map_or(0, |end| end - start);
            let _ = self.notifier.inval_inode(self.node(number), start, len);
        }
    }

    const fn node(&self, number: u64) -> INodeNo {
        if number == self.root {
            INodeNo::ROOT
        } else {
            INodeNo(number)
        }
    }
}
