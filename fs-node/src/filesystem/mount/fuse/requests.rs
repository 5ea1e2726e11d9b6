//! Decodes the kernel's requests, and passes each to the thread that may serve it.
//!
//! The kernel does three things itself after ENOSYS. Without other nodes it opens directories, and caches their
//! listings. It serves `statx` from GETATTR, which has all that gfs2 stores. It serves `copy_file_range` through its
//! pages.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::SystemTime;

use fs_core::gfs2::attribute::SetMode;
use fs_core::gfs2::namespace::{Content, New, RenameMode};
use fuser::{
    BsdFileFlags, FileHandle, FopenFlags, INodeNo, InitFlags, IoctlFlags, KernelConfig, LockOwner,
    OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty,
    ReplyEntry, ReplyIoctl, ReplyLock, ReplyLseek, ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr,
    Request, RequestId, TimeOrNow, Version, WriteFlags,
};

use super::answers::{Answer, volume_time};
use super::dispatch::{Requests, caller};
use super::notify::Abilities;
use crate::filesystem::mount::caller::Caller;
use crate::filesystem::mount::daemon::Call;
use crate::filesystem::mount::files::{asks_for_sync, bypasses_cache, must_sync};
use crate::filesystem::mount::inodes::{ENOENT, Errno, Job, Write};
use crate::filesystem::mount::own_calls::OWN_HANDLE;
use crate::filesystem::vfs::{SetAttributes, WriteKind};

/// Linux 6.1 has all of these. With `WRITEBACK_CACHE` the kernel would ignore another node's size. `ASYNC_DIO` is an
/// option, because the kernel then takes the empty answer to a direct read for the end of the file.
const CAPABILITIES: InitFlags = InitFlags::FUSE_PARALLEL_DIROPS
    .union(InitFlags::FUSE_EXPLICIT_INVAL_DATA)
    .union(InitFlags::FUSE_HANDLE_KILLPRIV_V2)
    .union(InitFlags::FUSE_POSIX_LOCKS)
    .union(InitFlags::FUSE_FLOCK_LOCKS)
    .union(InitFlags::FUSE_POSIX_ACL)
    .union(InitFlags::FUSE_DONT_MASK)
    .union(InitFlags::FUSE_CACHE_SYMLINKS)
    .union(InitFlags::FUSE_EXPORT_SUPPORT)
    .union(InitFlags::FUSE_HAS_IOCTL_DIR);

/// The kernel's default limit.
const WRITE_BYTES_MAX: u32 = 1 << 20;
/// The smallest entry of a listing.
const LISTED_BYTES_MIN: usize = 32;

