//! Serves the FUSE requests that change a file's size or blocks: truncation, allocation and punching a hole.
//!
//! These operations can take minutes, so they run in *steps*. Each step is a job of the file's state machine
//! (`machine.rs`), which orders it with reads and writes, and lets another node take the file's glock between two jobs.
//! A *pin* keeps all nodes from freeing the inode meanwhile.

use std::ops::Range;
use std::sync::{Arc, Mutex};

use fs_core::gfs2::Progress;
use fs_core::gfs2::disk::{Dinode, DinodeFlags};
use fs_core::internal::mounted_file::{Input, Request, Use};

use super::attributes::Change;
use super::jobs::Job;
use crate::filesystem::cache::CachedInode;
use crate::filesystem::locked;
use crate::filesystem::mount::call::Call;
use crate::filesystem::mount::callers::caller::Caller;
use crate::filesystem::mount::kernels::rollbacks::Origin;
use crate::filesystem::mount::reply::{Errno, Reply};
use crate::filesystem::mount::tasks::Spawn;
use crate::filesystem::mount::tasks::users::Purpose;
use crate::filesystem::vfs::Allocation;

/// Runs one step. After the last step, returns the request's result.
type Step<T> = Box<dyn FnMut(&Call) -> Result<Option<T>, Errno> + Send>;

impl Call {
    /// Serves a SETATTR with a size.
    pub(crate) fn truncate(self, change: Change, reply: Reply<(Dinode, bool)>) {
        match change.handle.zip(change.set.size) {
            Some((handle, size)) if self.daemon.is_shared => self.spawn(move |call| {
                let origin = call.origin(handle, size);
                call.truncate_for(origin, change, reply);
            }),
            _ => self.truncate_for(Origin::Program, change, reply),
        }
    }

    /// Queues a truncation. One step changes the file. Earlier steps only zero blocks past EOF, and later steps only
    /// free blocks.
    fn truncate_for(self, origin: Origin, change: Change, reply: Reply<(Dinode, bool)>) {
        let mut has_begun = false;
        // The inode after the last step that has left blocks to free.
        let unfinished = Arc::new(Mutex::new(None));
        let left = Arc::clone(&unfinished);
        let step = move |call: &Self| {
            if !has_begun && call.frees_earlier_truncation(change.set.size)? {
                return Ok(None);
            }
            let until = change
                .set
                .size
                .filter(|_| matches!(origin, Origin::Program));
            if !has_begun && call.prepares_extension(until.unwrap_or(0))? {
                return Ok(None);
            }
            let is_unfinished = if std::mem::replace(&mut has_begun, true) {
                call.change(|fs, owner, number| fs.resume_truncation(owner, number))?
                    == Progress::More
            } else if call.may_truncate(origin, change.set.size)? {
                let dinode = call.set_attributes(&change)?;
                if change.set.size == Some(0) {
                    call.discard_loss(None);
                }
                dinode.flags.contains(DinodeFlags::TRUNCATING)
            } else {
                false
            };
            if is_unfinished && !call.caller.is_killed() {
                *locked(&left) = Some(call.read_any()?.1);
                return Ok(None);
            }
            let answer = call.answer_change(&change)?;
            call.filesystem().notice_truncation(&answer.0);
            Ok(Some(answer))
        };
        let this = self.clone();
        let reply = move |result: Result<_, _>| {
            // The file may have shrunk although a later step has failed. The reply cannot wait for these corrections,
            // because the kernel sends no write-back during a truncation, and holds its inode lock.
            if result.is_err() {
                let (daemon, number) = (&this.daemon, this.inode.number);
                if let Some(dinode) = locked(&unfinished).take() {
                    daemon.filesystem.notice_truncation(&dinode);
                }
                daemon.step(&this.inode, Input::Recalled);
                daemon.connection.kernel().drop_attributes(number);
                daemon.after_size((Caller::default(), number), Box::new(drop))(Ok(()));
            }
            reply(result);
        };
        self.resize(Box::new(step), Box::new(reply));
    }

    pub(crate) fn fallocate(self, bytes: Range<u64>, mode: i32, handle: u64, reply: Reply<()>) {
        let keeps_size = mode & libc::FALLOC_FL_KEEP_SIZE != 0;
        let mut allocation = match mode & !libc::FALLOC_FL_KEEP_SIZE {
            0 => Some(Allocation::new(bytes.clone(), keeps_size)),
            libc::FALLOC_FL_PUNCH_HOLE => None,
            // gfs2 has no other modes.
            _ => return reply(Err(Errno(libc::EOPNOTSUPP))),
        };
        let (is_punch, len) = (allocation.is_none(), bytes.end - bytes.start);
        let step = move |call: &Self| {
            if call.frees_earlier_truncation(None)? {
                return Ok(None);
            }
            if !call.caller.is_root() {
                call.drop_privileges()?;
            }
            let progress = call.change(|fs, owner, number| match &mut allocation {
                Some(allocation) => fs.allocate(owner, number, allocation),
                None => fs.punch_hole(owner, number, bytes.clone()),
            })?;
            match progress {
                Progress::More if call.caller.is_killed() => Err(Errno(libc::EINTR)),
                Progress::More => Ok(None),
                Progress::Done => {
                    call.note_resize(Some(if keeps_size { 0 } else { bytes.end }));
                    call.sync_for(handle).map(Some)
                }
            }
        };
        let reply = self.clone().refreshing_after_failure(is_punch, reply);
        if is_punch || !self.daemon.contents.holes.is_watching() {
            return self.resize(Box::new(step), reply);
        }
        // A preallocation can use up the space faster than `holes.rs` would notice.
        self.spawn(move |call| {
            call.daemon.settle_unbacked(call.owner, len);
            call.resize(Box::new(step), reply);
        });
    }

