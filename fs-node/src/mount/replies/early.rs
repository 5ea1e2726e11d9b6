//! Replies to requests before they have finished.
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

use dlm_locks::Lease;
use fs_core::mount_life as life;
use fuser::ReplyWrite;

use super::Refuse;
use super::{Effect, Replies};
use crate::mount::callers::caller::{Caller, has_ended};
use crate::mount::reply::{EINTR, EIO, Errno};

impl Replies {
    /// Sends the early replies: to write-backs during a pause, and to requests that block an exit, an unmount or an
    /// invalidation.
    pub(crate) fn end_waits(&self, lease: Lease) {
        let waiters = self.waiters.lock();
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
    fn refuse_early(&self, caller: Caller, number: u64, errno: Errno) {
        let inode = self.inodes.get(number);
        let size_max = inode.as_ref().map_or(0, |it| it.state().file.size_max());
        if let Some(reply) = self.take_early(caller.request, Some(errno), size_max) {
            self.life.cancel(caller.request);
            inode.inspect(|inode| self.contents.abandon(inode, caller.request));
            reply.refuse(errno);
        }
    }

    /// Acknowledges a write-back now, if the mount is paused.
    pub(super) fn answer_write_back(&self, id: u64, bytes: u32) {
        if let Some(reply) = self.take_early(id, None, 0) {
            let reply = (reply as Box<dyn Any>).downcast::<ReplyWrite>();
            reply.expect("a write-back's reply").written(bytes);
        }
    }

    /// Takes the reply handle of a pending request, if the mount's state machine allows an early reply.
    fn take_early(&self, id: u64, error: Option<Errno>, size_max: u64) -> Option<Box<dyn Refuse>> {
        let mut waiters = self.waiters.lock();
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
