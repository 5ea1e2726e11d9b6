//! Lets the requests on one file share a slow step that must come before their replies.
//!
//! Such a step polls, and contends for the file's locks in the daemon or in the kernel. If each of a program's hundreds
//! of threads had its own step, they would delay each other for seconds, and the node cannot give up the file's glock
//! meanwhile. So one helper runs the step for all requests that have arrived before its start, and then repeats it for
//! those that have arrived since.

use std::collections::HashMap;
use std::mem::take;
use std::sync::Arc;

use parking_lot::Mutex;

use super::Contents;
use crate::mount::inodes::Inode;
use crate::mount::tasks::Spawn;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum SharedStep {
    /// See `placeholder.rs`.
    SetPlaceholder,
    /// See `sizes.rs`.
    PassInodeLock,
}

type Waiter = Box<dyn FnOnce() + Send>;

/// The waiters for the next run of each step, by inode. An entry exists as long as a helper serves it.
#[derive(Default)]
pub(super) struct Batches(Mutex<HashMap<(u64, SharedStep), Vec<Waiter>>>);

impl Batches {
    /// Returns whether the caller must start a helper.
    fn add(&self, key: (u64, SharedStep), waiter: Waiter) -> bool {
        let mut all = self.0.lock();
        let is_first = !all.contains_key(&key);
        all.entry(key).or_default().push(waiter);
        is_first
    }

    /// Takes the waiters that have arrived since the last call. The helper must end if there are none.
    fn next(&self, key: (u64, SharedStep)) -> Option<Vec<Waiter>> {
        let mut all = self.0.lock();
        let waiters = all.get_mut(&key).map(take).filter(|it| !it.is_empty());
        if waiters.is_none() {
            all.remove(&key);
        }
        waiters
    }
}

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