    /// Wraps the reply to a `fallocate`, which may fail after it has changed the file. The kernel updates its size, and
    /// drops the pages of a punched hole, only after a success.
    fn refreshing_after_failure(self, is_punch: bool, reply: Reply<()>) -> Reply<()> {
        Box::new(move |result| {
            if result.is_ok() {
                return reply(result);
            }
            // The failed step's job has not ended yet, and a recall waits for it.
            Arc::clone(&self.daemon).spawn_apart(move |daemon, owner| {
                let inode = &self.inode;
                if is_punch {
                    let _ = daemon.wait_for(&Request::Stores, &[inode.number]);
                }
                daemon.connection.kernel().drop_attributes(inode.number);
                daemon.tasks.users.begin_request(owner, self.caller);
                let Ok(fresh) = daemon.read_if_outdated(owner, inode) else {
                    // The program is killed. The next request that needs the size will correct it.
                    return reply(result);
                };
                let reply = Box::new(move |_| reply(result));
                daemon.with_size(inode, (self.caller, Use::Repetition), fresh, reply);
            });
        })
    }

    /// Runs one step of an unfinished earlier truncation that blocks this request, and returns whether there was such a
    /// truncation. A new truncation to a `size` within the file simply supersedes the earlier truncation.
    fn frees_earlier_truncation(&self, size: Option<u64>) -> Result<bool, Errno> {
        let dinode = self.read_any()?.1;
        if !dinode.flags.contains(DinodeFlags::TRUNCATING)
            || size.is_some_and(|it| it <= dinode.size)
        {
            return Ok(false);
        }
        if self.caller.is_killed() {
            self.filesystem().notice_truncation(&dinode);
            self.daemon.step(&self.inode, Input::Recalled);
            return Err(Errno(libc::EINTR));
        }
        self.change(|fs, owner, number| fs.resume_truncation(owner, number))
            .map(|_| true)
    }

    /// Runs one step of the zeroing that must precede an extension to `until`, and returns whether more steps follow.
    pub(super) fn prepares_extension(&self, until: u64) -> Result<bool, Errno> {
        let (filesystem, number) = (self.filesystem(), self.inode.number);
        match filesystem.prepare_extension(self.owner, number, until)? {
            Progress::More if self.daemon.tasks.users.is_killed(self.owner) => {
                Err(Errno(libc::EINTR))
            }
            progress => Ok(progress == Progress::More),
        }
    }

    fn resize<T: 'static>(self, step: Step<T>, reply: Reply<T>) {
        let (pin, caller) = (self.inode.state().pin().cloned(), self.caller);
        match pin {
            Some(pin) => self.submit_step(caller, pin, step, reply),
            // Pin before the job holds the glock, because pinning may wait for a node that is freeing the inode.
            None => self.spawn(move |call| match call.new_pin() {
                Ok(pin) => call.submit_step(caller, pin, step, reply),
                Err(errno) => reply(Err(errno)),
            }),
        }
    }

    /// Queues the next step. A job submits its successor before it ends, so the state machine always knows that the
    /// kernel is in a resize, during which the kernel sends no write-back.
    fn submit_step<T: 'static>(
        self,
        caller: Caller,
        pin: Arc<CachedInode>,
        mut step: Step<T>,
        reply: Reply<T>,
    ) {
        let (daemon, number) = (Arc::clone(&self.daemon), self.inode.number);
        let job = Job::Resize(Box::new(move |owner| {
            let call = self.for_task(owner.unwrap_or_default());
            let result = owner.and_then(|owner| {
                (call.daemon.tasks.users).begin(owner, caller.pid, Purpose::Write(number));
                let result = step(&call);
                call.note_resize(matches!(result, Ok(Some(_))).then_some(0));
                result
            });
            let Some(result) = result.transpose() else {
                // The request's id belongs to the first job.
                let request = 0;
                return call.submit_step(Caller { request, ..caller }, pin, step, reply);
            };
            drop(pin);
            reply(result);
        }));
        daemon.submit(caller, number, Request::Resize, job);
    }

    /// Reports that a step is over, and that the kernel will raise its size to at least `end`. With `None`, the kernel
    /// does not learn what the step has changed.
    fn note_resize(&self, end: Option<u64>) {
        (self.daemon).step(&self.inode, Input::Resized(self.caller.thread(), end));
    }
}
