//! Decodes the kernel's requests, and passes each to the thread that may serve it.
//!
//! The kernel does three things itself after ENOSYS. It opens directories, and caches their listings. It serves
//! `statx` from GETATTR, which has all that gfs2 stores. It serves `copy_file_range` through its pages.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use fs_core::gfs2::attribute::SetMode;
use fs_core::gfs2::namespace::{Content, New, RenameMode};
use fuser::{
    BsdFileFlags, FileHandle, INodeNo, InitFlags, IoctlFlags, KernelConfig, LockOwner, OpenFlags,
    Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry,
    ReplyIoctl, ReplyLock, ReplyLseek, ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr, Request,
    RequestId, TimeOrNow, WriteFlags,
};

use super::answers::{Answer, volume_time};
use crate::advisory::LockKind;
use crate::mount::caller::Caller;
use crate::mount::daemon::{Call, Daemon, WOULD_WAIT};
use crate::mount::files::must_sync;
use crate::mount::inodes::{Errno, Job, Reply, Write};
use crate::mount::locks::LockRequest;
use crate::vfs::{SetAttributes, WriteKind};

/// Linux 6.1 has all of these. Two others must stay off: with `WRITEBACK_CACHE` the kernel ignores another node's
/// size, and with `ASYNC_DIO` it takes the empty answer to a direct read for the end of the file.
const CAPABILITIES: InitFlags = InitFlags::FUSE_PARALLEL_DIROPS
    .union(InitFlags::FUSE_EXPLICIT_INVAL_DATA)
    .union(InitFlags::FUSE_HANDLE_KILLPRIV_V2)
    .union(InitFlags::FUSE_POSIX_LOCKS)
    .union(InitFlags::FUSE_FLOCK_LOCKS)
    .union(InitFlags::FUSE_POSIX_ACL)
    .union(InitFlags::FUSE_DONT_MASK)
    .union(InitFlags::FUSE_CACHE_SYMLINKS)
    .union(InitFlags::FUSE_HAS_IOCTL_DIR);

/// The kernel's default limit.
const WRITE_BYTES_MAX: u32 = 1 << 20;
/// The smallest entry of a listing.
const LISTED_BYTES_MIN: usize = 32;

pub(super) struct Requests(pub(super) Arc<Daemon>);

impl Requests {
    fn number(&self, node: INodeNo) -> u64 {
        if node == INodeNo::ROOT {
            self.0.filesystem.root()
        } else {
            node.0
        }
    }

    /// Counts a request, and returns the function that answers it.
    fn accept<T>(&self, kind: &'static str, reply: impl Answer<T>) -> Reply<T> {
        self.0.counters.requests.count(kind);
        let shift = self.0.filesystem.block_shift();
        Box::new(move |result| reply.answer(result, shift))
    }

    /// Hands a request and its reply to a thread that may wait.
    fn begin<T: 'static>(
        &self,
        kind: &'static str,
        node: INodeNo,
        reply: impl Answer<T>,
        work: impl FnOnce(Call, Reply<T>) + Send + 'static,
    ) {
        let reply = self.accept(kind, reply);
        match self.0.call(self.number(node)) {
            Ok(call) => call.spawn(|call| work(call, reply)),
            Err(errno) => reply(Err(errno)),
        }
    }

    fn serve<T: 'static>(
        &self,
        kind: &'static str,
        node: INodeNo,
        reply: impl Answer<T>,
        work: impl FnOnce(&Call) -> Result<T, Errno> + Send + 'static,
    ) {
        self.begin(kind, node, reply, |call, reply| reply(work(&call)));
    }

    /// Serves a request on this thread if its glocks are cached, which saves waking another.
    fn serve_cached<T: 'static>(
        &self,
        node: INodeNo,
        reply: Reply<T>,
        work: impl Fn(&Call) -> Result<T, Errno> + Send + 'static,
    ) {
        match self
            .0
            .call(self.number(node))
            .map(|call| (work(&call), call))
        {
            Ok((Err(WOULD_WAIT), call)) => call.spawn(move |call| reply(work(&call))),
            tried => reply(tried.and_then(|(result, _)| result)),
        }
    }

    fn resize<T: 'static>(
        &self,
        kind: &'static str,
        node: INodeNo,
        reply: impl Answer<T>,
        work: impl FnOnce(&Call) -> Result<T, Errno> + Send + 'static,
    ) {
        let reply = self.accept(kind, reply);
        match self.0.call(node.0) {
            Ok(call) => call.resize(work, reply),
            Err(errno) => reply(Err(errno)),
        }
    }

    fn accept_lock<T: 'static>(
        &self,
        kind: &'static str,
        reply: impl Answer<T>,
    ) -> Box<dyn FnOnce(Result<T, i32>) + Send> {
        let reply = self.accept(kind, reply);
        Box::new(|result| reply(result.map_err(Errno)))
    }

    /// Describes a lock on a whole file that does not wait.
    fn lock(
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

    fn create_file(
        &self,
        parent: INodeNo,
        name: Option<Vec<u8>>,
        new: New<'static>,
        umask: u32,
        flags: i32,
        reply: ReplyCreate,
    ) {
        self.begin("create", parent, reply, move |call, reply| {
            let reply: Reply<_> = Box::new(move |made| reply(made.map(|made| (made, flags))));
            call.create(name.as_deref(), &new, umask, flags, reply);
        });
    }
}

