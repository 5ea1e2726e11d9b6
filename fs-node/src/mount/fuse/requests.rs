//! Implements the request handlers of the crate `fuser`.
//!
//! Each handler wraps its request with `receive`, or with `modify` if the request modifies the volume. The request is
//! *admitted* at once if the node has a valid lease, and waits otherwise. The handler passes the request on with one of
//! these methods (`dispatch.rs`):
//!
//! | method | how the work runs |
//! |---|---|
//! | `serve` | It runs on a thread that may block, and its result is sent as the reply. |
//! | `begin` | It runs on a thread that may block, and sends the reply itself, with a function that `accept` has made. |
//! | `queue`, `submit` | It runs on the current thread, and must not block. |
//!
//! Some handlers have special cases for an *own call*, which is a system call by the daemon on its own mount, or for an
//! *alias inode*, which is a single-use inode number for an inode that another node has moved (`names/moved.rs`).
//!
//! `statx` and `copy_file_range` get `ENOSYS`. The kernel then falls back to GETATTR, which returns everything that
//! gfs2 stores, and to copying through its page cache. If the mount shares its volume with no other node, OPENDIR gets
//! `ENOSYS` too, so that the kernel opens directories itself and caches their listings.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use fs_core::gfs2::attribute::SetMode;
use fs_core::gfs2::disk::StatfsChange;
use fs_core::gfs2::namespace::{Content, New, RenameMode};
use fs_core::mount_life::Admission;
use fs_core::mounted_file as file;
use fs_node_filesystem::SetAttributes;
use fuser::{
    BsdFileFlags, FileHandle, FopenFlags, Forget, INodeNo, IoctlFlags, KernelConfig, LockOwner,
    OpenFlags, Owner, PollEvents, PollFlags, PollNotifier, RenameFlags, ReplyAttr, ReplyCreate,
    ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLock, ReplyLseek,
    ReplyOpen, ReplyPoll, ReplyStatfs, ReplyWrite, ReplyXattr, Request, RequestId, TimeOrNow,
    WriteFlags,
};

use super::dispatch::{Requests, number};
use super::negotiation::negotiate;
use super::unmounting;
use super::writes::WriteRequest;
use crate::mount::call::Call;
use crate::mount::connection::own_calls::{NO_ACCESS, OWN_HANDLE};
use crate::mount::connection::readers::poll_for_request;
use crate::mount::contents::DirectRead;
use crate::mount::contents::attributes::Change;
use crate::mount::contents::files::{Directory, bypasses_cache, can_map};
use crate::mount::contents::jobs::{Job, Reader};
use crate::mount::daemon::Daemon;
use crate::mount::kernels::short_reads::note_poll;
use crate::mount::locks::FileLocks;
use crate::mount::names::moved::{Refused, behind_alias_inode};
use crate::mount::replies::encoding::volume_time;
use crate::mount::replies::{Answer, Effect};
use crate::mount::reply::{ENOENT, Errno};
use crate::mount::tasks::{Pool, Spawn};

/// The size of the smallest entry in a READDIR reply.
const LISTED_BYTES_MIN: usize = 32;

