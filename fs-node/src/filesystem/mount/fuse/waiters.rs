//! Holds the reply handles of all pending FUSE requests, so that the daemon can reply to a request before the request
//! has finished.
//!
//! Requests cannot finish during a pause, while the node has no lease. That would cause two problems:
//!
//! - The kernel must drop its cached pages during a pause, but it does not drop a dirty page until the page's
//!   write-back has a reply.
//! - A killed program cannot exit while the daemon holds one of its requests.
//!
//! So the daemon replies *early*. It reports success for a write-back before it has written the data, and it fails the
//! requests that block an exit or an invalidation. A request that has already begun still runs to completion when the
//! node has its lease again.

use std::any::Any;
use std::collections::HashMap;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dlm_locks::Lease;
use fs_core::internal::mount_life::{self as life, Early};
use fs_core::internal::mounted_file::Input;
use fuser::ReplyWrite;

use super::replies::{Answer, Refuse};
use crate::filesystem::locked;
use crate::filesystem::mount::activity::request_log::{Asked, Subject};
use crate::filesystem::mount::callers::caller::{Caller, has_ended};
use crate::filesystem::mount::daemon::Daemon;
use crate::filesystem::mount::reply::{EINTR, EIO, Errno};

/// The kind of a request, which decides what an early reply to it looks like.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    None,
    /// Fills pages. It may be read-ahead for a program that has already ended.
    Read,
    Change,
    /// The kernel sends no write-back for the file until this request has its reply.
    Truncation,
    /// Writes dirty mapped pages, of this length in bytes.
    WriteBack(u32),
    Lock,
}

impl Effect {
    /// Returns the work that an early reply would leave undone, if that matters to later requests.
    const fn early(self) -> Option<Early> {
        match self {
            Self::WriteBack(_) => Some(Early::WriteBack),
            Self::Change | Self::Truncation | Self::Lock => Some(Early::Change),
            Self::None | Self::Read => None,
        }
    }
}

struct Waiter {
    /// `None` after an early reply.
    reply: Option<Box<dyn Refuse>>,
    subject: Subject,
    /// The request's description for the request log, if logging was on when it arrived. It is collected early, because
    /// the program may have exited after the reply.
    asked: Option<Box<Asked>>,
    effect: Effect,
    /// The largest size (`i_size`) that the kernel may have had for the file when the request was failed early.
    size_max: u64,
    since: Instant,
}

impl Waiter {
    /// Takes the reply handle in order to reply with `error` or with success. Returns `None` if the request already has
    /// its reply.
    fn take_reply(&mut self, daemon: &Daemon, error: Option<Errno>) -> Option<Box<dyn Refuse>> {
        let (reply, took) = (self.reply.take()?, self.since.elapsed());
        daemon.counters.latencies.add(self.subject.kind, took);
        if let Some(asked) = self.asked.take() {
            daemon.request_log.add(*asked, error, took);
        }
        Some(reply)
    }
}

/// The unfinished requests, by the kernel's ids.
#[derive(Default)]
pub(crate) struct Waiters(Mutex<HashMap<u64, Waiter>>);

impl Waiters {
    /// Lists the requests that have no reply yet, each with the time of its arrival.
    pub(crate) fn unanswered(&self) -> Vec<(Instant, Subject)> {
        let waiters = locked(&self.0);
        let waiting = waiters.values().filter(|one| one.reply.is_some());
        waiting
            .map(|one| (one.since, one.subject.clone()))
            .collect()
    }

    /// Returns the age of the oldest request without a reply. A wait for another program's file lock does not count.
    pub(crate) fn longest_wait(&self) -> Duration {
        let waiters = locked(&self.0);
        let waiting = waiters
            .values()
            .filter(|one| one.reply.is_some() && one.effect != Effect::Lock);
        waiting
            .map(|one| one.since)
            .min()
            .map_or(Duration::ZERO, |since| since.elapsed())
    }
}

/// A handle for replying to a request with an `R`. Dropping it replies with EIO.
pub(super) struct Pending<R> {
    daemon: Arc<Daemon>,
    id: u64,
    reply: PhantomData<fn(R)>,
}

impl<R: Refuse> Pending<R> {
    pub(super) fn new(daemon: Arc<Daemon>, subject: Subject, effect: Effect, reply: R) -> Self {
        daemon.counters.requests.count(subject.kind);
        let id = subject.caller.request;
        let waiter = Waiter {
            reply: Some(Box::new(reply)),
            asked: daemon
                .request_log
                .is_on()
                .then(|| subject.describe(&daemon.inodes).into()),
            subject,
            effect,
            size_max: 0,
            since: Instant::now(),
        };
        locked(&daemon.waiters.0).insert(id, waiter);
        match effect {
            Effect::WriteBack(bytes) => daemon.answer_write_back(id, bytes),
            _ => drop(daemon.life.step(life::Input::Look)),
        }
        Self {
            daemon,
            id,
            reply: PhantomData,
        }
    }

