//! Converts the results of requests into FUSE replies. It also converts timestamps and device numbers between the
//! formats of FUSE and the volume.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fs_core::gfs2::directory::Listed;
use fs_core::gfs2::disk::{Dinode, FileType, StatfsChange, Time};
use fs_core::gfs2::limits::NAME_BYTES_MAX;
use fs_core::limits::PAGE_BYTES;
use fs_node_filesystem::LockKind;
use fs_node_filesystem::for_mount::Buffer;
use fuser::{
    FileAttr, FileHandle, FopenFlags, Generation, INodeNo, ReplyAttr, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLock, ReplyLseek, ReplyOpen,
    ReplyStatfs, ReplyWrite, ReplyXattr, TimeOrNow,
};

use super::{Answer, Refuse, Replies};
use crate::mount::contents::files::{Directory, bypasses_cache, writes_at_once};
use crate::mount::names::lookup_reply::{CACHED, Entry};
use crate::mount::reply::Errno;

const SECTOR_SHIFT: u32 = 9;
const NANOS: i128 = 1_000_000_000;

macro_rules! refusals {
    ($($type:ty),*) => {$(
        impl Refuse for $type {
            fn refuse(self: Box<Self>, errno: Errno) {
                self.error(fuser::Errno::from_i32(errno.0));
            }
        }
    )*};
}

refusals! {
    ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLock, ReplyLseek,
    ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr
}

macro_rules! replies {
    ($(
        $type:ty, $value:ty, |$reply:pat_param, $ok:pat_param, $shift:pat_param| $body:expr
        $(, |$given:pat_param, $replies:pat_param, $inode:pat_param| $undo:expr)?
        $(=> absent if |$found:pat_param| $absent:expr)?;
    )*) => {$(
        impl Answer<$value> for $type {
            fn answer(self, result: Result<$value, Errno>, $shift: u32) {
                match (self, result) {
                    ($reply, Ok($ok)) => $body,
                    (reply, Err(errno)) => reply.error(fuser::Errno::from_i32(errno.0)),
                }
            }
            $(fn take_back($given: $value, $replies: &Replies, $inode: u64) {
                $undo
            })?
            $(fn means_absent($found: &$value) -> bool {
                $absent
            })?
        }
    )*};
}

replies! {
    ReplyEmpty, (), |reply, (), _| reply.ok();
    ReplyData, &[u8], |reply, data, _| reply.data(data);
    ReplyData, Vec<u8>, |reply, data, _| reply.data(&data);
    ReplyData, Buffer, |reply, data, _| reply.data(&data);
    ReplyWrite, u32, |reply, count, _| reply.written(count);
    ReplyLseek, i64, |reply, offset, _| reply.offset(offset);
    ReplyIoctl, Vec<u8>, |reply, data, _| reply.ioctl(0, &data);
    ReplyOpen, u64, |reply, handle, _| reply.opened(FileHandle(handle), open_flags(handle)),
        |handle, replies, inode| replies.contents.release(inode, handle);
    ReplyOpen, Directory, |reply, Directory(handle), _| reply.opened(FileHandle(handle), FopenFlags::empty()),
        |Directory(handle), replies, inode| replies.contents.release_directory(inode, handle);
    ReplyAttr, (Dinode, bool), |reply, (dinode, may_cache), shift| {
        reply.attr(&lifetime(may_cache), &attributes(&dinode, shift));
    };
    ReplyEntry, Entry, |reply, entry, shift| {
        let (kept, named, found, generation) = parts(&entry, shift);
        reply.entry_with_ttls(&kept, &named, &found, generation);
    }, |entry, replies, _| forget(&entry, None, replies) => absent if |entry| entry.dinode.is_none();
    ReplyCreate, (Entry, u64), |reply, (entry, handle), shift| {
        let (kept, named, found, generation) = parts(&entry, shift);
        reply.created_with_ttls(&kept, &named, &found, generation, FileHandle(handle), open_flags(handle));
    }, |(entry, handle), replies, _| forget(&entry, Some(handle), replies);
    ReplyXattr, (Vec<u8>, u32), |reply, (value, room), _| match room {
        0 => reply.size(value.len() as u32),
        _ if value.len() > room as usize => reply.error(fuser::Errno::ERANGE),
        _ => reply.data(&value),
    };
    ReplyDirectory, Vec<Listed>, |mut reply, names, _| {
        for Listed { name, found, next, .. } in names {
            if reply.add(INodeNo(found.inum.address), next, kind(found.kind), OsStr::from_bytes(&name)) {
                break;
            }
        }
        reply.ok();
    };
    ReplyStatfs, StatfsChange, |reply, counts, shift| {
        let [total, free, used] = [counts.total, counts.free, counts.dinodes].map(|n| n.max(0).cast_unsigned());
        // Any free block can become an inode.
        reply.statfs(total, free, free, used + free, free, 1 << shift, NAME_BYTES_MAX as u32, 1 << shift);
    };
    ReplyLock, Option<(LockKind, u64, u64, u32)>, |reply, found, _| match found {
        Some((LockKind::Shared, first, last, pid)) => reply.locked(first, last, libc::F_RDLCK, pid),
        Some((LockKind::Exclusive, first, last, pid)) => reply.locked(first, last, libc::F_WRLCK, pid),
        None => reply.locked(0, 0, libc::F_UNLCK, 0),
    };
}

