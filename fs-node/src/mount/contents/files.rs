//! Serves the FUSE requests that open, seek in and close files.
//!
//! Each handle has a *pin*, which keeps all nodes from freeing its inode. An open waits until the kernel's cached
//! file size is up to date (`sizes.rs`). An open for writing also waits for a *loan* in EX, which keeps the file's
//! glock (cluster lock) on this node while the kernel may cache pages. A *job* is a request queued in `machine.rs`.

use std::sync::Arc;
use std::time::Duration;

use dlm_locks::State;
use fs_core::gfs2::disk::DinodeFlags;
use fs_core::mounted_file::{Access, Input, Request, Use};
use fs_node_filesystem::for_mount::CachedInode;

use super::Contents;
use super::jobs::Job;
use crate::mount::call::Call;
use crate::mount::inodes::Inode;
use crate::mount::inodes::Sent;
use crate::mount::reply::EIO;
use crate::mount::reply::{Errno, Reply};
use crate::mount::tasks::Spawn;

/// The low bits of a handle say how it was opened. In order: for writing, bypassing the kernel's cache, with `O_SYNC`
/// or `O_DSYNC`, allowing a writable shared mapping, for parallel direct writes, and with `O_DIRECT`.
const WRITES: u64 = 1;
const BYPASSES_CACHE: u64 = 2;
const SYNCS: u64 = 4;
const MAPS: u64 = 8;
const WRITES_AT_ONCE: u64 = 16;
const DIRECT: u64 = 32;
const HANDLE_BITS: u32 = 6;

pub(crate) struct Directory(pub(crate) u64);

impl Contents {
    /// Opens the file with the flags of `open(2)`, and replies with a handle once the kernel has the file's correct
    /// size.
    pub(crate) fn open(self: &Arc<Self>, call: &Call, flags: i32, reply: Reply<u64>) {
        if !can_write(flags) {
            self.prepare_access(call);
        }
        let pin = match call
            .pin()
            .and_then(|it| call.check_open(flags).map(|()| it))
        {
            Ok(pin) => pin,
            Err(errno) => return reply(Err(errno)),
        };
        let fresh = match self.read_if_outdated(call.owner, &call.inode) {
            Ok(fresh) => fresh,
            Err(errno) => return reply(Err(errno)),
        };
        let (contents, own) = (Arc::clone(self), call.clone());
        let open = Box::new(move |sized| match sized {
            Ok(()) => contents.open_pinned(&own, pin, flags, reply),
            Err(errno) => reply(Err(errno)),
        });
        self.with_size(&call.inode, (call.caller, Use::Open), fresh, open);
    }

    /// Starts a trylock of the glock in EX if the first read will have to update the access time. That saves the read a
    /// round trip.
    fn prepare_access(&self, call: &Call) {
        let (filesystem, state) = (call.filesystem(), call.inode.state());
        let is_first = state.file.loan() == State::Un && !state.is_contended();
        let is_due = matches!(state.sent, Sent::File { needs_access_time } if needs_access_time);
        let request = filesystem.try_for_access(call.owner, call.inode.number);
        let request = request.filter(|_| is_first && is_due && self.options.atime);
        drop(state);
        if let Some(request) = request
            && filesystem.glocks.cached(request.name) != State::Ex
        {
            filesystem.glocks.fetch(&[request], Duration::ZERO);
            filesystem.note_access(call.inode.number);
        }
    }

    pub(crate) fn open_pinned(
        self: &Arc<Self>,
        call: &Call,
        pin: Arc<CachedInode>,
        flags: i32,
        reply: Reply<u64>,
    ) {
        let mut handle = self.new_handle();
        handle |= u64::from(can_write(flags)) * WRITES;
        handle |= u64::from(self.bypasses_cache(flags)) * BYPASSES_CACHE;
        // A read-only handle keeps using the page cache, because only then does the kernel ask for the size before it
        // reports EOF.
        if self.options.async_direct_io && flags & libc::O_DIRECT != 0 && can_write(flags) {
            handle |= BYPASSES_CACHE | WRITES_AT_ONCE;
        }
        handle |= u64::from(asks_for_sync(flags)) * SYNCS;
        handle |= u64::from(flags & libc::O_DIRECT != 0) * DIRECT;
        handle |= u64::from(flags & libc::O_ACCMODE == libc::O_RDWR) * MAPS;
        let (contents, inode) = (Arc::clone(self), Arc::clone(&call.inode));
        let opener = call.caller.pid;
        let opened: Reply<()> = Box::new(move |result| {
            let mut state = inode.state();
            if result.is_ok() {
                state.busy().pins.push(pin);
                state.busy().openers.insert(handle, opener);
                if handle & MAPS != 0 {
                    contents
                        .inodes
                        .mappable
                        .lock()
                        .insert(inode.number, Arc::clone(&inode));
                }
            }
            drop(state);
            if result.is_ok() && can_map(handle) && contents.holes.has_read_only(inode.number) {
                // From now on, a program can store into the pages of holes that were read earlier.
                return contents.spawn_apart(move |contents, _| {
                    contents.count_read_only(&inode);
                    reply(Ok(handle));
                });
            }
            contents.with_placeholder(inode, move || reply(result.map(|()| handle)));
        });
        let (request, job) = (Request::Open(access_of(handle)), Job::Wait(opened));
        self.submit(call.caller, call.inode.number, request, job);
    }

    /// Keeps a directory from being freed while it is open. Otherwise its block could become another inode.
    pub(crate) fn open_directory(&self, call: &Call) -> Result<Directory, Errno> {
        let pin = call.pin()?;
        call.inode.state().busy().pins.push(pin);
        Ok(Directory(self.new_handle()))
    }

