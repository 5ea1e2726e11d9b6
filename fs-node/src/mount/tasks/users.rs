//! Records which program's request each of the daemon's tasks is serving, so that the task can end when the program is
//! killed, and so that reports can name the program.
//!
//! A task records only a thread id and a file's link. Program names and paths are resolved on demand.
//!
//! A task that waits for a glock checks in `/proc` whether its program was killed. FUSE's interrupts are not enough:
//! the kernel sends only one for each request, for any signal, and none for asynchronous I/O.

use std::collections::{HashMap, VecDeque};

use dlm_locks::Owner;
use parking_lot::Mutex;

use crate::mount::activity::request_log::Subject;
use crate::mount::callers::caller::{Caller, Status, has_ended};
use crate::mount::inodes::Link;

/// The maximum number of files that keep their path in a description while no task uses them.
const RECENT_FILES_MAX: usize = 256;
/// The maximum number of threads in [`Users::submitters`].
const SUBMITTERS_MAX: usize = 4096;

#[derive(Default)]
pub(crate) struct Users {
    /// For each of the daemon's tasks, the thread whose FUSE request it is serving (from `begin` to `end`).
    tasks: Mutex<HashMap<Owner, Served>>,
    /// The files that were most recently handed to another node or given a file lock. They are kept because a
    /// description usually finds no task using even a busy file.
    recent: Mutex<VecDeque<u64>>,
    /// The process of each thread that has submitted direct I/O. If that process is killed, the thread may exit and
    /// leave it to another thread to wait for its asynchronous I/O.
    submitters: Mutex<HashMap<u32, Option<u32>>>,
}

#[derive(Clone)]
pub(crate) struct Served {
    pub(crate) thread: u32,
    purpose: Purpose,
    /// Whether the task has changed the volume.
    has_changed: bool,
    /// The inode that a lookup has found, which the kernel may not know yet.
    pub(crate) found: Option<(u64, Link)>,
}

/// Whom a task serves.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    Request(u64),
    /// The requests that wait in this inode's state machine.
    File(u64),
    /// A program's write to this inode, or a step of its resize. Unlike a write-back, it may fail once its thread is
    /// killed.
    Write(u64),
}

impl Users {
    pub(crate) fn begin(&self, owner: Owner, thread: u32, purpose: Purpose) {
        let found = None;
        self.tasks.lock().insert(
            owner,
            Served {
                thread,
                purpose,
                has_changed: false,
                found,
            },
        );
    }

    pub(crate) fn begin_request(&self, owner: Owner, caller: Caller) {
        self.begin(owner, caller.pid, Purpose::Request(caller.request));
    }

    pub(crate) fn note_change(&self, owner: Owner) {
        if let Some(served) = self.tasks.lock().get_mut(&owner) {
            served.has_changed = true;
        }
    }

    /// Returns whether a task's program is killed, and failing its request would not hide a change. After an error, the
    /// kernel keeps its cached sizes and dentries, so a request that has changed them must run to its end.
    pub(crate) fn may_abandon(&self, owner: Owner) -> bool {
        let has_changed = self
            .tasks
            .lock()
            .get(&owner)
            .is_some_and(|it| it.has_changed);
        !has_changed && self.is_killed(owner)
    }

    pub(crate) fn works_for(&self, owner: Owner, subject: &Subject) -> bool {
        self.tasks
            .lock()
            .get(&owner)
            .is_some_and(|served| match served.purpose {
                Purpose::Request(id) => id == subject.caller.request,
                Purpose::File(number) | Purpose::Write(number) => number == subject.inode,
            })
    }

    pub(crate) fn is_killed(&self, owner: Owner) -> bool {
        let served = self
            .tasks
            .lock()
            .get(&owner)
            .map(|it| (it.thread, it.purpose));
        let Some((thread, Purpose::Request(_) | Purpose::Write(_))) = served else {
            return false;
        };
        let of_process = || {
            let process = self.submitters.lock().get(&thread).copied()??;
            Status::of(process).filter(|_| has_ended(thread))
        };
        (Status::of(thread).or_else(of_process)).is_some_and(|it| it.has_fatal_signal())
    }

    pub(crate) fn note_submitter(&self, caller: Caller) {
        if self.submitters.lock().contains_key(&caller.pid) {
            return;
        }
        let process = caller.process();
        let mut submitters = self.submitters.lock();
        if submitters.len() >= SUBMITTERS_MAX {
            submitters.clear();
        }
        submitters.insert(caller.pid, process);
    }

    /// Notes the name of an inode that a task is about to lock.
    pub(crate) fn note_name(&self, owner: Owner, number: u64, directory: u64, name: &[u8]) {
        if let Some(served) = self.tasks.lock().get_mut(&owner) {
            served.found = Some((number, (directory, name.into())));
        }
    }

    pub(crate) fn note_file(&self, number: u64) {
        let mut recent = self.recent.lock();
        if !recent.contains(&number) {
            recent.truncate(RECENT_FILES_MAX - 1);
            recent.push_front(number);
        }
    }

    pub(crate) fn served(&self) -> HashMap<Owner, Served> {
        self.tasks.lock().clone()
    }

    pub(crate) fn recent_files(&self) -> VecDeque<u64> {
        self.recent.lock().clone()
    }

    pub(super) fn end(&self, owner: Owner) {
        self.tasks.lock().remove(&owner);
    }
}
