//! Keeps appended records whole.
//!
//! The kernel picks an append's offset from its own size, copies the record into its cache there, and sends it in
//! parts. So a handle that is opened with `O_APPEND` bypasses the cache, and its reads do too. Only an `O_APPEND` that
//! `fcntl` sets later goes through the cache. Then the file stays on this node until the last part has arrived.

use std::sync::{Arc, Once};
use std::thread::sleep;
use std::time::Instant;

use super::caller::{Caller, Progress};
use super::daemon::{ASLEEP_MAX, Call, Daemon, LOOK};
use super::inodes::{Errno, Inode, Reply, locked};
use super::pages::Loan;
use super::sizes::Patience;

impl Daemon {
    /// Keeps the append and its loan after the answer, until the thread has sent the next part or has left the call.
    pub(super) fn until_next_part(
        self: &Arc<Self>,
        caller: Caller,
        inode: Arc<Inode>,
        loan: Option<Loan>,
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

impl Call {
    /// Reads through a handle that bypasses the cache.
    pub(super) fn read_past_cache(&self, offset: u64, len: usize) -> Result<Vec<u8>, Errno> {
        let daemon = &self.daemon;
        let mappable = Vec::from_iter(locked(&daemon.inodes.mappable).values().cloned());
        let may_be_mapped = mappable.iter().any(|file| file.state().had_pages);
        if may_be_mapped
            && self
                .caller
                .reads_into_mapping(daemon.kernel().place().device)
        {
            // The kernel has pinned the buffer's pages, and a recall would drop them together with the data.
            static WARNING: Once = Once::new();
            WARNING.call_once(|| {
                tracing::warn!(
                    pid = self.caller.pid,
                    "a read into a shared mapping of the volume fails with EINVAL, because its file was opened with O_APPEND; open it without that flag for such reads"
                );
            });
            return Err(Errno(libc::EINVAL));
        }
        if !daemon.abilities().maps_any_handle {
            // The same kernels write no mapped page back before such a read.
            self.collect_stores();
        }
        daemon.refresh_size(self.owner, &self.inode, Patience::Short(&(0..0)));
        let file = self.pin()?;
        daemon.contents(self.owner, &file, offset, len)
    }
}
