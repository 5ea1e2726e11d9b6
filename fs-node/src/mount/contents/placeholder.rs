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

use std::collections::HashMap;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use fs_core::internal::mounted_file::Input;
use parking_lot::Mutex;

use super::Contents;
use crate::mount::call::Call;
use crate::mount::callers::caller::{Caller, cpu_time, has_ended, is_running};
use crate::mount::inodes::{Inode, InodeState};
use crate::mount::reply::Reply;
use crate::mount::tasks::Spawn;

const CACHED_GRACE: Duration = Duration::from_millis(1);

/// A file *keeps passing* between nodes if this node gave up its glock less than this long ago.
const PASSING: Duration = Duration::from_millis(100);

/// Far more CPU time than a thread needs from its wake-up to the end of `stat` or `lseek`.
const CPU_TIME_MIN: Duration = Duration::from_micros(200);

/// How long a thread that `/proc` does not show counts as running after its reply.
const UNSEEN_MAX: Duration = Duration::from_millis(20);

/// How long the daemon waits for a notification. It takes microseconds, unless a read has locked the last page. That
/// read is waiting for the glock, and will correct the size.
const RAISE_MAX: Duration = Duration::from_millis(50);

const POLL_INTERVAL: Duration = Duration::from_micros(20);

/// From this many entries on, those of finished calls are dropped before the table grows.
const READERS_TIDY: usize = 4096;

/// The threads that may be about to read a cached size. A thread makes one call at a time, so it has one entry.
#[derive(Default)]
pub(super) struct SizeReaders(Mutex<HashMap<Key, Reader>>);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Key {
    Thread(u32),
    /// The job of a request without a thread id.
    Job(u64),
}

#[derive(Clone, Copy)]
struct Reader {
    inode: u64,
    job: u64,
    replied_at: Option<Instant>,
    /// The thread's CPU time when the daemon first found it running after the reply.
    cpu_time: Option<Duration>,
}

impl SizeReaders {
    fn add(&self, caller: Caller, inode: u64, job: u64) -> Key {
        let (key, mut all) = (
            caller.thread().map_or(Key::Job(job), Key::Thread),
            self.0.lock(),
        );
        if all.len() >= READERS_TIDY && all.len() == all.capacity() {
            all.retain(|&key, it| !(it.has_waited(UNSEEN_MAX) && it.is_done(key)));
        }
        let reader = Reader {
            inode,
            job,
            replied_at: None,
            cpu_time: None,
        };
        all.insert(key, reader);
        key
    }

    fn note_reply(&self, key: Key, job: u64) {
        if let Some(reader) = self.0.lock().get_mut(&key).filter(|it| it.job == job) {
            reader.replied_at = Some(Instant::now());
        }
    }

    /// Returns whether no thread can be about to read an inode's cached size. Requests that still wait in the inode's
    /// state machine do not count, because they wait for the placeholder to be replaced.
    fn are_done(&self, inode: u64, state: &InodeState) -> bool {
        let mut all = self.0.lock();
        all.retain(|&key, it| it.inode != inode || !it.is_done(key));
        (all.values()).all(|it| it.inode != inode || state.file.has_job(it.job))
    }
}

impl Reader {
    fn has_waited(&self, time: Duration) -> bool {
        self.replied_at.is_some_and(|at| at.elapsed() > time)
    }

    fn is_done(&mut self, key: Key) -> bool {
        let (Key::Thread(thread), Some(_)) = (key, self.replied_at) else {
            return self.has_waited(UNSEEN_MAX);
        };
        let Some(used) = cpu_time(thread) else {
            return has_ended(thread) || self.has_waited(UNSEEN_MAX);
        };
        !is_running(thread) || used >= *self.cpu_time.get_or_insert(used) + CPU_TIME_MIN
    }
}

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
        let key = self.size_readers.add(call.caller, call.inode.number, job);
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
        self.spawn_apart(move |contents, _| {
            contents.connection.kernel().drop_attributes(inode.number);
            contents.set_placeholder(&inode, true);
            then();
        });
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
