//! Serves the FUSE requests that create, open, seek in and close files.
//!
//! Each handle has a *pin*, which keeps all nodes from freeing its inode. An open waits until the kernel's cached
//! file size is up to date (`sizes.rs`). An open for writing also waits for a *loan* in EX, which keeps the file's
//! glock (cluster lock) on this node while the kernel may cache pages. A *job* is a request queued in `machine.rs`.

use std::sync::Arc;
use std::time::Duration;

use dlm_locks::State;
use fs_core::gfs2::disk::DinodeFlags;
use fs_core::gfs2::namespace::{Content, New};
use fs_core::internal::mounted_file::{Access, Input, Request, Use};

use super::attributes::Change;
use super::jobs::Job;
use crate::filesystem::cache::CachedInode;
use crate::filesystem::locked;
use crate::filesystem::mount::call::Call;
use crate::filesystem::mount::daemon::Daemon;
use crate::filesystem::mount::inodes::Sent;
use crate::filesystem::mount::names::entries::Entry;
use crate::filesystem::mount::reply::{ENOENT, ESTALE, Errno, Reply};
use crate::filesystem::mount::tasks::Spawn;
use crate::filesystem::vfs::SetAttributes;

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

impl Call {
    /// Opens the file with the flags of `open(2)`, and replies with a handle once the kernel has the file's correct
    /// size.
    pub(crate) fn open(&self, flags: i32, reply: Reply<u64>) {
        if !can_write(flags) {
            self.prepare_access();
        }
        let pin = match self
            .pin()
            .and_then(|it| self.check_open(flags).map(|()| it))
        {
            Ok(pin) => pin,
            Err(errno) => return reply(Err(errno)),
        };
        let (daemon, this) = (&self.daemon, self.clone());
        let fresh = match daemon.read_if_outdated(self.owner, &self.inode) {
            Ok(fresh) => fresh,
            Err(errno) => return reply(Err(errno)),
        };
        let open = Box::new(move |sized| match sized {
            Ok(()) => this.open_pinned(pin, flags, reply),
            Err(errno) => reply(Err(errno)),
        });
        daemon.with_size(&self.inode, (self.caller, Use::Open), fresh, open);
    }

    /// Starts a trylock of the glock in EX if the first read will have to update the access time. That saves the read a
    /// round trip.
    fn prepare_access(&self) {
        let (filesystem, mut state) = (self.filesystem(), self.inode.state());
        let is_first = state.file.loan() == State::Un && !state.is_contended();
        let is_due = matches!(state.sent, Sent::File { needs_access_time } if needs_access_time);
        let request = filesystem.try_for_access(self.owner, self.inode.number);
        let request = request.filter(|_| is_first && is_due && self.daemon.options.atime);
        state.has_tried_for_access = request.is_some();
        drop(state);
        filesystem.glocks.fetch(request.as_slice(), Duration::ZERO);
    }

