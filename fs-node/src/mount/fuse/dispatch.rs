//! Passes a decoded FUSE request ([`Arrival`]) to the thread that serves it, and builds the function that sends its
//! reply.
//!
//! While the node has no lease (a *pause*), requests wait until they are *admitted*. A request from an *own call* (a
//! system call by the daemon on its own mount) does not wait (`connection/own_calls.rs`).

use std::cell::Cell;
use std::sync::Arc;

use fs_core::mount_life::Admission;
use fs_core::mounted_file;
use fs_core::{kernel_names, kernel_size};
use fs_node_filesystem::LockKind;
use fuser::{FileHandle, INodeNo, LockOwner, ReplyAttr, ReplyEmpty, Request};

use crate::mount::activity::request_log::Subject;
use crate::mount::call::Call;
use crate::mount::callers::caller::Caller;
use crate::mount::connection::own_calls::Purpose;
use crate::mount::connection::readers::{HandlerGuard, resume_reading};
use crate::mount::contents::files::can_map;
use crate::mount::contents::jobs::REFUSED;
use crate::mount::daemon::{Current, Daemon};
use crate::mount::locks::{FileLocks, LockRequest};
use crate::mount::names::moved::Refused;
use crate::mount::replies::{Answer, Effect, Pending};
use crate::mount::reply::{EIO, Errno, Reply};

pub(super) struct Requests(pub(super) Current);

/// A decoded request. Drop it last: the drop makes the reading thread run the job queued for it
/// (`connection/readers.rs`).
pub(super) struct Arrival {
    pub(super) daemon: Arc<Daemon>,
    pub(super) caller: Caller,
    /// The request's inode.
    pub(super) number: u64,
    kind: &'static str,
    name: Cell<Option<Box<[u8]>>>,
    effect: Effect,
    refusal: Option<Errno>,
    /// How the request is classified if it is refused because it names an alias inode.
    pub(super) refused: Refused,
    /// Dropping this field may put the thread to sleep until it is needed again. The field comes last, so that `daemon`
    /// is dropped first.
    _handler: Handler,
}

/// A guard that lives as long as a request's handler. Dropping it submits the direct I/O that is due, before the thread
/// may block.
struct Handler {
    daemon: Arc<Daemon>,
    _guard: HandlerGuard,
}

impl Drop for Handler {
    fn drop(&mut self) {
        self.daemon.contents.submit_batch();
    }
}

impl Requests {
    pub(super) fn daemon(&self) -> Arc<Daemon> {
        Arc::clone(&self.0.lock())
    }

    /// Wraps a request that changes nothing. `kind` is its name in the counters.
    pub(super) fn receive(&self, request: &Request, kind: &'static str, node: INodeNo) -> Arrival {
        let daemon = self.daemon();
        let mut caller = Caller {
            uid: request.uid(),
            gid: request.gid(),
            pid: request.pid(),
            request: request.request_id().0,
            is_own: false,
        };
        caller.is_own = daemon.basics.own_calls.of(caller).is_some();
        Arrival {
            refusal: None,
            caller,
            number: number(&daemon, node),
            _handler: Handler {
                _guard: daemon.basics.connection.kernel().readers.begin_handler(),
                daemon: Arc::clone(&daemon),
            },
            daemon,
            kind,
            name: Cell::default(),
            effect: Effect::None,
            refused: Refused::Other,
        }
    }

    /// Wraps a READ, which `is_uncached` if it bypasses the kernel's page cache.
    pub(super) fn receive_read(
        &self,
        request: &Request,
        node: INodeNo,
        is_uncached: bool,
    ) -> Arrival {
        if !is_uncached {
            return self.receive(request, "read", node);
        }
        let arrival = self.receive(request, "direct_read", node);
        if let Some(lost_reads) = arrival.daemon.basics.connection.lost_reads() {
            lost_reads.begin_own_read(arrival.caller.thread());
        }
        arrival
    }

    pub(super) fn modify(&self, request: &Request, kind: &'static str, node: INodeNo) -> Arrival {
        self.receive(request, kind, node).with(Effect::Change)
    }
}

pub(super) fn number(daemon: &Daemon, node: INodeNo) -> u64 {
    match node {
        INodeNo::ROOT => daemon.basics.filesystem.root(),
        _ => node.0,
    }
}

