//! Serves the FUSE requests that change a file's size or blocks: truncation, allocation and punching a hole.
//!
//! These operations can take minutes, so they run in *steps*. Each step is a job of the file's state machine
//! (`machine.rs`), which orders it with reads and writes, and lets another node take the file's glock between two jobs.
//! A *pin* keeps all nodes from freeing the inode meanwhile.

use std::ops::Range;
use std::sync::Arc;

use fs_core::gfs2::Progress;
use fs_core::gfs2::disk::{Dinode, DinodeFlags};
use fs_core::mounted_file::{Input, Request, Use};
use fs_node_filesystem::for_mount::{Allocation, CachedInode};
use parking_lot::Mutex;

use super::Contents;
use super::attributes::Change;
use super::files::is_direct;
use super::jobs::Job;
use crate::mount::call::Call;
use crate::mount::callers::caller::Caller;
use crate::mount::kernels::rollbacks::Origin;
use crate::mount::reply::{Errno, Reply};
use crate::mount::tasks::Spawn;
use crate::mount::tasks::users::Purpose;

/// Runs one step. After the last step, returns the request's result.
type Step<T> = Box<dyn FnMut(&Arc<Contents>, &Call) -> Result<Option<T>, Errno> + Send>;

impl Contents {
    /// Serves a SETATTR with a size.
    pub(crate) fn truncate(
        self: &Arc<Self>,
        call: Call,
        change: Change,
        reply: Reply<(Dinode, bool)>,
    ) {
        match change.handle.zip(change.set.size) {
            Some((handle, size)) if self.is_shared => call.spawn(self, move |contents, call| {
                let origin = contents.workarounds.origin(&call, is_direct(handle), size);
                contents.truncate_for(call, origin, change, reply);
            }),
            _ => self.truncate_for(call, Origin::Program, change, reply),
        }
    }

    /// Queues a truncation. One step changes the file. Earlier steps only zero blocks past EOF, and later steps only
    /// free blocks.
    fn truncate_for(
        self: &Arc<Self>,
        call: Call,
        origin: Origin,
        change: Change,
        reply: Reply<(Dinode, bool)>,
    ) {
        let mut has_begun = false;
        // The inode after the last step that has left blocks to free.
        let unfinished = Arc::new(Mutex::new(None));
        let left = Arc::clone(&unfinished);
        let step = move |contents: &Arc<Self>, call: &Call| {
            if !has_begun && contents.frees_earlier_truncation(call, change.set.size)? {
                return Ok(None);
            }
            let until = change
                .set
                .size
                .filter(|_| matches!(origin, Origin::Program));
            if !has_begun && contents.prepares_extension(call, until.unwrap_or(0))? {
                return Ok(None);
            }
            let is_unfinished = if std::mem::replace(&mut has_begun, true) {
                call.change(|fs, owner, number| fs.resume_truncation(owner, number))?
                    == Progress::More
            } else if contents.may_truncate(call, origin, change.set.size)? {
                let dinode = contents.set_attributes(call, &change)?;
                if change.set.size == Some(0) {
                    call.discard_loss(None);
                }
                dinode.flags.contains(DinodeFlags::TRUNCATING)
            } else {
                false
            };
            if is_unfinished && !call.caller.is_killed() {
                *left.lock() = Some(call.read_any()?.1);
                return Ok(None);
            }
            let answer = contents.answer_change(call, &change)?;
            call.filesystem().notice_truncation(&answer.0);
            Ok(Some(answer))
        };
        let (contents, inode) = (Arc::clone(self), Arc::clone(&call.inode));
        let reply = move |result: Result<_, _>| {
            // The file may have shrunk although a later step has failed. The reply cannot wait for these corrections,
            // because the kernel sends no write-back during a truncation, and holds its inode lock.
            if result.is_err() {
                let number = inode.number;
                if let Some(dinode) = unfinished.lock().take() {
                    contents.filesystem.notice_truncation(&dinode);
                }
                contents.step(&inode, Input::Recalled);
                contents.connection.kernel().drop_attributes(number);
                contents.after_size((Caller::default(), number), Box::new(drop))(Ok(()));
            }
            reply(result);
        };
        self.resize(call, Box::new(step), Box::new(reply));
    }

    /// Returns whether a truncation to `size` is to be carried out. The caller holds the glock.
    fn may_truncate(
        self: &Arc<Self>,
        call: &Call,
        origin: Origin,
        size: Option<u64>,
    ) -> Result<bool, Errno> {
        match origin {
            Origin::Program => Ok(true),
            Origin::Rollback => Ok(false),
            Origin::Either if Some(call.read_any()?.1.size) == size => Ok(true),
            Origin::Either => {
                // Once the kernel has the right size, the repeated call no longer looks like a rollback.
                let file = (Caller::default(), call.inode.number);
                self.after_size(file, Box::new(drop))(Ok(()));
                Err(Errno(libc::EINTR))
            }
        }
    }

