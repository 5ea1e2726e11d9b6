//! Gives the kernel a placeholder as the size of an open file, before another node gets the file's glock. In `fs_core`,
//! `kernel_size/placeholder.rs` explains why.
//!
//! A program must never see the placeholder. But `stat` and `lseek` first make sure that the cached attributes are
//! valid, and read the cached size only afterwards:
//!
//! 1. A thread calls `lseek` with `SEEK_END`. The daemon replies with the attributes, but the thread gets no CPU yet.
//! 2. Another node asks for the glock, and the daemon sets the placeholder.
//! 3. The thread runs, and returns the placeholder as the file's size.
//!
//! So the daemon records each thread that asks for a file's attributes, and sets the placeholder only once that thread
//! has gone to sleep, or has used some CPU time since the reply. A thread that finds valid attributes in the cache sends
//! no request, but does not sleep between its two steps either. The daemon allows it [`CACHED_GRACE`] after the
//! invalidation. For a file that keeps passing between nodes, the kernel may not cache attributes at all.
//!
//! A `read` is exposed in the same way: it collects cached pages, and then copies them up to the cached size. With the
//! placeholder, it would return the zeros past EOF. But a `read` may wait for its pages after it has asked for the
//! attributes, and the glock may pass several times meanwhile. So the daemon waits for the thread at every revocation,
//! until the thread has left its call. The daemon also records each thread that asks for pages, because a thread that
//! sleeps in a synchronous page read looks as if it had left its call.
//!
//! # Kernel assumptions
//!
//! `stat` and `lseek` do not sleep between their check of the cached attributes and their reading of the cached size,
//! nor does `read` between collecting its pages and reading the size. Otherwise a program could get the placeholder as
//! a file's size, or read past EOF. Tests: `no_program_sees_the_placeholder`, and the checker's game `Crowd`.

use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use fs_core::mounted_file::Input;

use super::Contents;
use super::batches::SharedStep;
use super::size_readers::Asked;
use crate::mount::call::Call;
use crate::mount::callers::caller::Caller;
use crate::mount::inodes::{Inode, InodeState};
use crate::mount::reply::{DataReply, Reply};

const CACHED_GRACE: Duration = Duration::from_millis(1);

/// A file *keeps passing* between nodes if this node gave up its glock less than this long ago.
const PASSING: Duration = Duration::from_millis(100);

/// How long the daemon waits for a notification. It takes microseconds, unless a read has locked the last page. That
/// read is waiting for the glock, and will correct the size.
const RAISE_MAX: Duration = Duration::from_millis(50);

const POLL_INTERVAL: Duration = Duration::from_micros(20);

impl InodeState {
    pub(crate) fn keeps_passing(&self) -> bool {
        self.revoked_at.is_some_and(|at| at.elapsed() < PASSING)
    }
}

impl Contents {
    /// Wraps the reply to a request for attributes. The caller has locked the inode's state, and passes the request on
    /// as `job`.
    pub(super) fn noting_size_reader<T: 'static>(
        self: &Arc<Self>,
        call: &Call,
        job: u64,
        reply: Reply<T>,
    ) -> Reply<T> {
        let key = (self.size_readers).add(call.caller, Asked::Attributes, call.inode.number, job);
        let contents = Arc::clone(self);
        Box::new(move |result| {
            reply(result);
            contents.size_readers.note_reply(key, job);
        })
    }

    /// Works like [`Self::noting_size_reader`], for a request for pages.
    pub(super) fn noting_page_reader(
        self: &Arc<Self>,
        caller: Caller,
        inode: u64,
        job: u64,
        reply: DataReply,
    ) -> DataReply {
        let key = self.size_readers.add(caller, Asked::Pages, inode, job);
        let contents = Arc::clone(self);
        Box::new(move |result| {
            reply(result);
            contents.size_readers.note_reply(key, job);
        })
    }

    /// Calls `then` once the file has a placeholder, if it needs one because it has just been opened for reading, or its
    /// last writer has left. The node may have given up the glock before that.
    pub(super) fn with_placeholder(
        self: &Arc<Self>,
        inode: Arc<Inode>,
        then: impl FnOnce() + Send + 'static,
    ) {
        if !self.is_shared || !inode.state().file.needs_placeholder() {
            return then();
        }
        self.after_step(inode, SharedStep::SetPlaceholder, then);
    }

    /// Sets the placeholder if the file is open only for reading, and the node is without its glock or is giving it up.
    /// The caller has dropped the kernel's attributes. `were_cached` says whether the kernel may have used them until
    /// then.
    pub(crate) fn set_placeholder(self: &Arc<Self>, inode: &Arc<Inode>, were_cached: bool) {
        let is_serving = self.life.check_serving().is_ok();
        if !self.is_shared || !is_serving || !inode.state().file.needs_placeholder() {
            return;
        }
        // Only a call on the daemon's own mount could lower the size again.
        if self.connection.kernel().mount.hold().is_err() {
            return;
        }
        if were_cached {
            sleep(CACHED_GRACE);
        }
        let await_raise = || {
            let since = Instant::now();
            while inode.state().file.is_raising() && since.elapsed() < RAISE_MAX {
                sleep(POLL_INTERVAL);
            }
        };
        await_raise();
        loop {
            let mut steps = self.steps(inode);
            let is_needless = !steps.state.file.needs_placeholder();
            if is_needless || self.size_readers.are_done(inode.number, &steps.state) {
                steps.step(Input::SizeUnknown);
                steps.act();
                return await_raise();
            }
            steps.act();
            sleep(POLL_INTERVAL);
        }
    }
}