impl Arrival {
    pub(super) fn with(self, effect: Effect) -> Self {
        Self { effect, ..self }
    }

    /// Records a `refusal` if `handle` became stale when the mount rejoined the cluster. The request then fails.
    pub(super) fn on_handle(self, handle: FileHandle) -> Self {
        let refusal = self.check(handle).err();
        Self { refusal, ..self }
    }

    /// Fails if `handle` became stale when the mount rejoined the cluster.
    pub(super) fn check(&self, handle: FileHandle) -> Result<(), Errno> {
        self.daemon.contents.check_handle(self.number, handle.0)
    }

    /// Works like [`Self::check`] for a `close`, which also fails if a direct read into a mapping has lost its data.
    pub(super) fn check_close(&self, handle: FileHandle) -> Result<(), Errno> {
        self.check(handle)?;
        (self.daemon.calls).check_close(self.caller, (self.number, handle.0), can_map(handle.0))
    }

    pub(super) fn pending<T, R: Answer<T>>(&self, reply: R) -> Pending<R> {
        Pending::new(
            Arc::clone(&self.daemon.replies),
            self.subject(self.kind),
            self.effect,
            reply,
        )
    }

    fn subject(&self, kind: &'static str) -> Subject {
        Subject {
            kind,
            caller: self.caller,
            inode: self.number,
            name: self.name.take(),
        }
    }

    /// Adds the file name that the request refers to, for the reports on requests.
    pub(super) fn about(self, name: &[u8]) -> Self {
        self.name.set(Some(name.into()));
        self
    }

    /// Returns the function that sends the request's reply. Also tells the state machine for dentries (`kernel_names`)
    /// that the calling program's thread has sent a new request, which proves that the kernel has applied that thread's
    /// previous reply.
    pub(super) fn accept<T>(&self, reply: impl Answer<T>) -> Reply<T> {
        let Some(asker) = self.caller.asker() else {
            return self.accept_async(reply);
        };
        let (pending, daemon) = (self.pending(reply), Arc::clone(&self.daemon));
        daemon
            .names
            .step_names(kernel_names::Input::Heard(asker.thread));
        Box::new(move |result| {
            pending.answer(result);
            daemon.names.step_names(kernel_names::Input::Sent(asker));
        })
    }

    /// Works like [`Self::accept`] for write-backs and asynchronous I/O, which prove nothing about a program's thread.
    pub(super) fn accept_async<T>(&self, reply: impl Answer<T>) -> Reply<T> {
        let pending = self.pending(reply);
        Box::new(move |result| pending.answer(result))
    }

    /// Runs `work` once no pause holds the request back. Own calls never wait, since other requests depend on them.
    pub(super) fn admit(&self, work: impl FnOnce(&Arc<Daemon>) + Send + 'static) {
        match self.caller.is_own {
            true => work(&self.daemon),
            false => self
                .daemon
                .admit(Some(self.caller.request), Admission::AllButLocks, work),
        }
    }

    /// Serves an own call's GETATTR, or its SETATTR if `has_lock` (the kernel holds the inode lock for a SETATTR). If
    /// its purpose is to correct the kernel's file size, `contents/sizes.rs` gets the request. Any other SETATTR is
    /// refused: it was made only to wait for the inode lock. Any other GETATTR gets the last known attributes. Returns
    /// `reply` if the request must be served normally: it is a program's, or a `Purpose::MoveDentry` needs it.
    pub(super) fn own_attributes(&self, has_lock: bool, reply: ReplyAttr) -> Option<ReplyAttr> {
        let (daemon, number) = (&self.daemon, self.number);
        let own = self
            .caller
            .is_own
            .then(|| daemon.basics.own_calls.of(self.caller));
        let Some(call) = own.flatten() else {
            return Some(reply);
        };
        let kind = match has_lock {
            true => kernel_size::Call::Locked,
            false => kernel_size::Call::Unlocked,
        };
        if call.purpose == Purpose::CorrectSize(number, kind) && call.arrive() {
            let pending = Pending::new(
                Arc::clone(&daemon.replies),
                self.subject("own"),
                Effect::None,
                reply,
            );
            let reply = Box::new(|result| pending.answer(result));
            self.queue_accepted(reply, move |daemon, call, reply| {
                daemon.contents.correct(call, kind, reply)
            });
        } else if has_lock {
            call.arrive();
            if let (Purpose::AwaitWriter(id), Some(inode)) =
                (call.purpose, daemon.basics.inodes.get(number))
            {
                daemon
                    .contents
                    .step(&inode, mounted_file::Input::WriterLeft(id));
            }
            reply.answer(Err(REFUSED), 0);
        } else if call.purpose == Purpose::MoveDentry && number != daemon.basics.filesystem.root() {
            return Some(reply);
        } else {
            let last = self.last_attributes(number).map(|dinode| (dinode, false));
            reply.answer(last.ok_or(EIO), daemon.basics.filesystem.block_shift());
        }
        None
    }

