//! Handles a *pause* of the mount: the node's lease is not renewed, so the servers may have declared the node dead.
//!
//! Other nodes may then be changing the files, so the kernel must drop its cached pages and attributes. Without a
//! directory's attributes, it uses none of the names there. New requests wait in the *admission queue*. A request for
//! pages waits instead in its file's state machine (*machine*, `machine.rs`), which has to know the pages that the
//! kernel has locked for the request. Requests that began before the pause go on until they need the device or a
//! server, since their results were right while the lease ran.
//!
//! The kernel drops no dirty page before its write-back is answered, and ends no killed program before its request is
//! answered. So the daemon answers such requests *early*, before it has carried them out (`fuse/waiters.rs`).
//!
//! When the lease is renewed, a *beat* (heartbeat on the disk, [`fs_core::tenure`]) must first show that the volume
//! still belongs to this cluster. The queued requests then wait until the daemon has carried out those that it answered
//! early. Otherwise an `fsync` or an unlock could overtake a write.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};

use dlm_locks::Lease;
use fs_core::internal::mounted_file::Input;

use super::daemon::Daemon;
use super::inodes::{EIO, Errno};
use crate::filesystem::locked;
use crate::filesystem::store::{has_time_for_a_write, time_for_writes};

/// How often a paused mount checks its lease and the waiting programs.
const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long after a pause new requests wait for the changes of killed programs. Such a change may be waiting for a node
/// that is not fenced, or for a request in the admission queue.
const KILLED_MAX: Duration = Duration::from_secs(1);

/// Which requests the mount admits. Each level includes the ones before it.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Admission {
    None,
    /// All but those about file locks, which must not be released before a killed holder's last write has landed.
    AllButLocks,
    #[default]
    All,
}

struct Queued {
    /// The request's id, if an early answer is to remove it from the queue.
    id: Option<u64>,
    needs: Admission,
    work: Work,
}

type Work = Box<dyn FnOnce(&Arc<Daemon>) + Send>;

#[derive(Default)]
pub(super) struct Pause {
    state: Mutex<State>,
    /// Whether the files' machines are paused. It changes only under the mutex.
    is_on: AtomicBool,
    /// Whether the kernel may have cached something since its caches were dropped.
    needs_drop: AtomicBool,
    /// Whether a thread is dropping the kernel's attributes, and whether one is writing a beat.
    is_dropping: AtomicBool,
    is_beating: AtomicBool,
}

#[derive(Default)]
struct State {
    admission: Admission,
    /// The admission queue. Its length is bounded by the number of waiting programs and their open files.
    queue: VecDeque<Queued>,
    /// When admission stopped, and when the machines last resumed.
    paused_at: Option<Instant>,
    resumed_at: Option<Instant>,
}

impl Pause {
    pub(super) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::SeqCst)
    }

    /// Returns how long requests have been waiting for admission.
    pub(super) fn length(&self) -> Option<Duration> {
        locked(&self.state).paused_at.map(|at| at.elapsed())
    }

    pub(super) fn note_answer(&self) {
        if self.is_on() {
            self.needs_drop.store(true, Ordering::SeqCst);
        }
    }

    pub(super) fn dequeue(&self, id: u64) {
        let mut state = locked(&self.state);
        let at = state.queue.iter().position(|queued| queued.id == Some(id));
        let _held = at.and_then(|at| state.queue.remove(at));
        drop(state);
    }
}

impl Daemon {
    /// Returns whether requests may run. If the session has ended, they wait until the mount has failed. Otherwise an
    /// unlock could run first, and hide that its lock was lost (`locks/believed.rs`).
    fn has_lease(&self) -> bool {
        self.node.lease().is_ok_and(has_time_for_a_write)
    }

    /// Begins a pause if the lease is about to end. The reading thread calls this for each request, because that thread
    /// may be the first to run after the process was stopped.
    pub(super) fn check_lease(&self) {
        let pause = &self.pause;
        if pause.is_on() || self.has_lease() {
            return;
        }
        let mut state = locked(&pause.state);
        if self.failure.get().is_none() {
            state.admission = Admission::None;
            state.paused_at.get_or_insert_with(Instant::now);
            pause.is_on.store(true, Ordering::SeqCst);
            pause.needs_drop.store(true, Ordering::SeqCst);
        }
    }

    /// Runs `work` now, or queues it until admission has reached the level that it `needs`. `work` must not block.
    pub(super) fn admit(
        self: &Arc<Self>,
        id: Option<u64>,
        needs: Admission,
        work: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) {
        let mut state = locked(&self.pause.state);
        if state.admission < needs {
            let work = Box::new(work);
            return state.queue.push_back(Queued { id, needs, work });
        }
        drop(state);
        work(self);
    }