impl fuser::Filesystem for Requests {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let added = config.add_capabilities(CAPABILITIES);
        added.map_err(|missing| {
            io::Error::other(format!(
                "the kernel lacks {missing:?}; use Linux 6.1 or later"
            ))
        })?;
        // Read-ahead that waits for a glock shares this quota with the write-back that an invalidation waits for.
        config.set_max_background(u16::MAX).expect("it is not 0");
        config
            .set_max_write(WRITE_BYTES_MAX)
            .expect("it is in range");
        Ok(())
    }

    fn interrupt(&self, _: &Request, id: RequestId) -> Result<(), fuser::Errno> {
        // Programs expect EINTR only from a wait for a file lock.
        self.0.locks.interrupt(id.0);
        Ok(())
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let name = owned(name);
        let caller = caller(request);
        let (daemon, reply) = (Arc::clone(&self.0), self.accept("lookup", reply));
        let reply: Reply<_> = Box::new(move |found| daemon.answer_lookup(caller, found, reply));
        self.serve_cached(parent, reply, move |call| call.look_up(&name));
    }

    fn forget(&self, _: &Request, node: INodeNo, lookups: u64) {
        self.0.forget(self.number(node), lookups);
    }

    fn getattr(&self, request: &Request, node: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let reply = self.accept("getattr", reply);
        let caller = caller(request);
        let call = match self.0.call(self.number(node)) {
            Ok(call) if call.size_needs_loan() => return call.attributes_under_loan(caller, reply),
            Ok(call) => call,
            Err(errno) => return reply(Err(errno)),
        };
        // The file may go to another node while this request waits.
        let reply: Reply<_> = Box::new(move |read| match call.size_needs_loan() {
            true => call.attributes_under_loan(caller, reply),
            false => reply(read),
        });
        self.serve_cached(node, reply, Call::attributes);
    }

    fn setattr(
        &self,
        _: &Request,
        node: INodeNo,
        permissions: Option<u32>,
        uid: Option<u32>,
        gid: Option<u32>,
        size: Option<u64>,
        accessed: Option<TimeOrNow>,
        modified: Option<TimeOrNow>,
        _: Option<SystemTime>,
        handle: Option<FileHandle>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<BsdFileFlags>,
        drops_privileges: bool,
        reply: ReplyAttr,
    ) {
        let names_a_time = [accessed, modified]
            .iter()
            .any(|time| matches!(time, Some(TimeOrNow::SpecificTime(_))));
        let now = crate::volume::now();
        let [accessed, modified] = [accessed, modified].map(|time| Some(volume_time(time?, now)));
        let set = SetAttributes {
            permissions,
            uid,
            gid,
            size,
            accessed,
            modified,
        };
        // The kernel applies this answer even after an invalidation, so it must not be cached on a shared volume.
        let work = move |call: &Call| {
            let dinode = call.set_attributes(&set, names_a_time, drops_privileges)?;
            handle.map_or(Ok(()), |handle| call.sync_for(handle.0))?;
            Ok((dinode, !call.daemon.is_shared))
        };
        match size {
            Some(_) => self.resize("setattr", node, reply, work),
            None => self.serve("setattr", node, reply, work),
        }
    }

    fn readlink(&self, _: &Request, node: INodeNo, reply: ReplyData) {
        self.serve("readlink", node, reply, |call| {
            call.read(|fs, owner, number| fs.read_link(owner, number))
        });
    }

    fn mknod(
        &self,
        _: &Request,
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
        self.serve("mknod", parent, reply, move |call| {
            call.make_child(Some(&name), &new, umask)
        });
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        owner: Owner,
        reply: ReplyEntry,
    ) {
        let (name, new) = (owned(name), new(Content::Directory, mode, owner));
        self.serve("mkdir", parent, reply, move |call| {
            call.make_child(Some(&name), &new, umask)
        });
    }

    fn symlink(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        owner: Owner,
        reply: ReplyEntry,
    ) {
        let (name, target) = (owned(name), owned(target.as_os_str()));
        self.serve("symlink", parent, reply, move |call| {
            call.make_child(Some(&name), &new(Content::Link(&target), 0o777, owner), 0)
        });
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        flags: i32,
        _: bool,
        owner: Owner,
        reply: ReplyCreate,
    ) {
        let new = new(Content::Regular, mode, owner);
        self.create_file(parent, Some(owned(name)), new, umask, flags, reply);
    }

    fn tmpfile(
        &self,
        _: &Request,
        parent: INodeNo,
        mode: u32,
        umask: u32,
        flags: i32,
        _: bool,
        owner: Owner,
        reply: ReplyCreate,
    ) {
        let new = new(Content::Regular, mode, owner);
        self.create_file(parent, None, new, umask, flags, reply);
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = owned(name);
        self.serve("unlink", parent, reply, move |call| {
            call.remove(&name, false)
        });
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = owned(name);
        self.serve("rmdir", parent, reply, move |call| call.remove(&name, true));
    }

    fn rename(
        &self,
        _: &Request,
        old: INodeNo,
        from: &OsStr,
        new: INodeNo,
        to: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let mode = match flags.bits() {
            0 => Ok(RenameMode::Replace),
            libc::RENAME_NOREPLACE => Ok(RenameMode::NoReplace),
            libc::RENAME_EXCHANGE => Ok(RenameMode::Exchange),
            _ => Err(Errno(libc::EINVAL)),
        };
        let (from, new, to) = (owned(from), self.number(new), owned(to));
        self.serve("rename", old, reply, move |call| {
            call.move_child(&from, (new, &to), mode?)
        });
    }

    fn link(&self, _: &Request, node: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let name = owned(name);
        self.serve("link", parent, reply, move |call| call.link(node.0, &name));
    }

    fn open(
        &self,
        _: &Request,
        node: INodeNo,
        OpenFlags(flags): OpenFlags,
        _: bool,
        reply: ReplyOpen,
    ) {
        self.begin("open", node, reply, move |call, reply| {
            call.open(
                flags,
                Box::new(move |handle| reply(handle.map(|handle| (handle, flags)))),
            );
        });
    }

    fn read(
        &self,
        _: &Request,
        node: INodeNo,
        _: FileHandle,
        offset: u64,
        len: u32,
        _: OpenFlags,
        direct: Option<LockOwner>,
        reply: ReplyData,
    ) {
        if direct.is_some() {
            // The buffer may be pinned pages of another file, which an invalidation takes away with the data in them.
            // After an empty answer the kernel unpins them, and copies from its cache with ordinary page faults.
            return self.accept("direct_read", reply)(Ok(Vec::new()));
        }
        self.0.counters.requests.count("read");
        let bytes = offset..offset + u64::from(len);
        self.0.submit(
            node.0,
            Job::Read(bytes, Box::new(|data| reply.answer(data, 0))),
        );
    }

    fn write(
        &self,
        _: &Request,
        node: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        how: WriteFlags,
        OpenFlags(flags): OpenFlags,
        uncached: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let (name, kind) = if how.contains(WriteFlags::FUSE_WRITE_CACHE) {
            ("write_back", WriteKind::WriteBack)
        } else if must_sync(handle.0, flags) {
            ("write", WriteKind::Durable)
        } else if flags & libc::O_DIRECT != 0 {
            ("direct_write", WriteKind::Direct)
        } else {
            ("write", WriteKind::Buffered)
        };
        let write = Write {
            offset,
            data: data.to_vec(),
            kind,
            cached: uncached.is_none(),
            append: flags & libc::O_APPEND != 0,
            drops_privileges: how.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID),
        };
        self.0
            .submit(node.0, Job::Write(write, self.accept(name, reply)));
    }

    fn flush(
        &self,
        _: &Request,
        node: INodeNo,
        _: FileHandle,
        owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        self.0
            .locks
            .flush(node.0, owner.0, self.accept_lock("flush", reply));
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
        self.0.release(node.0, handle.0);
        self.accept("release", reply)(Ok(()));
    }

    fn fsync(&self, _: &Request, node: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.serve("fsync", node, reply, Call::fsync);
    }

    fn fsyncdir(&self, _: &Request, node: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.serve("fsyncdir", node, reply, |call| {
            Ok(call.filesystem().commit()?)
        });
    }

    fn syncfs(&self, _: &Request, node: INodeNo, reply: ReplyEmpty) {
        self.serve("syncfs", node, reply, |call| {
            Ok(call.filesystem().sync_all()?)
        });
    }

    fn opendir(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        reply.error(fuser::Errno::ENOSYS);
    }

    fn readdir(
        &self,
        _: &Request,
        node: INodeNo,
        _: FileHandle,
        cookie: u64,
        reply: ReplyDirectory,
    ) {
        let names_max = reply.remaining_capacity() / LISTED_BYTES_MIN;
        self.serve("readdir", node, reply, move |call| {
            call.list(cookie, names_max)
        });
    }

    fn statfs(&self, _: &Request, node: INodeNo, reply: ReplyStatfs) {
        self.serve("statfs", node, reply, |call| {
            Ok(call.filesystem().numbers(call.owner)?)
        });
    }

    fn getxattr(&self, _: &Request, node: INodeNo, name: &OsStr, room: u32, reply: ReplyXattr) {
        let name = owned(name);
        self.serve_cached(node, self.accept("getxattr", reply), move |call| {
            Ok((call.extended(&name)?, room))
        });
    }

    fn listxattr(&self, request: &Request, node: INodeNo, room: u32, reply: ReplyXattr) {
        let caller = caller(request);
        self.serve("listxattr", node, reply, move |call| {
            Ok((call.list_extended(caller)?, room))
        });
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
        let (caller, name, value) = (caller(request), owned(name), value.to_vec());
        self.serve("setxattr", node, reply, move |call| {
            call.set_extended(caller, &name, Some(&value), mode)
        });
    }

    fn removexattr(&self, request: &Request, node: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let (caller, name) = (caller(request), owned(name));
        self.serve("removexattr", node, reply, move |call| {
            call.set_extended(caller, &name, None, SetMode::Any)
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
        let mut lock = self.lock(request, (node, handle), owner, kind, pid);
        (lock.first, lock.last) = (first, last);
        self.0.locks.test(lock, self.accept_lock("getlk", reply));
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
        let mut lock = self.lock(request, (node, handle), owner, kind, pid);
        (lock.first, lock.last, lock.wait) = (first, last, wait);
        self.0.locks.set(lock, self.accept_lock("setlk", reply));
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
        let mut lock = self.lock(request, (node, handle), owner, kind, pid);
        lock.wait = wait;
        self.0.locks.flock(lock, self.accept_lock("flock", reply));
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
        let (caller, input) = (caller(request), input.to_vec());
        self.serve("ioctl", node, reply, move |call| {
            call.ioctl(caller, command, &input)
        });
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
        let caller = caller(request);
        let work = move |call: &Call| {
            if !caller.is_root() {
                call.drop_privileges(caller)?;
            }
            call.fallocate(offset..offset + len, mode)?;
            call.sync_for(handle.0)
        };
        self.resize("fallocate", node, reply, work);
    }

    fn lseek(
        &self,
        _: &Request,
        node: INodeNo,
        _: FileHandle,
        offset: i64,
        whence: i32,
        reply: ReplyLseek,
    ) {
        self.serve("lseek", node, reply, move |call| {
            call.seek(offset, whence == libc::SEEK_HOLE)
        });
    }
}

fn owned(name: &OsStr) -> Vec<u8> {
    name.as_bytes().to_vec()
}

fn caller(request: &Request) -> Caller {
    Caller {
        uid: request.uid(),
        gid: request.gid(),
        pid: request.pid(),
    }
}

const fn new(content: Content<'_>, mode: u32, Owner { uid, gid }: Owner) -> New<'_> {
    New {
        content,
        permissions: mode & 0o7777,
        uid,
        gid,
    }
}
