//! Invalidates what the kernel caches of an inode when the node gives up the inode's glock (cluster lock).

use std::mem::take;
use std::sync::Arc;

use fs_core::kernel_names;
use fs_core::mounted_file::Input;

use super::Supervisor;
use crate::mount::inodes::{Inode, Stamp};

impl Supervisor {
    /// Makes the kernel drop its cached pages and attributes of every inode.
    pub(crate) fn refresh(self: &Arc<Self>) {
        for inode in self.inodes.all() {
            self.contents.step(&inode, Input::Recalled);
            self.revoke(&inode);
        }
    }

    /// Prepares the kernel for another node's changes to an inode. This may wait for programs that have the file open.
    pub(crate) fn give_up(self: &Arc<Self>, inode: &Arc<Inode>) {
        let state = inode.state();
        let were_cached = state.has_attributes && !state.keeps_passing();
        drop(state);
        self.revoke(inode);
        self.contents.break_leases(inode);
        self.contents.set_placeholder(inode, were_cached);
    }

    /// Drops the kernel's attributes of an inode that another node may change from now on. This does not block.
    pub(crate) fn revoke(self: &Arc<Self>, inode: &Arc<Inode>) {
        let mut steps = self.contents.steps(inode);
        let state = &mut steps.state;
        state.revoked_at = self.is_shared.then(Stamp::now);
        let is_directory = state.sent.may_be_directory();
        let has_attributes = take(&mut state.has_attributes);
        steps.step(Input::Revoked);
        steps.act();
        if is_directory {
            self.names
                .step_names(kernel_names::Input::Revoked(inode.number));
        }
        // Without other nodes, the kernel's caches stay valid until the mount stops serving. A needless notification
        // would make the kernel discard the attributes in a reply that is in flight.
        if self.life.check_serving().is_ok() && !(self.is_shared && has_attributes) {
            return;
        }
        self.counters.invalidations.count("attributes");
        match is_directory && !self.is_shared {
            true => self
                .connection
                .kernel()
                .drop_pages(inode.number, 0..u64::MAX),
            false => self.connection.kernel().drop_attributes(inode.number),
        }
    }
}