    /// Hands the request and its reply to a thread that may wait.
    pub(super) fn begin<T: 'static>(
        self,
        reply: impl Answer<T>,
        work: impl FnOnce(&Arc<Daemon>, Call, Reply<T>) + Send + 'static,
    ) {
        self.queue(reply, |daemon, call, reply| {
            call.spawn(daemon, |daemon, call| work(daemon, call, reply))
        });
    }

    /// Works like [`Self::begin`], and replies with the result of `work`.
    pub(super) fn serve<T: 'static>(
        self,
        reply: impl Answer<T>,
        work: impl FnOnce(&Arc<Daemon>, &Call) -> Result<T, Errno> + Send + 'static,
    ) {
        self.begin(reply, |daemon, call, reply| {
            let result = work(daemon, &call);
            resume_reading();
            reply(result);
        });
    }

    /// Calls `submit` once the request is admitted. `submit` must not block.
    pub(super) fn queue<T: 'static>(
        self,
        reply: impl Answer<T>,
        submit: impl FnOnce(&Arc<Daemon>, Call, Reply<T>) + Send + 'static,
    ) {
        self.queue_accepted(self.accept(reply), submit);
    }

    /// Works like [`Self::queue`] for a reply that `accept` or `accept_async` has already turned into a function.
    pub(super) fn queue_accepted<T: 'static>(
        &self,
        reply: Reply<T>,
        submit: impl FnOnce(&Arc<Daemon>, Call, Reply<T>) + Send + 'static,
    ) {
        let (caller, number) = (self.caller, self.number);
        if let Some(errno) = self.refusal {
            return reply(Err(errno));
        }
        let refused = self.refused;
        self.admit(move |daemon| match daemon.calls.begin(caller, number) {
            Ok(call) => submit(daemon, call, reply),
            Err(errno) => daemon
                .names
                .refuse((caller, number), refused, move || reply(Err(errno))),
        });
    }

    pub(super) fn lock_with<T: 'static>(
        &self,
        reply: Reply<T>,
        submit: impl FnOnce(&FileLocks, Reply<T>) + Send + 'static,
    ) {
        if let Some(errno) = self.refusal {
            return reply(Err(errno));
        }
        let id = Some(self.caller.request);
        self.daemon
            .admit(id, Admission::All, |daemon| submit(&daemon.locks, reply));
    }

    /// Submits a lock or unlock once it is admitted. The reply to a lock waits until the kernel has the file's correct
    /// size.
    pub(super) fn set_lock(
        self,
        lock: LockRequest,
        reply: ReplyEmpty,
        submit: fn(&FileLocks, LockRequest, Reply<()>),
    ) {
        let this = self.with(Effect::Lock).on_handle(FileHandle(lock.handle));
        let mut reply = this.accept(reply);
        if lock.kind.is_some() {
            this.daemon.basics.tasks.users.note_file(lock.inode);
            reply = this
                .daemon
                .contents
                .after_size((this.caller, lock.inode), reply);
        }
        this.lock_with(reply, move |locks, done| submit(locks, lock, done));
    }

    pub(super) const fn lock(
        &self,
        handle: FileHandle,
        owner: LockOwner,
        kind: i32,
        pid: u32,
    ) -> LockRequest {
        LockRequest {
            id: self.caller.request,
            inode: self.number,
            handle: handle.0,
            owner: owner.0,
            pid,
            thread: self.caller.pid,
            kind: match kind {
                libc::F_RDLCK => Some(LockKind::Shared),
                libc::F_WRLCK => Some(LockKind::Exclusive),
                _ => None,
            },
            first: 0,
            last: i64::MAX.cast_unsigned(),
            wait: false,
        }
    }
}