    pub(crate) fn seek(
        self: &Arc<Self>,
        call: &Call,
        offset: i64,
        hole: bool,
    ) -> Result<i64, Errno> {
        let beyond = Errno(libc::ENXIO);
        let offset = u64::try_from(offset).map_err(|_| beyond)?;
        let seek = || {
            call.read(|filesystem, owner, number| {
                filesystem.seek(owner, number, offset, hole, || call.caller.is_killed())
            })
        };
        let (mut found, size) = (seek()?, call.read_dinode()?.1.size);
        let without_holes = (offset < size).then_some(if hole { size } else { offset });
        // Pages that were changed through `mmap` have no blocks until their write-back, so `cp` would skip them as
        // holes.
        if found != without_holes && call.inode.state().file.may_have_dirty_holes() {
            self.wait_for(&Request::Stores, &[call.inode.number])?;
            found = seek()?;
        }
        found.map(u64::cast_signed).ok_or(beyond)
    }
}

impl Call {
    /// Refuses an open that the inode's immutable or append-only flag forbids. The kernel does not know these flags.
    pub(crate) fn check_open(&self, flags: i32) -> Result<(), Errno> {
        if !can_write(flags) {
            return Ok(());
        }
        let mut forbidding = DinodeFlags::IMMUTABLE;
        forbidding.set(DinodeFlags::APPEND_ONLY, flags & libc::O_APPEND == 0);
        match self.read_any()?.1.flags.intersects(forbidding) {
            true => Err(Errno(libc::EPERM)),
            false => Ok(()),
        }
    }

    /// Makes a truncation or an allocation durable if its handle was opened with `O_SYNC` or `O_DSYNC`.
    pub(super) fn sync_for(&self, handle: u64) -> Result<(), Errno> {
        match handle & SYNCS {
            0 => Ok(()),
            _ => self.sync_changes(),
        }
    }
}

impl Contents {
    /// Returns a handle that is greater than all earlier handles.
    pub(crate) fn new_handle(&self) -> u64 {
        self.tasks.new_id() << HANDLE_BITS
    }

    /// Fails if the handle is stale. Only handles below `first_handle` were opened before the rejoin.
    pub(crate) fn check_handle(&self, number: u64, handle: u64) -> Result<(), Errno> {
        let is_stale = |inode: Arc<Inode>| !inode.state().has_pin_for(handle);
        match handle < self.first_handle && self.inodes.get(number).is_some_and(is_stale) {
            true => Err(EIO),
            false => Ok(()),
        }
    }

    /// Tells all nodes that a file's space is about to become free, if the file is unlinked and its last handle has
    /// just been closed. Never blocks.
    fn note_closed(self: &Arc<Self>, number: u64) {
        if self.filesystem.orphans.awaited.awaits_close(number) {
            self.spawn_apart(move |contents, _| contents.filesystem.note_closed(number));
        }
    }

    pub(crate) fn release_directory(&self, number: u64, handle: u64) {
        if let Some(inode) = self.inodes.get(number) {
            inode.state().unpin(handle);
        }
    }

    /// Returns whether an open with these flags gets `FOPEN_DIRECT_IO`. A later `fcntl` does not change that.
    fn bypasses_cache(&self, flags: i32) -> bool {
        let mode = flags & libc::O_ACCMODE;
        flags & libc::O_APPEND != 0
            && (mode == libc::O_WRONLY || mode == libc::O_RDWR && self.is_shared)
    }

    /// Closes a handle. The kernel has written its dirty pages back by now.
    pub(crate) fn release(self: &Arc<Self>, number: u64, handle: u64) {
        self.locks.release(number, handle);
        let Some(inode) = self.inodes.get(number) else {
            return;
        };
        let mut steps = self.steps(&inode);
        steps.step(Input::Closed(access_of(handle)));
        let state = &mut steps.state;
        state.unpin(handle);
        state.busy().openers.remove(&handle);
        state.busy().repetitions.retain(|it| it.handle != handle);
        if handle & MAPS != 0 && !state.file.is_mappable() {
            self.inodes.mappable.lock().remove(&number);
        }
        steps.act();
        if handle & WRITES != 0 {
            self.with_placeholder(inode, || {});
        }
        self.note_closed(number);
    }
}

pub(crate) const fn can_map(handle: u64) -> bool {
    handle & MAPS != 0
}

pub(crate) const fn is_direct(handle: u64) -> bool {
    handle & DIRECT != 0
}

const fn access_of(handle: u64) -> Access {
    match handle & (WRITES | MAPS) {
        0 => Access::Read,
        WRITES => Access::Write,
        _ => Access::Map,
    }
}

/// Returns whether a write must be durable before its reply. The kernel sends an FSYNC after a synchronous write, but
/// not if the handle bypasses the page cache. The kernel puts `RWF_SYNC`, `RWF_DSYNC` and the mount's `sync` into
/// `flags`.
pub(crate) const fn must_sync(handle: u64, flags: i32) -> bool {
    bypasses_cache(handle) && asks_for_sync(flags)
}

pub(crate) const fn bypasses_cache(handle: u64) -> bool {
    handle & BYPASSES_CACHE != 0
}

pub(crate) const fn writes_at_once(handle: u64) -> bool {
    handle & WRITES_AT_ONCE != 0
}

/// Covers `O_SYNC` too, which includes the bit of `O_DSYNC`.
pub(crate) const fn asks_for_sync(flags: i32) -> bool {
    flags & libc::O_DSYNC != 0
}

const fn can_write(flags: i32) -> bool {
    flags & libc::O_ACCMODE != libc::O_RDONLY
}
