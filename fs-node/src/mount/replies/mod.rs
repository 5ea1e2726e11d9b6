//! Holds the reply handles of all pending FUSE requests, so that the daemon can reply to a request before the request
//! has finished.
//!
//! `early.rs` decides on those replies, and `encoding.rs` converts results into FUSE's format.

mod early;
pub(super) mod encoding;

use std::any::Any;
use std::collections::HashMap;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fs_core::mount_life::{self as life, Early};
use fs_core::mounted_file::Input;
use fs_node_filesystem::for_mount::Filesystem;
use parking_lot::Mutex;

use super::activity::counters::Counters;
use super::activity::request_log::RequestLog;
use super::activity::request_log::{Asked, Subject};
use super::basics::Basics;
use super::contents::Contents;
use super::inodes::Inodes;
use super::life::Life;
use super::names::NameWork;
use super::reply::{EIO, Errno};

pub(crate) trait Refuse: Any + Send {
    fn refuse(self: Box<Self>, errno: Errno);
}

/// A fuser reply that sends a `T`. Each row of `replies!` has the reply's type, `T`, the body of `answer`, and
/// optionally the bodies of `take_back` and `means_absent`.
pub(crate) trait Answer<T>: Refuse {
    fn answer(self, result: Result<T, Errno>, block_shift: u32);

    /// Releases the handle or lookup count of a result whose request has already got an early error reply
    /// (`early.rs`).
    fn take_back(_: T, _: &Replies, _inode: u64) {}

    /// Returns whether the program gets `ENOENT` although the reply is a success. The daemon replies to the lookup of a
    /// missing name with an empty entry, so that the kernel can cache a negative dentry.
    fn means_absent(_: &T) -> bool {
        false
    }
}

/// The kind of a request, which decides what an early reply to it looks like.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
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
    fn take_reply(&mut self, replies: &Replies, error: Option<Errno>) -> Option<Box<dyn Refuse>> {
        let (reply, took) = (self.reply.take()?, self.since.elapsed());
        replies.counters.latencies.add(self.subject.kind, took);
        if let Some(asked) = self.asked.take() {
            replies.request_log.add(*asked, error, took);
        }
        Some(reply)
    }
}

pub(crate) struct Replies {
    /// The unfinished requests, by the kernel's ids.
    waiters: Mutex<HashMap<u64, Waiter>>,
    filesystem: Arc<Filesystem>,
    inodes: Arc<Inodes>,
    life: Arc<Life>,
    counters: Arc<Counters>,
    request_log: Arc<RequestLog>,
    contents: Arc<Contents>,
    names: Arc<NameWork>,
}

impl Replies {
    pub(super) fn new(basics: &Basics, contents: &Arc<Contents>, names: &Arc<NameWork>) -> Self {
        Self {
            waiters: Mutex::default(),
            filesystem: Arc::clone(&basics.filesystem),
            inodes: Arc::clone(&basics.inodes),
            life: Arc::clone(&basics.life),
            counters: Arc::clone(&basics.counters),
            request_log: Arc::clone(&basics.request_log),
            contents: Arc::clone(contents),
            names: Arc::clone(names),
        }
    }

    /// Lists the requests that have no reply yet, each with the time of its arrival.
    pub(crate) fn unanswered(&self) -> Vec<(Instant, Subject)> {
        let waiters = self.waiters.lock();
        let waiting = waiters.values().filter(|one| one.reply.is_some());
        waiting
            .map(|one| (one.since, one.subject.clone()))
            .collect()
    }

    /// Returns the age of the oldest request without a reply. A wait for another program's file lock does not count.
    pub(crate) fn longest_wait(&self) -> Duration {
        let waiters = self.waiters.lock();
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
pub(crate) struct Pending<R> {
    replies: Arc<Replies>,
    id: u64,
    reply: PhantomData<fn(R)>,
}

impl<R: Refuse> Pending<R> {
    pub(crate) fn new(replies: Arc<Replies>, subject: Subject, effect: Effect, reply: R) -> Self {
        replies.counters.requests.count(subject.kind);
        let id = subject.caller.request;
        let waiter = Waiter {
            reply: Some(Box::new(reply)),
            asked: replies
                .request_log
                .is_on()
                .then(|| subject.describe(&replies.inodes).into()),
            subject,
            effect,
            size_max: 0,
            since: Instant::now(),
        };
        replies.waiters.lock().insert(id, waiter);
        match effect {
            Effect::WriteBack(bytes) => replies.answer_write_back(id, bytes),
            _ => drop(replies.life.step(life::Input::Look)),
        }
        Self {
            replies,
            id,
            reply: PhantomData,
        }
    }

    pub(crate) fn answer<T>(self, result: Result<T, Errno>)
    where
        R: Answer<T>,
    {
        let replies = &self.replies;
        let mut waiters = replies.waiters.lock();
        let waiter = waiters.get_mut(&self.id).expect("a pending request");
        let error_for_program = match &result {
            Ok(value) => R::means_absent(value).then_some(Errno(libc::ENOENT)),
            Err(errno) => Some(*errno),
        };
        let reply = waiter.take_reply(replies, error_for_program);
        let (inode, effect, size_max) = (waiter.subject.inode, waiter.effect, waiter.size_max);
        if reply.is_some() {
            waiters.remove(&self.id);
        }
        drop(waiters);
        if let (Effect::WriteBack(_), &Err(errno)) = (effect, &result) {
            replies.life.note_lost(inode, errno, reply.is_none());
        }
        match (reply, result) {
            (Some(reply), result) => {
                let reply = (reply as Box<dyn Any>).downcast::<R>();
                (reply.expect("the reply is an R"))
                    .answer(result, replies.filesystem.block_shift());
                replies.life.step(life::Input::Answered);
            }
            (None, Ok(value)) if !matches!(effect, Effect::WriteBack(_)) => {
                R::take_back(value, replies, inode);
                if let (Effect::Change | Effect::Truncation, Some(inode)) =
                    (effect, replies.inodes.get(inode))
                {
                    replies.contents.step(&inode, Input::Unanswered(size_max));
                }
            }
            (None, _) => {}
        }
    }
}

impl<R> Drop for Pending<R> {
    fn drop(&mut self) {
        let waiter = self.replies.waiters.lock().remove(&self.id);
        match waiter.map(|mut it| (it.take_reply(&self.replies, Some(EIO)), it.effect.early())) {
            Some((Some(reply), _)) => reply.refuse(EIO),
            Some((None, Some(early))) => {
                drop(self.replies.life.step(life::Input::CarriedOut(early)))
            }
            _ => {}
        }
    }
}