impl fuser::Filesystem for Requests {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let mut needed = CAPABILITIES;
        needed.set(InitFlags::FUSE_ASYNC_DIO, self.0.options.async_direct_io);
        let added = config.add_capabilities(needed);
        added.map_err(|missing| {
            io::Error::other(format!(
                "the kernel lacks {missing:?}; use Linux 6.1 or later"
            ))
        })?;
        let mapping = config.add_capabilities(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP);
        self.0.abilities.get_or_init(|| Abilities {
            maps_any_handle: mapping.is_ok(),
            expires_names: config
                .capabilities()
                .contains(InitFlags::FUSE_HAS_EXPIRE_ONLY),
            awaits_write_backs: config.kernel_abi() >= Version(7, 44),
        });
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
        let (name, caller) = (owned(name), caller(request));
        if name != b"." {
            return self.serve_cached(request, "lookup", parent, reply, move |call| {
                call.look_up(&name)
            });
        }
        // Only a file handle asks for this name, of an inode that the kernel does not have.
        let (number, reply) = (self.number(parent), self.accept(request, "lookup", reply));
        match self.0.own_calls.of(caller) {
            Some(_) => reply(Err(ENOENT)),
            None => self.0.spawn(&self.0.requests, move |daemon, owner| {
                reply(daemon.look_up_number(caller, owner, number));
            }),
        }
    }

    fn forget(&self, _: &Request, node: INodeNo, lookups: u64) {
        self.0.forget(self.number(node), lookups);
    }

    fn getattr(&self, request: &Request, node: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        if let Some(reply) = self.own_attributes(request, node, reply) {
            self.serve_cached(request, "getattr", node, reply, Call::attributes);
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
        _: Option<SystemTime>,
        handle: Option<FileHandle>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<BsdFileFlags>,
        drops_privileges: bool,
        reply: ReplyAttr,
    ) {
        let Some(reply) = self.own_attributes(request, node, reply) else {
            return;
        };
        let names_a_time = [accessed, modified]
            .iter()
            .any(|time| matches!(time, Some(TimeOrNow::SpecificTime(_))));
        let now = crate::filesystem::volume::now();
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
            let _pin = call.pin()?;
            call.set_attributes(&set, names_a_time, drops_privileges)?;
            handle.map_or(Ok(()), |handle| call.sync_for(handle.0))?;
            Ok((
                call.impose_attributes(size.is_some())?,
                !call.daemon.is_shared,
            ))
        };
        match size {
            Some(_) => self.queue(request, "setattr", node, reply, |call, reply| {
                call.resize(work, reply);
            }),
            None => self.serve(request, "setattr", node, reply, work),
        }
    }

    fn readlink(&self, request: &Request, node: INodeNo, reply: ReplyData) {
        self.serve(request, "readlink", node, reply, |call| {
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
        self.serve(request, "mknod", parent, reply, move |call| {
            call.make_child(Some(&name), &new, umask)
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
        self.serve(request, "mkdir", parent, reply, move |call| {
            call.make_child(Some(&name), &new, umask)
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
        self.serve(request, "symlink", parent, reply, move |call| {
            call.make_child(Some(&name), &new(Content::Link(&target), 0o777, owner), 0)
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
        let new = new(Content::Regular, mode, owner);
        self.create_file(
            request,
            parent,
            Some(owned(name)),
            new,
            (umask, flags),
            reply,
        );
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
        self.create_file(request, parent, None, new, (umask, flags), reply);
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = owned(name);
        self.serve(request, "unlink", parent, reply, move |call| {
            call.remove(&name, false)
        });
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = owned(name);
        self.serve(request, "rmdir", parent, reply, move |call| {
            call.remove(&name, true)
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
        let (from, new, to) = (owned(from), self.number(new), owned(to));
        self.serve(request, "rename", old, reply, move |call| {
            let whiteout = whiteout.map(|Owner { uid, gid }| (uid, gid));
            call.move_child(&from, (new, &to), (mode?, whiteout))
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
        self.serve(request, "link", parent, reply, move |call| {
            call.link(node.0, &name)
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
        if self.is_own(request) {
            let flags = FopenFlags::FOPEN_KEEP_CACHE | FopenFlags::FOPEN_DIRECT_IO;
            return reply.opened(FileHandle(OWN_HANDLE), flags | FopenFlags::FOPEN_NOFLUSH);
        }
        self.begin(request, "open", node, reply, move |call, reply| {
            call.open(flags, reply);
        });
    }

    fn read(
        &self,
        request: &Request,
        node: INodeNo,
        handle: FileHandle,
        offset: u64,
        len: u32,
        _: OpenFlags,
        direct: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let bypasses = bypasses_cache(handle.0);
        let past_cache = move |call: &Call| call.read_past_cache(offset, len as usize, bypasses);
        if direct.is_some() && self.0.options.async_direct_io {
            return self.queue_direct(request, "direct_read", node, reply, |call, reply| {
                call.spawn(move |call| reply(past_cache(&call)));
            });
        }
        if direct.is_some() && bypasses {
            return self.serve(request, "direct_read", node, reply, past_cache);
        }
        if direct.is_some() {
            // The buffer may be pinned pages of another file, which an invalidation takes away with the data in them.
            // After an empty answer the kernel unpins them, and copies from its cache with ordinary page faults.
            self.0.counters.requests.count("direct_read");
            return reply.data(&[]);
        }
        self.0.counters.requests.count("read");
        let bytes = offset..offset + u64::from(len);
        self.0.submit_for(
            request.pid(),
            node.0,
            Job::Read(bytes, Box::new(|data| reply.answer(data, 0))),
        );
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
        let is_async =
            self.0.options.async_direct_io && uncached.is_some() && flags & libc::O_APPEND == 0;
        let (name, kind) = if how.contains(WriteFlags::FUSE_WRITE_CACHE) {
            ("write_back", WriteKind::WriteBack)
        } else if must_sync(handle.0, flags) || is_async && asks_for_sync(flags) {
            ("write", WriteKind::Durable)
        } else if flags & libc::O_DIRECT != 0 {
            ("direct_write", WriteKind::Direct)
        } else {
            ("write", WriteKind::Buffered)
        };
        // A write-back runs in the background, so it says nothing about the thread that began it.
        let caller = match kind {
            WriteKind::WriteBack => Caller::default(),
            _ => caller(request),
        };
        let write = Write {
            caller,
            offset,
            data: data.to_vec(),
            kind,
            cached: uncached.is_none(),
            append: flags & libc::O_APPEND != 0,
            drops_privileges: how.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID),
        };
        if is_async && kind != WriteKind::WriteBack {
            return self.queue_direct(request, name, node, reply, |call, reply| {
                call.write_past_cache(write, reply);
            });
        }
        self.0.submit_for(
            caller.pid,
            node.0,
            Job::Write(write, self.accept_from(caller, name, reply)),
        );
    }

    fn flush(
        &self,
        request: &Request,
        node: INodeNo,
        _: FileHandle,
        owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        self.0
            .locks
            .flush(node.0, owner.0, self.accept_lock(request, "flush", reply));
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
        if handle.0 != OWN_HANDLE {
            self.0.counters.requests.count("release");
            self.0.release(node.0, handle.0);
        }
        reply.ok();
    }

    fn fsync(&self, request: &Request, node: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.serve(request, "fsync", node, reply, Call::fsync);
    }

    fn fsyncdir(
        &self,
        request: &Request,
        node: INodeNo,
        _: FileHandle,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.serve(request, "fsyncdir", node, reply, |call| {
            Ok(call.filesystem().commit()?)
        });
    }

    fn syncfs(&self, request: &Request, node: INodeNo, reply: ReplyEmpty) {
        self.serve(request, "syncfs", node, reply, |call| {
            Ok(call.filesystem().sync_all()?)
        });
    }

    fn opendir(&self, request: &Request, node: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        // The kernel fills its cache of a listing after the answer, when an invalidation may have come and gone.
        match node {
            _ if !self.0.is_shared => reply.error(fuser::Errno::ENOSYS),
            INodeNo::ROOT => reply.answer(Ok(()), 0),
            _ => self.serve_cached(request, "opendir", node, reply, Call::open_directory),
        }
    }

    fn releasedir(
        &self,
        _: &Request,
        node: INodeNo,
        _: FileHandle,
        _: OpenFlags,
        reply: ReplyEmpty,
    ) {
        if let Some(inode) = self.0.inodes.get(node.0) {
            inode.state().pins.pop();
        }
        reply.ok();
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
        self.serve(request, "readdir", node, reply, move |call| {
            call.list(cookie, names_max)
        });
    }

    fn statfs(&self, request: &Request, node: INodeNo, reply: ReplyStatfs) {
        self.serve(request, "statfs", node, reply, |call| {
            Ok(call.filesystem().numbers(call.owner)?)
        });
    }

    fn getxattr(
        &self,
        request: &Request,
        node: INodeNo,
        name: &OsStr,
        room: u32,
        reply: ReplyXattr,
    ) {
        if self.is_own(request) {
            // The kernel caches no error, and goes on to the daemon's capabilities.
            return reply.error(fuser::Errno::EACCES);
        }
        let name = owned(name);
        self.serve_cached(request, "getxattr", node, reply, move |call| {
            Ok((call.extended(&name)?, room))
        });
    }

    fn listxattr(&self, request: &Request, node: INodeNo, room: u32, reply: ReplyXattr) {
        self.serve(request, "listxattr", node, reply, move |call| {
            Ok((call.list_extended()?, room))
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
        let (name, value) = (owned(name), value.to_vec());
        self.serve(request, "setxattr", node, reply, move |call| {
            call.set_extended(&name, Some(&value), mode)
        });
    }

    fn removexattr(&self, request: &Request, node: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = owned(name);
        self.serve(request, "removexattr", node, reply, move |call| {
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
        let mut lock = self.lock(request, (node, handle), owner, kind, pid);
        (lock.first, lock.last) = (first, last);
        self.0
            .locks
            .test(lock, self.accept_lock(request, "getlk", reply));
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
        let done = self.accept_grant(request, "setlk", &lock, reply);
        self.0.locks.set(lock, done);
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
        let done = self.accept_grant(request, "flock", &lock, reply);
        self.0.locks.flock(lock, done);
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
        self.serve(request, "ioctl", node, reply, move |call| {
            call.ioctl(command, &input)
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
        let work = move |call: &Call| {
            if !call.caller.is_root() {
                call.drop_privileges()?;
            }
            call.fallocate(offset..offset + len, mode)?;
            call.sync_for(handle.0)
        };
        self.queue(request, "fallocate", node, reply, |call, reply| {
            let mut reply = call.daemon.after_overlong_reads(&call.inode, 0..0, reply);
            if mode & libc::FALLOC_FL_PUNCH_HOLE != 0 {
                reply = call.daemon.after_lowering(&call.inode, reply);
            }
            call.resize(work, reply);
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
        self.serve(request, "lseek", node, reply, move |call| {
            call.seek(offset, whence == libc::SEEK_HOLE)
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
