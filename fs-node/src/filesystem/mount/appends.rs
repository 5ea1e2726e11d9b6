//! Keeps appended records whole.
//!
//! The kernel picks an append's offset from its own size, copies the record into its cache there, and sends it in
//! parts. So a handle that is opened with `O_APPEND` bypasses the cache, and its reads do too. Only an `O_APPEND` that
//! `fcntl` sets later goes through the cache. Then the file stays on this node until the last part has arrived.

use std::sync::Arc;
use std::thread::sleep;
use std::time::Instant;

use super::caller::{Caller, Progress};
use super::daemon::{ASLEEP_MAX, Daemon, LOOK};
use super::inodes::{Inode, Reply};
use super::pages::InService;

impl Daemon {
    /// Keeps the append and its loan after the answer, until the thread has sent the next part or has left the call.
    pub(super) fn until_next_part(
        self: &Arc<Self>,
        caller: Caller,
        inode: Arc<Inode>,
        loan: Option<InService>,
        reply: Reply<u32>,
    ) -> Reply<u32> {
        let daemon = Arc::clone(self);
        Box::new(move |result| {
            reply(result);
            daemon.spawn(&daemon.transfers, move |daemon, _| {
                daemon.await_next_part(caller, &inode);
                inode.state().end_append(caller);
                drop(loan);
            });
        })
    }

    fn await_next_part(&self, caller: Caller, inode: &Inode) {
        let (mut progress, mut moved_at) = (Progress::of(caller.pid), None);
        while inode.state().append == Some(caller.request) {
            if moved_at.is_none() && progress.has_moved_on() {
                moved_at = Some(Instant::now());
            }
            // The thread may sleep for the answer to a part that the daemon has not read yet.
            let has_left = || !progress.is_blocked() && self.has_read_all();
            if moved_at.is_some_and(|at| at.elapsed() > ASLEEP_MAX || has_left()) {
                return;
            }
            sleep(LOOK);
        }
    }
}
