//! Tracks the threads that are about to use a file's size. `placeholder.rs` explains why the daemon waits for them.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::mount::callers::caller::{Caller, cpu_time, has_ended, is_running};
use crate::mount::inodes::InodeState;

/// Far more CPU time than a thread needs from its wake-up to the end of `stat` or `lseek`.
const CPU_TIME_MIN: Duration = Duration::from_micros(200);

/// How long a thread that `/proc` does not show counts as running after its reply.
const UNSEEN_MAX: Duration = Duration::from_millis(20);

/// From this many entries on, those of finished calls are dropped before the table grows.
const READERS_TIDY: usize = 4096;

/// The threads that may be about to read a cached size. A thread makes one call at a time, so it has one entry.
#[derive(Default)]
pub(super) struct SizeReaders(Mutex<HashMap<Key, Reader>>);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Key {
    Thread(u32),
    /// The job of a request without a thread id.
    Job(u64),
}

#[derive(Clone, Copy)]
pub(super) struct Reader {
    pub(super) inode: u64,
    pub(super) job: u64,
    replied_at: Option<Instant>,
    /// The thread's CPU time when the daemon first found it running after the reply.
    cpu_time: Option<Duration>,
}

impl SizeReaders {
    pub(super) fn add(&self, caller: Caller, inode: u64, job: u64) -> Key {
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

    pub(super) fn note_reply(&self, key: Key, job: u64) {
        if let Some(reader) = self.0.lock().get_mut(&key).filter(|it| it.job == job) {
            reader.replied_at = Some(Instant::now());
        }
    }

    /// Returns whether no thread can be about to read an inode's cached size. Requests that still wait in the inode's
    /// state machine do not count, because they wait for the placeholder to be replaced.
    pub(super) fn are_done(&self, inode: u64, state: &InodeState) -> bool {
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