    pub(super) fn answer<T>(self, result: Result<T, Errno>)
    where
        R: Answer<T>,
    {
        let daemon = &self.daemon;
        let mut waiters = locked(&daemon.waiters.0);
        let waiter = waiters.get_mut(&self.id).expect("a pending request");
        let error_for_program = match &result {
            Ok(value) => R::means_absent(value).then_some(Errno(libc::ENOENT)),
            Err(errno) => Some(*errno),
        };
        let reply = waiter.take_reply(daemon, error_for_program);
        let (inode, effect, size_max) = (waiter.subject.inode, waiter.effect, waiter.size_max);
        if reply.is_some() {
            waiters.remove(&self.id);
        }
        drop(waiters);
        if let (Effect::WriteBack(_), &Err(errno)) = (effect, &result) {
            daemon.life.note_lost(inode, errno, reply.is_none());
        }
        match (reply, result) {
            (Some(reply), result) => {
                let reply = (reply as Box<dyn Any>).downcast::<R>();
                (reply.expect("the reply is an R")).answer(result, daemon.filesystem.block_shift());
                daemon.life.step(life::Input::Answered);
            }
            (None, Ok(value)) if !matches!(effect, Effect::WriteBack(_)) => {
                R::take_back(value, daemon, inode);
                if let (Effect::Change | Effect::Truncation, Some(inode)) =
                    (effect, daemon.inodes.get(inode))
                {
                    daemon.contents.step(&inode, Input::Unanswered(size_max));
                }
            }
            (None, _) => {}
        }
    }
}

impl<R> Drop for Pending<R> {
    fn drop(&mut self) {
        let waiter = locked(&self.daemon.waiters.0).remove(&self.id);
        match waiter.map(|mut it| (it.take_reply(&self.daemon, Some(EIO)), it.effect.early())) {
            Some((Some(reply), _)) => reply.refuse(EIO),
            Some((None, Some(early))) => {
                drop(self.daemon.life.step(life::Input::CarriedOut(early)))
            }
            _ => {}
        }
    }
}

impl Daemon {
    /// Sends the early replies: to write-backs during a pause, and to requests that block an exit, an unmount or an
    /// invalidation.
    pub(crate) fn end_waits(self: &Arc<Self>, lease: Lease) {
        let waiters = locked(&self.waiters.0);
        let waiting = waiters.values().filter(|one| one.reply.is_some());
        let waiting =
            Vec::from_iter(waiting.map(|one| (one.subject.caller, one.subject.inode, one.effect)));
        drop(waiters);
        for (caller, inode, effect) in waiting {
            let errno = match effect {
                Effect::WriteBack(bytes) => {
                    self.answer_write_back(caller.request, bytes);
                    continue;
                }
                // An error would make the kernel discard the write's pages, together with other programs' stores into
                // them.
                Effect::Change if self.has_stuck_pages(inode) => continue,
                _ if caller.is_killed() => EINTR,
                Effect::Read if has_ended(caller.pid) => EINTR,
                // umount(8) first calls stat on the mount, and goes on if that fails.
                Effect::None if inode == self.filesystem.root() && caller.is_unmounting() => EIO,
                // A waiting truncation blocks write-backs. The invalidation then stops at the first dirty page, so that
                // page and all later pages stay readable.
                Effect::Truncation if lease.left().is_zero() && self.has_stuck_pages(inode) => EIO,
                _ => continue,
            };
            self.refuse_early(caller, inode, errno);
        }
    }

    /// Returns whether the file may have a writable mapping, and the kernel has not finished dropping its pages.
    fn has_stuck_pages(&self, number: u64) -> bool {
        self.inodes
            .get(number)
            .is_some_and(|inode| inode.state().file.has_stuck_pages())
    }

    /// Fails a request now. The request is cancelled unless it has already begun.
    fn refuse_early(self: &Arc<Self>, caller: Caller, number: u64, errno: Errno) {
        let inode = self.inodes.get(number);
        let size_max = inode.as_ref().map_or(0, |it| it.state().file.size_max());
        if let Some(reply) = self.take_early(caller.request, Some(errno), size_max) {
            self.life.cancel(caller.request);
            inode.inspect(|inode| self.contents.abandon(inode, caller.request));
            reply.refuse(errno);
        }
    }

    /// Acknowledges a write-back now, if the mount is paused.
    fn answer_write_back(&self, id: u64, bytes: u32) {
        if let Some(reply) = self.take_early(id, None, 0) {
            let reply = (reply as Box<dyn Any>).downcast::<ReplyWrite>();
            reply.expect("a write-back's reply").written(bytes);
        }
    }

    /// Takes the reply handle of a pending request, if the mount's state machine allows an early reply.
    fn take_early(&self, id: u64, error: Option<Errno>, size_max: u64) -> Option<Box<dyn Refuse>> {
        let mut waiters = locked(&self.waiters.0);
        let waiter = waiters.get_mut(&id).filter(|it| it.reply.is_some())?;
        if let Some(early) = waiter.effect.early()
            && self.life.step(life::Input::Impatient(early)) != [life::Output::Proceed]
        {
            return None;
        }
        waiter.size_max = size_max;
        waiter.take_reply(self, error)
    }
}
