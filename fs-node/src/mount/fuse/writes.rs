//! Receives a WRITE request. Its data lies in the buffer of the thread that reads all requests, so this file moves the
//! data into memory or into a temporary file (`contents/allowance.rs`), and passes the write on without waiting.

use std::sync::Arc;

use fs_node_filesystem::for_mount::{Buffer, WriteKind};
use fuser::{FileHandle, INodeNo, ReplyWrite, Request, WriteFlags};

use super::dispatch::{Arrival, Requests};
use crate::mount::callers::caller::Caller;
use crate::mount::contents::allowance::Room;
use crate::mount::contents::files::{asks_for_sync, must_sync};
use crate::mount::contents::jobs::{Job, Write};
use crate::mount::contents::{Contents, DirectWrite};
use crate::mount::replies::{Answer, Effect};

pub(super) struct WriteRequest<'a> {
    pub(super) node: INodeNo,
    pub(super) handle: FileHandle,
    pub(super) offset: u64,
    pub(super) data: &'a [u8],
    pub(super) how: WriteFlags,
    pub(super) flags: i32,
    /// Whether the kernel has the data in its page cache.
    pub(super) is_cached: bool,
}

impl Requests {
    pub(super) fn receive_write(
        &self,
        request: &Request,
        write: &WriteRequest<'_>,
        reply: ReplyWrite,
    ) {
        let is_async = !write.is_cached
            && write.flags & libc::O_APPEND == 0
            && self.daemon().basics.options.async_direct_io;
        let (name, kind) = kind_of_write(write.how, write.handle, write.flags, is_async);
        let req = self.modify(request, name, write.node);
        if kind == WriteKind::WriteBack {
            req.daemon
                .contents
                .note_write_back(write.node.0, req.caller.request);
            let req = req.with(Effect::WriteBack(write.data.len() as u32));
            return write.submit(&req, kind, reply);
        }
        match req.check(write.handle) {
            Ok(()) if is_async => write.begin_direct(&req, kind, reply),
            Ok(()) => write.submit(&req, kind, reply),
            Err(errno) => reply.answer(Err(errno), 0),
        }
    }
}

impl WriteRequest<'_> {
    const fn drops_privileges(&self) -> bool {
        self.how.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID)
    }

    /// Begins an asynchronous direct write (`contents/direct.rs`).
    fn begin_direct(&self, req: &Arrival, kind: WriteKind, reply: ReplyWrite) {
        let (daemon, number, offset) = (&req.daemon, self.node.0, self.offset);
        // The daemon may forget a stale size while a write is spilled. The kernel sends one append at a time.
        let may_spill =
            || (daemon.basics.inodes.get(number)).is_none_or(|it| !it.may_be_stale_append(offset));
        let room = (daemon.contents).room_for((number, req.caller.request), self.data, may_spill);
        let reply = daemon
            .workarounds
            .noting_failure(number, req.accept_async(reply));
        let drops_privileges = self.drops_privileges();
        let begin = move |contents: &Arc<Contents>, call, data, reply| {
            let write = DirectWrite {
                contents: Arc::clone(contents),
                call,
                offset,
                data,
                kind,
                drops_privileges,
                reply,
            };
            write.begin();
        };
        match room {
            Room::Memory(share) => {
                let data = Buffer::copy_of(self.data);
                req.queue_accepted(share.until(reply), move |daemon, call, reply| {
                    begin(&daemon.contents, call, data, reply)
                });
            }
            Room::Spilled(spilled) => {
                req.queue_accepted(reply, move |daemon, call, reply| {
                    daemon.contents.load_spilled(call, spilled, reply, begin)
                });
            }
        }
    }

    /// Passes any other write to its file's state machine. A spilled write keeps its place in the order of requests.
    fn submit(&self, req: &Arrival, kind: WriteKind, reply: ReplyWrite) {
        let (daemon, number) = (&req.daemon, self.node.0);
        let is_write_back = kind == WriteKind::WriteBack;
        // A write-back runs in the background, so it is not attributed to the thread that the request names.
        let caller = if is_write_back {
            Caller::default()
        } else {
            req.caller
        };
        // The kernel sends only one buffered write of a file at a time.
        let may_spill = || is_write_back || !self.is_cached;
        let room = (daemon.contents).room_for((number, req.caller.request), self.data, may_spill);
        let (data, share, spilled) = match room {
            Room::Memory(share) => (self.data.to_vec(), Some(share), None),
            Room::Spilled(spilled) => (Vec::new(), None, Some(spilled)),
        };
        let workarounds = &daemon.workarounds;
        let write = Write {
            caller,
            offset: self.offset,
            data,
            spilled,
            is_unreadable: false,
            kind,
            cached: self.is_cached,
            append: match self.flags & libc::O_APPEND {
                0 => !is_write_back && workarounds.has_append_flag(caller, number, self.offset),
                _ => !workarounds.has_no_append_flag(caller, number, self.offset),
            },
            drops_privileges: self.drops_privileges(),
        };
        let mut reply = match kind {
            WriteKind::WriteBack => req.accept_async(reply),
            _ if self.flags & libc::O_DIRECT != 0 => {
                daemon.workarounds.noting_failure(number, req.accept(reply))
            }
            _ => req.accept(reply),
        };
        if let Some(share) = share {
            reply = share.until(reply);
        }
        let request = write.request(&daemon.contents);
        daemon
            .contents
            .submit(caller, number, request, Job::Write(write, reply));
    }
}

/// Returns a write's name in the counters, and its kind.
const fn kind_of_write(
    how: WriteFlags,
    handle: FileHandle,
    flags: i32,
    is_async: bool,
) -> (&'static str, WriteKind) {
    if how.contains(WriteFlags::FUSE_WRITE_CACHE) {
        ("write_back", WriteKind::WriteBack)
    } else if must_sync(handle.0, flags) || is_async && asks_for_sync(flags) {
        // After any other synchronous write, the kernel sends an FSYNC.
        ("write", WriteKind::Durable)
    } else if flags & libc::O_DIRECT != 0 {
        ("direct_write", WriteKind::Direct)
    } else {
        ("write", WriteKind::Buffered)
    }
}