fn forget(entry: &Entry, handle: Option<u64>, replies: &Replies) {
    if let Some(dinode) = &entry.dinode {
        handle.inspect(|&handle| replies.contents.release(dinode.inum.address, handle));
        replies.names.forget(dinode.inum.address, 1);
    }
}

fn open_flags(handle: u64) -> FopenFlags {
    let (mut chosen, is_parallel) = (FopenFlags::FOPEN_KEEP_CACHE, writes_at_once(handle));
    chosen.set(FopenFlags::FOPEN_DIRECT_IO, bypasses_cache(handle));
    chosen.set(FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES, is_parallel);
    chosen
}

const fn lifetime(may_cache: bool) -> Duration {
    if may_cache { CACHED } else { Duration::ZERO }
}

/// Returns how long the kernel may cache the attributes and the name, then the attributes and the inode's generation.
fn parts(entry: &Entry, shift: u32) -> (Duration, Duration, FileAttr, Generation) {
    let (mut found, mut formal) = match &entry.dinode {
        Some(dinode) => (attributes(dinode, shift), dinode.inum.formal),
        None => (ABSENT, 0),
    };
    if entry.is_root {
        (found.ino, formal) = (INodeNo::ROOT, 0);
    }
    // The kernel stores only 32 bits of a generation, but compares them with all 64 bits of a later reply.
    let generation = Generation(formal & u64::from(u32::MAX));
    let kept = lifetime(entry.may_cache_attributes);
    (kept, entry.name_lifetime, found, generation)
}

/// Inode 0 lets the kernel cache that a name does not exist.
const ABSENT: FileAttr = FileAttr {
    ino: INodeNo(0),
    size: 0,
    blocks: 0,
    atime: UNIX_EPOCH,
    mtime: UNIX_EPOCH,
    ctime: UNIX_EPOCH,
    crtime: UNIX_EPOCH,
    kind: fuser::FileType::RegularFile,
    perm: 0,
    nlink: 0,
    uid: 0,
    gid: 0,
    rdev: 0,
    blksize: PAGE_BYTES as u32,
    flags: 0,
};

fn attributes(dinode: &Dinode, block_shift: u32) -> FileAttr {
    FileAttr {
        ino: INodeNo(dinode.inum.address),
        size: dinode.size,
        blocks: dinode.blocks << (block_shift - SECTOR_SHIFT),
        atime: system_time(dinode.accessed),
        mtime: system_time(dinode.modified),
        ctime: system_time(dinode.changed),
        kind: dinode.file_type().map_or(ABSENT.kind, kind),
        perm: (dinode.mode & 0o7777) as u16,
        nlink: dinode.links,
        uid: dinode.uid,
        gid: dinode.gid,
        rdev: libc::makedev(dinode.device.0, dinode.device.1) as u32,
        ..ABSENT
    }
}

const fn kind(kind: FileType) -> fuser::FileType {
    match kind {
        FileType::Fifo => fuser::FileType::NamedPipe,
        FileType::CharacterDevice => fuser::FileType::CharDevice,
        FileType::Directory => fuser::FileType::Directory,
        FileType::BlockDevice => fuser::FileType::BlockDevice,
        FileType::Regular => fuser::FileType::RegularFile,
        FileType::Link => fuser::FileType::Symlink,
        FileType::Socket => fuser::FileType::Socket,
    }
}

fn system_time(time: Time) -> SystemTime {
    let seconds = Duration::from_secs(time.seconds.unsigned_abs());
    let whole = match time.seconds < 0 {
        true => UNIX_EPOCH.checked_sub(seconds),
        false => UNIX_EPOCH.checked_add(seconds),
    };
    let exact =
        whole.and_then(|whole| whole.checked_add(Duration::from_nanos(time.nanoseconds.into())));
    exact.unwrap_or(UNIX_EPOCH)
}

pub(crate) fn volume_time(time: TimeOrNow, now: Time) -> Time {
    let TimeOrNow::SpecificTime(time) = time else {
        return now;
    };
    let nanos = match time.duration_since(UNIX_EPOCH) {
        Ok(after) => after.as_nanos().cast_signed(),
        Err(before) => -before.duration().as_nanos().cast_signed(),
    };
    Time {
        seconds: nanos.div_euclid(NANOS) as i64,
        nanoseconds: nanos.rem_euclid(NANOS) as u32,
    }
}