impl fuser::Filesystem for Requests {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        negotiate(&self.daemon(), config)
    }

    fn destroy(&self) {
        let daemon = self.daemon();
        // fuser also calls this after the connection has ended, when no unmount is waiting.
        if (daemon.basics.connection.try_kernel()).is_some_and(unmounting::is_waiting) {
            daemon.supervisor.flush_for_unmount();
        }
    }

    fn interrupt(&self, _: &Request, id: RequestId) -> Result<(), fuser::Errno> {
        // Programs expect EINTR only from a wait for a file lock. That request may be running, or still be queued.
        let daemon = self.daemon();
        daemon.locks.interrupt(id.0);
        daemon.admit(None, Admission::All, move |it| it.locks.interrupt(id.0));
        Ok(())
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let name = owned(name);
        let req = self.receive(request, "lookup", parent).about(&name);
        let own = (req.caller.is_own).then(|| req.look_up_own(&name));
        if let Some(entry) = own.flatten() {
            return reply.answer(Ok(entry), req.daemon.basics.filesystem.block_shift());
        }
        if name != b"." {
            return req.serve(reply, move |daemon, call| daemon.names.look_up(call, &name));
        }
        // The kernel looks "." up only to resolve an exported file handle whose inode it does not have.
        let (caller, number, reply) = (req.caller, req.number, req.accept(reply));
        if req.caller.is_own {
            return reply(Err(ENOENT));
        }
        req.admit(move |daemon| {
            daemon.spawn(Pool::Requests, move |daemon, owner| {
                daemon.basics.tasks.users.begin_request(owner, caller);
                reply(daemon.names.look_up_number(caller, owner, number));
            });
        });
    }

    fn forget(&self, _: &Request, node: INodeNo, lookups: u64) {
        let daemon = self.daemon();
        daemon.names.forget(number(&daemon, node), lookups);
        poll_for_request();
    }

    fn batch_forget(&self, _: &Request, nodes: &[Forget]) {
        let daemon = self.daemon();
        for node in nodes {
            daemon
                .names
                .forget(number(&daemon, node.ino()), node.nlookup());
        }
    }

    fn getattr(&self, request: &Request, node: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        if let Some(number) = behind_alias_inode(node.0) {
            let req = self.receive(request, "getattr", INodeNo(number));
            return req.serve(reply, move |daemon, call| {
                daemon.names.attributes_of_alias_inode(call, node.0)
            });
        }
        let req = self.receive(request, "getattr", node);
        if let Some(reply) = req.own_attributes(false, reply) {
            req.begin(reply, |daemon, call, reply| {
                daemon.names.attributes(call, false, reply)
            });
        }
    }

    fn setattr(
        &self,
        request: &Request,
        node: INodeNo,
        permissions: Option<u32>,
        uid: Option<u32>,
        gid: Option<u32>,
        size: Option<u64>,
        accessed: Option<TimeOrNow>,
        modified: Option<TimeOrNow>,
        changed: Option<SystemTime>,
        handle: Option<FileHandle>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<BsdFileFlags>,
        drops_privileges: bool,
        reply: ReplyAttr,
    ) {
        let mut req = self.modify(request, "setattr", node);
        let Some(reply) = req.own_attributes(true, reply) else {
            return;
        };
        if let Some(handle) = handle {
            req = req.on_handle(handle);
        }
        // A SETATTR has a ctime only if the kernel is writing back its cached timestamps. The daemon's timestamps are
        // newer.
        let modified = modified.filter(|_| changed.is_none());
        let names_a_time = [accessed, modified]
            .iter()
            .any(|time| matches!(time, Some(TimeOrNow::SpecificTime(_))));
        let now = fs_node_filesystem::for_mount::now();
        let [accessed, modified] = [accessed, modified].map(|time| Some(volume_time(time?, now)));
        let set = SetAttributes {
            permissions,
            uid,
            gid,
            size,
            accessed,
            modified,
        };
        let change = Change {
            set,
            names_a_time,
            drops_privileges,
            handle: handle.map(|it| it.0),
        };
        if size.is_some() {
            let req = req.with(Effect::Truncation);
            return req.queue(reply, |daemon, call, reply| {
                daemon.contents.truncate(call, change, reply)
            });
        }
        req.serve(reply, move |daemon, call| {
            let _pin = call.pin()?;
            daemon.contents.set_attributes(call, &change)?;
            daemon.contents.answer_change(call, &change)
        });
    }

    fn readlink(&self, request: &Request, node: INodeNo, reply: ReplyData) {
        let req = self.receive(request, "readlink", node);
        req.serve(reply, |_, call| {
            call.read(|fs, owner, number| fs.read_link(owner, number))
        });
    }

    fn mknod(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        device: u32,
        owner: Owner,
        reply: ReplyEntry,
    ) {
        let (major, minor) = (libc::major(device.into()), libc::minor(device.into()));
        let content = match mode & libc::S_IFMT {
            libc::S_IFCHR => Content::CharacterDevice(major, minor),
            libc::S_IFBLK => Content::BlockDevice(major, minor),
            libc::S_IFIFO => Content::Fifo,
            libc::S_IFSOCK => Content::Socket,
            _ => Content::Regular,
        };
        let (name, new) = (owned(name), new(content, mode, owner));
        let req = self.modify(request, "mknod", parent).about(&name);
        req.serve(reply, move |daemon, call| {
            daemon.names.make_child(call, Some(&name), &new, umask)
        });
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        owner: Owner,
        reply: ReplyEntry,
    ) {
        let (name, new) = (owned(name), new(Content::Directory, mode, owner));
        let req = self.modify(request, "mkdir", parent).about(&name);
        req.serve(reply, move |daemon, call| {
            daemon.names.make_child(call, Some(&name), &new, umask)
        });
    }

    fn symlink(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        owner: Owner,
        reply: ReplyEntry,
    ) {
        let (name, target) = (owned(name), owned(target.as_os_str()));
        let req = self.modify(request, "symlink", parent).about(&name);
        req.serve(reply, move |daemon, call| {
            daemon.names.make_child(
                call,
                Some(&name),
                &new(Content::Link(&target), 0o777, owner),
                0,
            )
        });
    }

    fn create(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        flags: i32,
        _: bool,
        owner: Owner,
        reply: ReplyCreate,
    ) {
        let (name, new) = (owned(name), new(Content::Regular, mode, owner));
        let req = self.modify(request, "create", parent).about(&name);
        let create = move |daemon: &Arc<Daemon>, call: Call, reply| {
            let reply = daemon.basics.life.before_stores(flags, reply);
            daemon
                .names
                .create(&call, Some(&name), &new, umask, flags, reply)
        };
        req.begin(reply, create);
    }

    fn tmpfile(
        &self,
        request: &Request,
        parent: INodeNo,
        mode: u32,
        umask: u32,
        flags: i32,
        _: bool,
        owner: Owner,
        reply: ReplyCreate,
    ) {
        let new = new(Content::Regular, mode, owner);
        let create = move |daemon: &Arc<Daemon>, call: Call, reply| {
            let reply = daemon.basics.life.before_stores(flags, reply);
            daemon.names.create(&call, None, &new, umask, flags, reply)
        };
        self.modify(request, "create", parent).begin(reply, create);
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = owned(name);
        let req = self.modify(request, "unlink", parent).about(&name);
        req.serve(reply, move |daemon, call| {
            daemon.names.remove(call, &name, false)
        });
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = owned(name);
        let req = self.modify(request, "rmdir", parent).about(&name);
        req.serve(reply, move |daemon, call| {
            daemon.names.remove(call, &name, true)
        });
    }

    fn rename(
        &self,
        request: &Request,
        old: INodeNo,
        from: &OsStr,
        new: INodeNo,
        to: &OsStr,
        flags: RenameFlags,
        whiteout: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let mode = match flags.bits() & !libc::RENAME_WHITEOUT {
            0 => Ok(RenameMode::Replace),
            libc::RENAME_NOREPLACE => Ok(RenameMode::NoReplace),
            libc::RENAME_EXCHANGE => Ok(RenameMode::Exchange),
            _ => Err(Errno(libc::EINVAL)),
        };
        let req = self.modify(request, "rename", old).about(from.as_bytes());
        let (from, new, to) = (owned(from), number(&req.daemon, new), owned(to));
        req.serve(reply, move |daemon, call| {
            let whiteout = whiteout.map(|Owner { uid, gid }| (uid, gid));
            daemon
                .names
                .rename(call, &from, (new, &to), (mode?, whiteout))
        });
    }

    fn link(
        &self,
        request: &Request,
        node: INodeNo,
        parent: INodeNo,
        name: &OsStr,
        reply: ReplyEntry,
    ) {
        let name = owned(name);
        let req = self.modify(request, "link", parent).about(&name);
        req.serve(reply, move |daemon, call| {
            daemon.names.link(call, node.0, &name)
        });
    }

    fn open(
        &self,
        request: &Request,
        node: INodeNo,
        OpenFlags(flags): OpenFlags,
        _: bool,
        reply: ReplyOpen,
    ) {
        let req = self.receive(request, "open", node);
        if req.caller.is_own && flags & libc::O_ACCMODE == NO_ACCESS {
            // This open has broken the file's leases. An error keeps inotify from reporting it.
            return reply.error(fuser::Errno::ENXIO);
        }
        if req.caller.is_own {
            let flags = FopenFlags::FOPEN_KEEP_CACHE | FopenFlags::FOPEN_DIRECT_IO;
            return reply.opened(FileHandle(OWN_HANDLE), flags | FopenFlags::FOPEN_NOFLUSH);
        }
        req.begin(reply, move |daemon, call, reply| {
            let reply = daemon.basics.life.before_stores(flags, reply);
            daemon.contents.open(&call, flags, reply)
        });
    }

    fn read(
        &self,
        request: &Request,
        node: INodeNo,
        handle: FileHandle,
        offset: u64,
        len: u32,
        OpenFlags(flags): OpenFlags,
        uncached: Option<LockOwner>,
        reply: ReplyData,
    ) {
        // The kernel names a lock owner only if a read or write bypasses its cache.
        let req = self.receive_read(request, node, uncached.is_some());
        let (bytes, bypasses) = (offset..offset + u64::from(len), bypasses_cache(handle.0));
        if let Err(errno) = req.check(handle) {
            return reply.answer(Err::<&[u8], _>(errno), 0);
        }
        if uncached.is_some() && (bypasses || req.daemon.basics.options.async_direct_io) {
            return req.queue_accepted(req.accept_async(reply), move |daemon, call, reply| {
                DirectRead::begin(&daemon.contents, call, bytes, (handle.0, flags), reply);
            });
        }
        if uncached.is_some() {
            // The buffer may consist of pinned pages of another file. If another node takes that file's glock, the data
            // in those pages is lost. An empty reply makes the kernel unpin them, and repeat the read through the page
            // cache, with page faults. The reads above cannot be repeated in this way, so they check their buffer
            // instead (`contents/buffers.rs`).
            req.daemon.basics.counters.requests.count("direct_read");
            return reply.data(&[]);
        }
        let req = req.with(Effect::Read);
        let pending = req.pending::<&[u8], _>(reply);
        let reader = Reader {
            thread: req.caller.thread(),
            request: req.caller.request,
            can_map: can_map(handle.0),
        };
        let reply = Box::new(|data: Result<&[u8], _>| pending.answer(data));
        let job = Job::Read(reader, bytes.clone(), reply);
        req.daemon
            .contents
            .submit(req.caller, node.0, file::Request::Read(bytes), job);
    }

    fn write(
        &self,
        request: &Request,
        node: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        how: WriteFlags,
        OpenFlags(flags): OpenFlags,
        uncached: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let write = WriteRequest {
            node,
            handle,
            offset,
            data,
            how,
            flags,
            is_cached: uncached.is_none(),
        };
        self.receive_write(request, &write, reply);
    }

    fn flush(
        &self,
        request: &Request,
        node: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        let req = self.receive(request, "flush", node);
        let (stale, reply) = (req.check_close(handle), req.accept(reply));
        let done = Box::new(move |result| reply(stale.and(result)));
        // Only a close that unlocks waits for the lease. It is queued without its id, so a kill cannot cancel it.
        let needs = match req.daemon.locks.holds(node.0, owner.0) {
            true => Admission::All,
            false => Admission::None,
        };
        (req.daemon).admit(None, needs, move |it| it.locks.flush(node.0, owner.0, done));
    }

    fn release(
        &self,
        _: &Request,
        node: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        let daemon = self.daemon();
        if handle.0 != OWN_HANDLE {
            daemon.basics.counters.requests.count("release");
            daemon.admit(None, Admission::All, move |it| {
                it.contents.release(node.0, handle.0)
            });
        }
        reply.ok();
        poll_for_request();
    }

    fn fsync(
        &self,
        request: &Request,
        node: INodeNo,
        handle: FileHandle,
        _: bool,
        reply: ReplyEmpty,
    ) {
        let req = self.receive(request, "fsync", node);
        req.on_handle(handle).serve(reply, move |daemon, call| {
            daemon
                .contents
                .step(&call.inode, file::Input::Synced(call.caller.thread()));
            call.fsync(handle.0)
        });
    }

    fn fsyncdir(
        &self,
        request: &Request,
        node: INodeNo,
        handle: FileHandle,
        _: bool,
        reply: ReplyEmpty,
    ) {
        let req = self.receive(request, "fsyncdir", node);
        req.on_handle(handle)
            .serve(reply, move |_, call| call.fsync_directory(handle.0));
    }

    fn syncfs(&self, request: &Request, node: INodeNo, reply: ReplyEmpty) {
        let req = self.receive(request, "syncfs", node);
        if req.caller.is_own {
            // This own call only starts the write-backs of mapped pages.
            return reply.ok();
        }
        // This needs no admission, because a paused mount usually has nothing to flush.
        req.daemon.supervisor.syncfs(req.caller, req.accept(reply));
    }

    fn opendir(&self, request: &Request, node: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let mut req = self.receive(request, "opendir", node);
        req.refused = Refused::OpenDirectory;
        // On a shared volume, listings are not cached: the kernel fills that cache after the reply, and may miss an
        // invalidation.
        match node {
            _ if !req.daemon.basics.is_shared => reply.error(fuser::Errno::ENOSYS),
            INodeNo::ROOT => reply.answer(Ok(Directory(req.daemon.contents.new_handle())), 0),
            _ => req.serve(reply, |daemon, call| daemon.contents.open_directory(call)),
        }
    }

    fn releasedir(
        &self,
        _: &Request,
        node: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.daemon().contents.release_directory(node.0, handle.0);
        reply.ok();
        poll_for_request();
    }

    fn readdir(
        &self,
        request: &Request,
        node: INodeNo,
        _: FileHandle,
        cookie: u64,
        reply: ReplyDirectory,
    ) {
        let names_max = reply.remaining_capacity() / LISTED_BYTES_MIN;
        let req = self.receive(request, "readdir", node);
        req.serve(reply, move |daemon, call| {
            daemon.names.list(call, cookie, names_max)
        });
    }

    fn statfs(&self, request: &Request, node: INodeNo, reply: ReplyStatfs) {
        let req = self.receive(request, "statfs", node);
        if req.caller.is_own {
            // This own call only shows that the daemon has read all earlier requests, so the numbers do not matter.
            let shift = req.daemon.basics.filesystem.block_shift();
            return reply.answer(Ok(StatfsChange::default()), shift);
        }
        req.serve(reply, |_, call| Ok(call.filesystem().statfs(call.owner)?));
    }

    fn getxattr(
        &self,
        request: &Request,
        node: INodeNo,
        name: &OsStr,
        room: u32,
        reply: ReplyXattr,
    ) {
        let mut req = self.receive(request, "getxattr", node);
        req.refused = Refused::Attribute;
        if req.caller.is_own {
            // The kernel does not cache this error as an ACL, and goes on to check the daemon's capabilities.
            return reply.error(fuser::Errno::EACCES);
        }
        let name = owned(name);
        req.serve(reply, move |_, call| Ok((call.extended(&name)?, room)));
    }

    fn listxattr(&self, request: &Request, node: INodeNo, room: u32, reply: ReplyXattr) {
        let req = self.receive(request, "listxattr", node);
        req.serve(reply, move |_, call| Ok((call.list_extended()?, room)));
    }

    fn setxattr(
        &self,
        request: &Request,
        node: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: i32,
        _: u32,
        reply: ReplyEmpty,
    ) {
        let mode = match flags {
            libc::XATTR_CREATE => SetMode::Create,
            libc::XATTR_REPLACE => SetMode::Replace,
            _ => SetMode::Any,
        };
        let (name, value) = (owned(name), value.to_vec());
        let req = self.modify(request, "setxattr", node);
        req.serve(reply, move |_, call| {
            call.set_extended(&name, Some(&value), mode)
        });
    }

    fn removexattr(&self, request: &Request, node: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = owned(name);
        let req = self.modify(request, "removexattr", node);
        req.serve(reply, move |_, call| {
            call.set_extended(&name, None, SetMode::Any)
        });
    }

    fn getlk(
        &self,
        request: &Request,
        node: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        first: u64,
        last: u64,
        kind: i32,
        pid: u32,
        reply: ReplyLock,
    ) {
        let req = self.receive(request, "getlk", node).on_handle(handle);
        let mut lock = req.lock(handle, owner, kind, pid);
        (lock.first, lock.last) = (first, last);
        req.lock_with(req.accept(reply), |locks, done| locks.test(lock, done));
    }

    fn setlk(
        &self,
        request: &Request,
        node: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        first: u64,
        last: u64,
        kind: i32,
        pid: u32,
        wait: bool,
        reply: ReplyEmpty,
    ) {
        let req = self.receive(request, "setlk", node);
        let mut lock = req.lock(handle, owner, kind, pid);
        (lock.first, lock.last, lock.wait) = (first, last, wait);
        req.set_lock(lock, reply, FileLocks::set);
    }

    fn flock(
        &self,
        request: &Request,
        node: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        kind: i32,
        pid: u32,
        wait: bool,
        reply: ReplyEmpty,
    ) {
        let req = self.receive(request, "flock", node);
        let mut lock = req.lock(handle, owner, kind, pid);
        lock.wait = wait;
        req.set_lock(lock, reply, FileLocks::flock);
    }

    fn ioctl(
        &self,
        request: &Request,
        node: INodeNo,
        _: FileHandle,
        _: IoctlFlags,
        command: u32,
        input: &[u8],
        _: u32,
        reply: ReplyIoctl,
    ) {
        let input = input.to_vec();
        let req = self.modify(request, "ioctl", node);
        req.serve(reply, move |daemon, call| {
            daemon.ioctls.serve(call, command, &input)
        });
    }

    fn poll(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: PollNotifier,
        _: PollEvents,
        _: PollFlags,
        reply: ReplyPoll,
    ) {
        // io_uring polls a file before it reads, so its reads are possible from now on.
        note_poll();
        // The kernel then treats all files as ready, and never asks again.
        reply.error(fuser::Errno::ENOSYS);
    }

    fn fallocate(
        &self,
        request: &Request,
        node: INodeNo,
        handle: FileHandle,
        offset: u64,
        len: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        let req = self.modify(request, "fallocate", node).on_handle(handle);
        req.queue(reply, move |daemon, call, reply| {
            daemon
                .contents
                .fallocate(call, offset..offset + len, mode, handle.0, reply);
        });
    }

    fn lseek(
        &self,
        request: &Request,
        node: INodeNo,
        _: FileHandle,
        offset: i64,
        whence: i32,
        reply: ReplyLseek,
    ) {
        let req = self.receive(request, "lseek", node);
        req.serve(reply, move |daemon, call| {
            daemon
                .contents
                .seek(call, offset, whence == libc::SEEK_HOLE)
        });
    }
}

fn owned(name: &OsStr) -> Vec<u8> {
    name.as_bytes().to_vec()
}

const fn new(content: Content<'_>, mode: u32, Owner { uid, gid }: Owner) -> New<'_> {
    New {
        content,
        permissions: mode & 0o7777,
        uid,
        gid,
    }
}