    pub(crate) fn fallocate(
        self: &Arc<Self>,
        call: Call,
        bytes: Range<u64>,
        mode: i32,
        handle: u64,
        reply: Reply<()>,
    ) {
        let keeps_size = mode & libc::FALLOC_FL_KEEP_SIZE != 0;
        let mut allocation = match mode & !libc::FALLOC_FL_KEEP_SIZE {
            0 => Some(Allocation::new(bytes.clone(), keeps_size)),
            libc::FALLOC_FL_PUNCH_HOLE => None,
            // gfs2 has no other modes.
            _ => return reply(Err(Errno(libc::EOPNOTSUPP))),
        };
        let is_punch = allocation.is_none();
        let step = move |contents: &Arc<Self>, call: &Call| {
            if contents.frees_earlier_truncation(call, None)? {
                return Ok(None);
            }
            if !call.caller.is_root() {
                contents.drop_privileges(call)?;
            }
            let progress = call.change(|fs, owner, number| match &mut allocation {
                Some(allocation) => fs.allocate(owner, number, allocation),
                None => fs.punch_hole(owner, number, bytes.clone()),
            })?;
            match progress {
                Progress::More if call.caller.is_killed() => Err(Errno(libc::EINTR)),
                Progress::More => Ok(None),
                Progress::Done => {
                    contents.note_resize(call, Some(if keeps_size { 0 } else { bytes.end }));
                    call.sync_for(handle).map(Some)
                }
            }
        };
        let reply = self.refreshing_after_failure(call.clone(), is_punch, reply);
        self.resize(call, Box::new(step), reply);
    }

    /// Wraps the reply to a `fallocate`, which may fail after it has changed the file. The kernel updates its size, and
    /// drops the pages of a punched hole, only after a success.
    fn refreshing_after_failure(
        self: &Arc<Self>,
        call: Call,
        is_punch: bool,
        reply: Reply<()>,
    ) -> Reply<()> {
        let contents = Arc::clone(self);
        Box::new(move |result| {
            if result.is_ok() {
                return reply(result);
            }
            // The failed step's job has not ended yet, and a recall waits for it.
            contents.spawn_apart(move |contents, owner| {
                let inode = &call.inode;
                if is_punch {
                    let _ = contents.wait_for(&Request::Stores, &[inode.number]);
                }
                contents.connection.kernel().drop_attributes(inode.number);
                contents.tasks.users.begin_request(owner, call.caller);
                let Ok(fresh) = contents.read_if_outdated(owner, inode) else {
                    // The program is killed. The next request that needs the size will correct it.
                    return reply(result);
                };
                let reply = Box::new(move |_| reply(result));
                contents.with_size(inode, (call.caller, Use::Repetition), fresh, reply);
            });
        })
    }

    /// Runs one step of an unfinished earlier truncation that blocks this request, and returns whether there was such a
    /// truncation. A new truncation to a `size` within the file simply supersedes the earlier truncation.
    fn frees_earlier_truncation(
        self: &Arc<Self>,
        call: &Call,
        size: Option<u64>,
    ) -> Result<bool, Errno> {
        let dinode = call.read_any()?.1;
        if !dinode.flags.contains(DinodeFlags::TRUNCATING)
            || size.is_some_and(|it| it <= dinode.size)
        {
            return Ok(false);
        }
        if call.caller.is_killed() {
            call.filesystem().notice_truncation(&dinode);
            self.step(&call.inode, Input::Recalled);
            return Err(Errno(libc::EINTR));
        }
        call.change(|fs, owner, number| fs.resume_truncation(owner, number))
            .map(|_| true)
    }

    /// Runs one step of the zeroing that must precede an extension to `until`, and returns whether more steps follow.
    pub(super) fn prepares_extension(&self, call: &Call, until: u64) -> Result<bool, Errno> {
        let (filesystem, number) = (call.filesystem(), call.inode.number);
        match filesystem.prepare_extension(call.owner, number, until)? {
            Progress::More if self.tasks.users.is_killed(call.owner) => Err(Errno(libc::EINTR)),
            progress => Ok(progress == Progress::More),
        }
    }

    fn resize<T: 'static>(self: &Arc<Self>, call: Call, step: Step<T>, reply: Reply<T>) {
        let (pin, caller) = (call.inode.state().pin().cloned(), call.caller);
        match pin {
            Some(pin) => self.submit_step(call, caller, pin, step, reply),
            // Pin before the job holds the glock, because pinning may wait for a node that is freeing the inode.
            None => call.spawn(self, move |contents, call| match call.new_pin() {
                Ok(pin) => contents.submit_step(call, caller, pin, step, reply),
                Err(errno) => reply(Err(errno)),
            }),
        }
    }

    /// Queues the next step. A job submits its successor before it ends, so the state machine always knows that the
    /// kernel is in a resize, during which the kernel sends no write-back.
    fn submit_step<T: 'static>(
        self: &Arc<Self>,
        call: Call,
        caller: Caller,
        pin: Arc<CachedInode>,
        mut step: Step<T>,
        reply: Reply<T>,
    ) {
        let (contents, number) = (Arc::clone(self), call.inode.number);
        let job = Job::Resize(Box::new(move |owner| {
            let call = call.for_task(owner.unwrap_or_default());
            let result = owner.and_then(|owner| {
                (contents.tasks.users).begin(owner, caller.pid, Purpose::Write(number));
                let result = step(&contents, &call);
                contents.note_resize(&call, matches!(result, Ok(Some(_))).then_some(0));
                result
            });
            let Some(result) = result.transpose() else {
                // The request's id belongs to the first job.
                let request = 0;
                return contents.submit_step(call, Caller { request, ..caller }, pin, step, reply);
            };
            drop(pin);
            reply(result);
        }));
        self.submit(caller, number, Request::Resize, job);
    }

    /// Reports that a step is over, and that the kernel will raise its size to at least `end`. With `None`, the kernel
    /// does not learn what the step has changed.
    fn note_resize(self: &Arc<Self>, call: &Call, end: Option<u64>) {
        self.step(&call.inode, Input::Resized(call.caller.thread(), end));
    }
}
