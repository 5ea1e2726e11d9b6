//! Tracks the threads that are about to use a file's size. `placeholder.rs` explains why the daemon waits for them.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::mount::callers::caller::{Caller, cpu_time, has_applied, has_ended, is_running};
use crate::mount::inodes::{InodeState, Stamp};

/// Far more CPU time than a thread needs from any point at which it was preempted to its next use of the cached size.
const CPU_TIME_MIN: Duration = Duration::from_micros(200);

/// A thread that never sleeps counts as having left its call after this much CPU time. A `read` that starts a readahead
/// needs far more than [`CPU_TIME_MIN`] before it uses the size.
const CALL_CPU_TIME_MAX: Duration = Duration::from_millis(10);

/// How long a thread that `/proc` does not show counts as running after its reply.
const UNSEEN_MAX: Duration = Duration::from_millis(20);

/// From this many entries on, those of finished calls are dropped before the table grows.
const READERS_TIDY: usize = 4096;

/// The threads that may be about to read a cached size. A thread makes one call at a time, so it has one entry for its
/// last request of each kind.
#[derive(Default)]
pub(super) struct SizeReaders(Mutex<HashMap<Key, Reader>>);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Key {
    Thread(u32, Asked),
    /// The job of a request without a thread id.
    Job(u64),
}

/// What a thread has requested. A thread keeps running during its readahead, so a request for pages must not replace the
/// entry of its request for attributes.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Asked {
    Attributes,
    Pages,
}

#[derive(Clone, Copy)]
pub(super) struct Reader {
    pub(super) inode: u64,
    pub(super) job: u64,
    replied_at: Option<Instant>,
    /// The thread's CPU time when the daemon first looked at it after the reply.
    first_cpu_time: Option<Duration>,
    watch: Option<Watch>,
}

/// What the daemon has seen of a thread since one revocation of the glock. That says nothing about a later revocation,
/// because the thread may have found new pages in between.
#[derive(Clone, Copy)]
struct Watch {
    revoked_at: Option<Stamp>,
    cpu_time: Duration,
    has_passed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ThreadState {
    Running,
    /// In an uninterruptible sleep, as for a page in the middle of a `read`.
    Blocked,
    /// In any other sleep, or ended.
    Idle,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// The thread may be about to use the cached size.
    Near,
    /// The thread cannot use the size before it has sent a request, but may still be in its call.
    Passed,
    Left,
}

impl SizeReaders {
    pub(super) fn add(&self, caller: Caller, asked: Asked, inode: u64, job: u64) -> Key {
        let key = (caller.thread()).map_or(Key::Job(job), |thread| Key::Thread(thread, asked));
        let mut all = self.0.lock();
        if all.len() >= READERS_TIDY && all.len() == all.capacity() {
            // The copy keeps this look from counting for a placeholder: the kernel may have pages now.
            let has_left = |key, mut it: Reader| it.progress(key, None) == Progress::Left;
            all.retain(|&key, it| !(it.has_waited(UNSEEN_MAX) && has_left(key, *it)));
        }
        let reader = Reader {
            inode,
            job,
            replied_at: None,
            first_cpu_time: None,
            watch: None,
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
        let mut are_done = true;
        self.0.lock().retain(|&key, it| {
            if it.inode != inode {
                return true;
            }
            let progress = it.progress(key, state.revoked_at);
            are_done &= progress != Progress::Near || state.file.has_job(it.job);
            progress != Progress::Left
        });
        are_done
    }
}

impl Reader {
    fn has_waited(&self, time: Duration) -> bool {
        self.replied_at.is_some_and(|at| at.elapsed() > time)
    }

    fn progress(&mut self, key: Key, revoked_at: Option<Stamp>) -> Progress {
        if (self.watch).is_some_and(|it| it.has_passed && it.revoked_at == revoked_at) {
            return Progress::Passed;
        }
        let unseen = match self.has_waited(UNSEEN_MAX) {
            true => Progress::Left,
            false => Progress::Near,
        };
        let (Key::Thread(thread, _), Some(_)) = (key, self.replied_at) else {
            return unseen;
        };
        let Some(used) = cpu_time(thread) else {
            return if has_ended(thread) {
                Progress::Left
            } else {
                unseen
            };
        };
        let state = if is_running(thread) {
            ThreadState::Running
        } else if has_applied(thread) {
            ThreadState::Idle
        } else {
            ThreadState::Blocked
        };
        self.observe(revoked_at, state, used)
    }

    /// Notes a thread's state and its CPU time, `used`.
    fn observe(
        &mut self,
        revoked_at: Option<Stamp>,
        state: ThreadState,
        used: Duration,
    ) -> Progress {
        let first = *self.first_cpu_time.get_or_insert(used);
        self.watch.take_if(|it| it.revoked_at != revoked_at);
        let watch = self.watch.get_or_insert(Watch {
            revoked_at,
            cpu_time: used,
            has_passed: false,
        });
        watch.has_passed |= state != ThreadState::Running || used >= watch.cpu_time + CPU_TIME_MIN;
        if !watch.has_passed {
            Progress::Near
        } else if state == ThreadState::Idle || used >= first + CALL_CPU_TIME_MAX {
            Progress::Left
        } else {
            Progress::Passed
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Progress::{Left, Near, Passed};
    use super::ThreadState::{Blocked, Idle, Running};
    use super::*;

    /// Each step has the number of a revocation, the thread's state, its CPU time in microseconds, and the result.
    fn check(steps: &[(usize, ThreadState, u64, Progress)]) {
        let revocations = [None, Some(Stamp::now())];
        let mut reader = Reader {
            inode: 1,
            job: 1,
            replied_at: Some(Instant::now()),
            first_cpu_time: None,
            watch: None,
        };
        for (at, &(revocation, state, us, expected)) in steps.iter().enumerate() {
            let progress =
                reader.observe(revocations[revocation], state, Duration::from_micros(us));
            assert_eq!(progress, expected, "step {at}");
        }
    }

    #[test]
    fn a_read_that_outlasts_one_revocation_delays_the_next_placeholder_too() {
        for (state, us) in [(Blocked, 0), (Running, 300)] {
            check(&[
                (0, Running, 0, Near),
                (0, state, us, Passed),
                (0, Running, us, Passed),
                (1, Running, 900, Near),
                (1, Running, 1000, Near),
                (1, Running, 1100, Passed),
            ]);
        }
    }

    #[test]
    fn a_thread_is_forgotten_once_it_is_idle_or_has_run_for_long() {
        check(&[(0, Idle, 0, Left)]);
        check(&[
            (0, Blocked, 0, Passed),
            (1, Running, 50_000, Near),
            (1, Running, 50_200, Left),
        ]);
    }
}
