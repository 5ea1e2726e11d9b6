//! The answers that the kernel may not have applied yet.
//!
//! The thread that made a request applies its answer, and a starved one may do so long after a notification that was
//! meant to end it. FUSE does not say when, but the thread's next request does, and so does `/proc`.

use std::collections::HashMap;
use std::sync::Mutex;
use std::thread::sleep;

use super::caller::{Caller, Progress};
use super::daemon::{ASLEEP_MAX, LOOK};
use crate::filesystem::locked;

/// What an answer changes in the kernel.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Subject {
    /// It begins or moves the lifetime of a name.
    Name,
    /// It has a new size or new permissions for this inode.
    Attributes(u64),
}

#[derive(Clone, Copy)]
struct Answer {
    request: u64,
    subject: Subject,
    is_sent: bool,
}

/// At most one answer for each thread.
#[derive(Default)]
pub(super) struct Unapplied(Mutex<HashMap<u32, Answer>>);

impl Unapplied {
    /// Notes a request for which its thread waits. The thread has thus applied all earlier answers.
    pub(super) fn arrived(&self, caller: Caller) {
        locked(&self.0).remove(&caller.pid);
    }

    /// Notes an answer that is sent without a further wait for any glock.
    pub(super) fn expect(&self, caller: Caller, subject: Subject) {
        if caller.is_visible() {
            let answer = Answer {
                request: caller.request,
                subject,
                is_sent: false,
            };
            locked(&self.0).insert(caller.pid, answer);
        }
    }

    pub(super) fn sent(&self, caller: Caller) {
        if let Some(answer) = locked(&self.0).get_mut(&caller.pid) {
            answer.is_sent |= answer.request == caller.request;
        }
    }

    /// Waits until the present answers about `subject` are applied.
    pub(super) fn await_applied(&self, subject: Subject) {
        let mut left = self.select(|answer| answer.subject == subject);
        while self.drop_applied(&mut left) {
            sleep(LOOK);
        }
    }

    pub(super) fn has_attributes_of(&self, number: u64) -> bool {
        let is_about_it = |answer: &Answer| answer.subject == Subject::Attributes(number);
        locked(&self.0).values().any(is_about_it)
    }

    /// Drops the answers of threads that have ended or sleep.
    pub(super) fn sweep(&self) {
        self.drop_applied(&mut self.select(|_| true));
    }

    fn select(&self, which: impl Fn(&Answer) -> bool) -> Vec<(u32, u64, Progress)> {
        let table = locked(&self.0);
        let chosen = table.iter().filter(|(_, answer)| which(answer));
        let follow = |(&pid, answer): (&u32, &Answer)| match answer.subject {
            Subject::Name => (
                pid,
                answer.request,
                Progress::of_allocating(pid, ASLEEP_MAX),
            ),
            Subject::Attributes(_) => (pid, answer.request, Progress::of(pid)),
        };
        chosen.map(follow).collect()
    }

    /// Returns whether any answer is left.
    fn drop_applied(&self, answers: &mut Vec<(u32, u64, Progress)>) -> bool {
        answers.retain_mut(|(pid, request, progress)| {
            let is_same = |answer: &Answer| answer.request == *request;
            let Some(answer) = locked(&self.0).get(pid).copied().filter(is_same) else {
                return false;
            };
            if !answer.is_sent || !progress.has_moved_on() {
                return true;
            }
            let mut table = locked(&self.0);
            if table.get(pid).is_some_and(is_same) {
                table.remove(pid);
            }
            false
        });
        !answers.is_empty()
    }
}
