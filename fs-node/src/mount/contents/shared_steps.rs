//! Lets the requests on one file share a slow step that must come before their replies.
//!
//! Such a step polls, and contends for the file's locks in the daemon or in the kernel. If each of a program's hundreds
//! of threads had its own step, they would delay each other for seconds, and the node cannot give up the file's glock
//! meanwhile. So one helper runs the step for all requests that have arrived before its start, and then repeats it for
//! those that have arrived since.

use std::sync::Arc;

use super::Contents;
use super::batches::SharedStep;
use crate::mount::inodes::Inode;
use crate::mount::tasks::Spawn;

impl Contents {
    /// Calls `then` after a run of `step` that begins after this call. `then` must not block.
    pub(super) fn after_step(
        self: &Arc<Self>,
        inode: Arc<Inode>,
        step: SharedStep,
        then: impl FnOnce() + Send + 'static,
    ) {
        let key = (inode.number, step);
        if !self.batches.add(key, Box::new(then)) {
            return;
        }
        self.spawn_apart(move |contents, _| {
            while let Some(waiters) = contents.batches.next(key) {
                // The kernel may have forgotten the inode between two batches, and then looked it up again.
                let current = contents.inodes.get(inode.number);
                let inode = current.as_ref().unwrap_or(&inode);
                match step {
                    SharedStep::SetPlaceholder => {
                        contents.connection.kernel().drop_attributes(inode.number);
                        contents.set_placeholder(inode, true);
                    }
                    SharedStep::PassInodeLock => contents.pass_inode_lock(inode),
                }
                waiters.into_iter().for_each(|waiter| waiter());
            }
        });
    }
}
