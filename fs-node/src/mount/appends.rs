//! Follows an append that goes through the kernel's cache, from its first request to its end.
//!
//! The kernel picks the offset from its own size, copies the record there, and sends it in parts. Until the end, the
//! file must stay on this node, or another record would land between the parts. And a size that another node has
//! outdated must stay as it is, because it hides the misplaced copy from this node's readers.

use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::caller::{Caller, Progress, is_asleep_in};
use super::daemon::{Daemon, LOOK};
use super::inodes::{Inode, Reply};
use super::pages::Loan;

/// How long a sleeping thread may take to send the next part. It may be waiting for its buffer, which another node
/// keeps for the same reason.
const ASLEEP_MAX: Duration = Duration::from_secs(1);

impl Daemon {
    /// Notes a request for a file's capabilities, which a write makes after it has picked its offset.
    pub(super) fn before_append<T: 'static>(
        self: &Arc<Self>,
        caller: Caller,
        number: u64,
        reply: Reply<T>,
    ) -> Reply<T> {
        let Some(inode) = self.inodes.get(number) else {
            return reply;
        };
        let mut state = inode.state();
        if !state.has_cached_appends || state.size.is_right || state.append.is_some() {
            return reply;
        }
        state.append = Some(caller.request);
        drop(state);
        self.until_next_part(caller, inode, None, reply)
    }

    /// Keeps the append and its loan after the answer, until the thread has sent the next part or has left the call.
    pub(super) fn until_next_part<T: 'static>(
        self: &Arc<Self>,
        caller: Caller,
        inode: Arc<Inode>,
        loan: Option<Loan>,
        reply: Reply<T>,
    ) -> Reply<T> {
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
            let has_read_all = |&reader: &u32| is_asleep_in(reader, libc::SYS_read);
            let has_left = || !progress.is_blocked() && self.reader.get().is_some_and(has_read_all);
            if moved_at.is_some_and(|at| at.elapsed() > ASLEEP_MAX || has_left()) {
                return;
            }
            sleep(LOOK);
        }
    }
}