    /// Begins, continues or ends a pause, without blocking. Returns the longest time until the next call.
    pub(super) fn follow_lease(self: &Arc<Self>, lease: Lease) -> Duration {
        self.check_lease();
        self.note_if_saved();
        self.save_if_unrenewed();
        if self.pause.length().is_none() {
            return Some(time_for_writes(lease))
                .filter(|left| !left.is_zero())
                .unwrap_or(PAUSE_POLL_INTERVAL);
        }
        self.end_waits(lease);
        if self.pause.is_on() {
            self.drop_kernel_caches();
            self.resume_after_beat();
        }
        if !self.pause.is_on() {
            self.admit_after_early_answers();
        }
        PAUSE_POLL_INTERVAL
    }

    /// Describes the answered changes that are not durable, if there are any.
    pub(super) fn unsaved(&self) -> Option<String> {
        let stores = match self.waiters.unapplied() {
            (0, _) => None,
            (count, _) => Some(format!("{count} write-backs of mapped pages")),
        };
        let parts = Vec::from_iter(self.node.unsaved().into_iter().chain(stores));
        (!parts.is_empty()).then(|| parts.join(", and "))
    }

    /// Waits while the files' machines are paused. Returns `EIO` if the mount has failed meanwhile.
    pub(super) fn await_resume(&self) -> Result<(), Errno> {
        self.check_lease();
        if !self.pause.is_on() {
            return Ok(());
        }
        while self.pause.is_on() {
            sleep(PAUSE_POLL_INTERVAL);
        }
        self.failure.get().map_or(Ok(()), |_| Err(EIO))
    }

    fn drop_kernel_caches(self: &Arc<Self>) {
        let pause = &self.pause;
        if pause.is_dropping.load(Ordering::SeqCst)
            || !pause.needs_drop.swap(false, Ordering::SeqCst)
        {
            return;
        }
        self.step_all();
        pause.is_dropping.store(true, Ordering::SeqCst);
        self.spawn(&self.helpers, |daemon, _| {
            for inode in daemon.inodes.all() {
                daemon.drop_attributes(inode.number);
            }
            daemon.pause.is_dropping.store(false, Ordering::SeqCst);
        });
    }

    /// Lets each file's machine see whether the mount is paused.
    fn step_all(self: &Arc<Self>) {
        for inode in self.inodes.all() {
            if !inode.state().file.is_idle() {
                self.step(&inode, Input::PauseChanged);
            }
        }
    }

    /// Resumes the machines if the lease runs again, and no other cluster or command has taken the volume meanwhile.
    fn resume_after_beat(self: &Arc<Self>) {
        let mut state = locked(&self.pause.state);
        if !self.has_lease() {
            return;
        }
        if self.filesystem.volume.device().has_recent_beat() {
            self.pause.is_on.store(false, Ordering::SeqCst);
            state.resumed_at = Some(Instant::now());
            drop(state);
            self.step_all();
        } else if !self.pause.is_beating.swap(true, Ordering::SeqCst) {
            self.spawn(&self.recalls, |daemon, _| {
                if let Err(error) = daemon.filesystem.volume.device().beat() {
                    daemon.filesystem.withdraw(&error);
                }
                daemon.pause.is_beating.store(false, Ordering::SeqCst);
            });
        }
    }

    fn admit_after_early_answers(self: &Arc<Self>) {
        let state = locked(&self.pause.state);
        let (admission, resumed_at) = (state.admission, state.resumed_at);
        drop(state);
        let (write_backs, changes) = self.waiters.unapplied();
        if write_backs > 0 {
            return;
        }
        if changes == 0 {
            if admission == Admission::AllButLocks {
                // The kernel saw those changes fail, so it may have cached older data since.
                self.spawn(&self.recalls, |daemon, _| daemon.refresh());
            }
            self.admit_queued(Admission::All);
        } else if resumed_at.is_some_and(|at| at.elapsed() > KILLED_MAX) {
            self.admit_queued(Admission::AllButLocks);
        }
    }

    /// Runs the queued requests that level `to` admits, unless another pause begins. New ones queue behind them.
    fn admit_queued(self: &Arc<Self>, to: Admission) {
        loop {
            self.check_lease();
            let mut state = locked(&self.pause.state);
            if self.pause.is_on() {
                return;
            }
            let next = state.queue.iter().position(|queued| queued.needs <= to);
            let Some(queued) = next.and_then(|at| state.queue.remove(at)) else {
                state.admission = to;
                state.paused_at.take_if(|_| to == Admission::All);
                return;
            };
            drop(state);
            (queued.work)(self);
        }
    }

    /// Ends the pause of a mount that has failed. The queued requests then run, and fail.
    pub(super) fn end_pause(self: &Arc<Self>) {
        let state = locked(&self.pause.state);
        self.pause.is_on.store(false, Ordering::SeqCst);
        drop(state);
        self.admit_queued(Admission::All);
    }
}
