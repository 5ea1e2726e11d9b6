//! Chooses the thread that serves a request, and makes the function that answers it.

use std::sync::Arc;

use fs_core::gfs2::namespace::New;
use fuser::{FileHandle, INodeNo, LockOwner, ReplyAttr, ReplyCreate, ReplyEmpty, Request};

use super::answers::Answer;
use crate::filesystem::advisory::LockKind;
use crate::filesystem::mount::caller::Caller;
use crate::filesystem::mount::daemon::{Call, Daemon, WOULD_WAIT};
use crate::filesystem::mount::inodes::{EIO, Errno, Reply};
use crate::filesystem::mount::locks::{Done, LockRequest};
use crate::filesystem::mount::own_calls::own_thread;

pub(super) struct Requests(pub(super) Arc<Daemon>);

impl Requests {
    pub(super) fn number(&self, node: INodeNo) -> u64 {
        if node == INodeNo::ROOT {
            self.0.filesystem.root()
        } else {
            node.0
        }
    }

    /// Counts a request for which its thread waits, and returns the function that answers it.
    pub(super) fn accept<T>(
        &self,
        request: &Request,
        kind: &'static str,
        reply: impl Answer<T>,
    ) -> Reply<T> {
        self.accept_from(caller(request), kind, reply)
    }

    pub(super) fn accept_from<T>(
        &self,
        caller: Caller,
        kind: &'static str,
        reply: impl Answer<T>,
    ) -> Reply<T> {
        self.0.counters.requests.count(kind);
        self.0.reader.get_or_init(own_thread);
        self.0.unapplied.arrived(caller);
        let daemon = Arc::clone(&self.0);
        Box::new(move |result| {
            reply.answer(result, daemon.filesystem.block_shift());
            daemon.unapplied.sent(caller);
        })
    }

    /// Returns whether the daemon itself has caused a request.
    pub(super) fn is_own(&self, request: &Request) -> bool {
        self.0.own_calls.of(caller(request)).is_some()
    }

    /// Answers the daemon's own request for the root's attributes or for a size. Returns any other's reply.
    pub(super) fn own_attributes(
        &self,
        request: &Request,
        node: INodeNo,
        reply: ReplyAttr,
    ) -> Option<ReplyAttr> {
        let Some(call) = self.0.own_calls.of(caller(request)) else {
            return Some(reply);
        };
        let Some(inode) = self.0.inodes.get(self.number(node)) else {
            return Some(reply);
        };
        if node == INodeNo::ROOT {
            let shown = inode.state().shown.clone().map(|dinode| (dinode, false));
            reply.answer(shown.ok_or(EIO), self.0.filesystem.block_shift());
        } else if call.lowers {
            let reply = self.accept_from(Caller::default(), "own", reply);
            self.0.spawn(&self.0.requests, move |daemon, owner| {
                daemon.answer_lowering(owner, &inode, &call, reply);
            });
        } else {
            return Some(reply);
        }
        None
    }

    /// Hands a request and its reply to a thread that may wait.
    pub(super) fn begin<T: 'static>(
        &self,
        request: &Request,
        kind: &'static str,
        node: INodeNo,
        reply: impl Answer<T>,
        work: impl FnOnce(Call, Reply<T>) + Send + 'static,
    ) {
        self.queue(request, kind, node, reply, |call, reply| {
            call.spawn(|call| work(call, reply));
        });
    }

    pub(super) fn serve<T: 'static>(
        &self,
        request: &Request,
        kind: &'static str,
        node: INodeNo,
        reply: impl Answer<T>,
        work: impl FnOnce(&Call) -> Result<T, Errno> + Send + 'static,
    ) {
        self.begin(request, kind, node, reply, |call, reply| reply(work(&call)));
    }

    /// Serves a request on this thread if its glocks are cached, which saves waking another.
    pub(super) fn serve_cached<T: 'static>(
        &self,
        request: &Request,
        kind: &'static str,
        node: INodeNo,
        reply: impl Answer<T>,
        work: impl Fn(&Call) -> Result<T, Errno> + Send + 'static,
    ) {
        let reply = self.accept(request, kind, reply);
        let call = self.0.call(caller(request), self.number(node));
        match call.map(|call| (work(&call), call)) {
            Ok((Err(WOULD_WAIT), call)) => call.spawn(move |call| reply(work(&call))),
            tried => reply(tried.and_then(|(result, _)| result)),
        }
    }

    pub(super) fn queue<T: 'static>(
        &self,
        request: &Request,
        kind: &'static str,
        node: INodeNo,
        reply: impl Answer<T>,
        submit: impl FnOnce(Call, Reply<T>),
    ) {
        self.pass_on(request, node, self.accept(request, kind, reply), submit);
    }

    /// Works like [`Self::queue`] for a request whose thread may not be waiting for it.
    pub(super) fn queue_direct<T: 'static>(
        &self,
        request: &Request,
        kind: &'static str,
        node: INodeNo,
        reply: impl Answer<T>,
        submit: impl FnOnce(Call, Reply<T>),
    ) {
        let reply = self.accept_from(Caller::default(), kind, reply);
        self.pass_on(request, node, reply, submit);
    }

    fn pass_on<T>(
        &self,
        request: &Request,
        node: INodeNo,
        reply: Reply<T>,
        submit: impl FnOnce(Call, Reply<T>),
    ) {
        match self.0.call(caller(request), self.number(node)) {
            Ok(call) => submit(call, reply),
            Err(errno) => reply(Err(errno)),
        }
    }

    pub(super) fn accept_lock<T: 'static>(
        &self,
        request: &Request,
        kind: &'static str,
        reply: impl Answer<T>,
    ) -> Done<T> {
        let reply = self.accept(request, kind, reply);
        Box::new(|result| reply(result.map_err(Errno)))
    }

    /// Works like [`Self::accept_lock`] for a request that may get a lock, and with it the file's size.
    pub(super) fn accept_grant(
        &self,
        request: &Request,
        kind: &'static str,
        lock: &LockRequest,
        reply: ReplyEmpty,
    ) -> Done<()> {
        let mut reply = self.accept(request, kind, reply);
        if lock.kind.is_some() {
            reply = self.0.after_size(lock.inode, reply);
        }
        Box::new(|result| reply(result.map_err(Errno)))
    }

    /// Describes a lock on a whole file that does not wait.
    pub(super) fn lock(
        &self,
        request: &Request,
        (node, handle): (INodeNo, FileHandle),
        owner: LockOwner,
        kind: i32,
        pid: u32,
    ) -> LockRequest {
        LockRequest {
            id: request.request_id().0,
            inode: self.number(node),
            handle: handle.0,
            owner: owner.0,
            pid,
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

    pub(super) fn create_file(
        &self,
        request: &Request,
        parent: INodeNo,
        name: Option<Vec<u8>>,
        new: New<'static>,
        (umask, flags): (u32, i32),
        reply: ReplyCreate,
    ) {
        self.begin(request, "create", parent, reply, move |call, reply| {
            call.create(name.as_deref(), &new, umask, flags, reply);
        });
    }
}

pub(super) fn caller(request: &Request) -> Caller {
    Caller {
        uid: request.uid(),
        gid: request.gid(),
        pid: request.pid(),
        request: request.request_id().0,
    }
}