    /// Refuses an open that the inode's immutable or append-only flag forbids. The kernel does not know these flags.
    fn check_open(&self, flags: i32) -> Result<(), Errno> {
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

    fn open_pinned(&self, pin: Arc<CachedInode>, flags: i32, reply: Reply<u64>) {
        let mut handle = self.daemon.new_handle();
        handle |= u64::from(can_write(flags)) * WRITES;
        handle |= u64::from(self.daemon.bypasses_cache(flags)) * BYPASSES_CACHE;
        // A read-only handle keeps using the page cache, because only then does the kernel ask for the size before it
        // reports EOF.
        if self.daemon.options.async_direct_io && flags & libc::O_DIRECT != 0 && can_write(flags) {
            handle |= BYPASSES_CACHE | WRITES_AT_ONCE;
        }
        handle |= u64::from(asks_for_sync(flags)) * SYNCS;
        handle |= u64::from(flags & libc::O_DIRECT != 0) * DIRECT;
        handle |= u64::from(flags & libc::O_ACCMODE == libc::O_RDWR) * MAPS;
        let (daemon, inode) = (Arc::clone(&self.daemon), Arc::clone(&self.inode));
        let opener = self.caller.pid;
        let opened: Reply<()> = Box::new(move |result| {
            let mut state = inode.state();
            if result.is_ok() {
                state.busy().pins.push(pin);
                state.busy().openers.insert(handle, opener);
                if handle & MAPS != 0 {
                    locked(&daemon.inodes.mappable).insert(inode.number, Arc::clone(&inode));
                }
            }
            drop(state);
            if result.is_ok() && can_map(handle) && daemon.contents.holes.has_unbacked(inode.number)
            {
                // From now on, a program can store into the pages of holes that were read earlier.
                return daemon.spawn_apart(move |daemon, owner| {
                    daemon.settle_unbacked(owner, 0);
                    reply(Ok(handle));
                });
            }
            reply(result.map(|()| handle));
        });
        let (request, job) = (Request::Open(access_of(handle)), Job::Wait(opened));
        self.daemon
            .submit(self.caller, self.inode.number, request, job);
    }

    pub(crate) fn create(
        &self,
        name: Option<&[u8]>,
        new: &New<'_>,
        umask: u32,
        flags: i32,
        reply: Reply<(Entry, u64)>,
    ) {
        let mut entry = match self.make_child(name, new, umask) {
            Ok(entry) => entry,
            Err(Errno(libc::EEXIST)) if flags & libc::O_EXCL == 0 => {
                return self.open_existing(name.unwrap_or_default(), new, umask, flags, reply);
            }
            Err(errno) => return reply(Err(errno)),
        };
        let number = entry.dinode.as_ref().expect("a new inode").inum.address;
        if name.is_some() && flags & (libc::O_TRUNC | libc::O_EXCL) != 0 {
            self.discard_loss(name);
        }
        if let Some((name, dinode)) = name.zip(entry.dinode.as_ref())
            && flags & libc::O_EXCL != 0
        {
            self.daemon
                .lock_files
                .note_exclusive(self, name, dinode.inum);
        }
        let pin = entry.pin.take().expect("a new regular file has a pin");
        match self.for_inode(number) {
            Ok(file) => file.open_pinned(pin, flags, file.answer_with(entry, reply)),
            Err(errno) => {
                self.daemon.forget(number, 1);
                reply(Err(errno));
            }
        }
    }

    /// Returns the function that replies to a CREATE once this file is open.
    fn answer_with(&self, entry: Entry, reply: Reply<(Entry, u64)>) -> Reply<u64> {
        let (daemon, number) = (Arc::clone(&self.daemon), self.inode.number);
        Box::new(move |result| {
            if result.is_err() {
                daemon.forget(number, 1);
            }
            reply(result.map(|handle| (entry, handle)));
        })
    }

    /// Opens a file that another node has created since the kernel's lookup.
    ///
    /// The kernel assumes that the file is new, so it checks no permission and truncates nothing. Unless the mode bits
    /// clearly allow the open, the reply is `ESTALE`, which makes the kernel repeat the lookup and do the checks
    /// itself.
    fn open_existing(
        &self,
        name: &[u8],
        new: &New<'_>,
        umask: u32,
        flags: i32,
        reply: Reply<(Entry, u64)>,
    ) {
        let entry = match self.look_up(name) {
            Ok(entry) => entry,
            Err(errno) => return reply(Err(errno)),
        };
        let Some(dinode) = &entry.dinode else {
            return self.create(Some(name), new, umask, flags, reply);
        };
        let number = dinode.inum.address;
        if dinode.is_directory() {
            self.daemon.forget(number, 1);
            return reply(Err(Errno(libc::EISDIR)));
        }
        // Also refuse a file that is already open. The kernel would set its size from this reply without the inode
        // lock, and would truncate cached pages.
        let is_unused =
            matches!(self.for_inode(number), Ok(it) if !it.inode.state().file.is_open());
        let may_open = |(_, parent)| self.caller.may_open(&parent, dinode);
        let is_allowed = is_unused && self.read_dinode().is_ok_and(may_open);
        let (pin, file) = match self.pin_child(number, Some(name)) {
            Ok(pinned) if is_allowed => pinned,
            failed => {
                self.daemon.forget(number, 1);
                return match failed.err() {
                    Some(ESTALE) => self.create(Some(name), new, umask, flags, reply),
                    errno => reply(Err(errno.unwrap_or(ESTALE))),
                };
            }
        };
        let truncates = flags & libc::O_TRUNC != 0;
        let this = file.clone();
        let open: Reply<()> = Box::new(move |result| {
            this.spawn(move |file| {
                let checked = result.and_then(|()| file.check_open(flags));
                let read = checked.and_then(|()| file.attributes_after_change());
                let dinode = read.as_ref().ok().cloned();
                let opened = file.answer_with(Entry { dinode, ..entry }, reply);
                match read {
                    Ok(_) => file.open_pinned(pin, flags, opened),
                    Err(errno) => opened(Err(errno)),
                }
            });
        });
        if !truncates {
            return open(Ok(()));
        }
        // The kernel sends no SETATTR for a file that it believes to be new.
        let change = Change {
            set: SetAttributes {
                size: Some(0),
                ..SetAttributes::default()
            },
            names_a_time: false,
            drops_privileges: !self.caller.is_root(),
            handle: None,
        };
        file.truncate(change, Box::new(|result| open(result.map(drop))));
    }

    /// Keeps a directory from being freed while it is open. Otherwise its block could become another inode.
    pub(crate) fn open_directory(&self) -> Result<Directory, Errno> {
        let pin = self.pin()?;
        self.inode.state().busy().pins.push(pin);
        Ok(Directory(self.daemon.new_handle()))
    }

    fn pin_child(
        &self,
        number: u64,
        name: Option<&[u8]>,
    ) -> Result<(Arc<CachedInode>, Self), Errno> {
        let child = self.for_inode(number)?;
        match name {
            Some(_) => Ok((child.pin()?, child)),
            None => Ok((self.filesystem().open_inode(number)?, child)),
        }
    }

    /// Works like [`Self::make`], and lets the child inherit this directory's `chattr +S` flag, as ext4 and XFS do.
    pub(crate) fn make_child(
        &self,
        name: Option<&[u8]>,
        new: &New<'_>,
        umask: u32,
    ) -> Result<Entry, Errno> {
        let entry = self.make(name, new, umask)?;
        if !matches!(new.content, Content::Regular | Content::Directory) || !self.has_sync_flag()? {
            return Ok(entry);
        }
        let number = entry.dinode.as_ref().expect("a new inode").inum.address;
        let flagged = self
            .pin_child(number, name)
            .and_then(|_pinned| Ok(self.filesystem().make_synchronous(self.owner, number)?));
        match flagged {
            // Another node may have removed it already.
            Ok(()) | Err(ESTALE | ENOENT) => Ok(entry),
            Err(errno) => {
                self.daemon.forget(number, 1);
                Err(errno)
            }
        }
    }

    /// Makes a truncation or an allocation durable if its handle was opened with `O_SYNC` or `O_DSYNC`.
    pub(super) fn sync_for(&self, handle: u64) -> Result<(), Errno> {
        match handle & SYNCS {
            0 => Ok(()),
            _ => self.sync_changes(),
        }
    }

    pub(crate) fn seek(&self, offset: i64, hole: bool) -> Result<i64, Errno> {
        let beyond = Errno(libc::ENXIO);
        let offset = u64::try_from(offset).map_err(|_| beyond)?;
        let seek = || {
            self.read(|filesystem, owner, number| {
                filesystem.seek(owner, number, offset, hole, || self.caller.is_killed())
            })
        };
        let (mut found, size) = (seek()?, self.read_dinode()?.1.size);
        let without_holes = (offset < size).then_some(if hole { size } else { offset });
        // Pages that were changed through `mmap` have no blocks until their write-back, so `cp` would skip them as
        // holes.
        if found != without_holes && self.inode.state().file.may_have_dirty_holes() {
            self.daemon
                .wait_for(&Request::Stores, &[self.inode.number])?;
            found = seek()?;
        }
        found.map(u64::cast_signed).ok_or(beyond)
    }
}

impl Daemon {
    /// Returns a handle that is greater than all earlier handles.
    pub(crate) fn new_handle(&self) -> u64 {
        self.tasks.new_id() << HANDLE_BITS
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
            locked(&self.inodes.mappable).remove(&number);
        }
        steps.act();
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
