//! A FUSE request for one inode, and the steps that most requests share. A *pin* is a reference that keeps all nodes
//! from freeing an inode.

mod lost_reads;
mod syncs;

use std::cell::Cell;
use std::sync::Arc;

use dlm_locks::Owner;
use dlm_locks::glocks::Holder;
use fs_core::gfs2::Error;
use fs_core::gfs2::disk::{Dinode, DinodeFlags};
use fs_node_filesystem::IoError;
use fs_node_filesystem::for_mount::{CachedInode, Filesystem};

use super::basics::Basics;
use super::callers::caller::Caller;
use super::connection::Connection;
use super::inodes::Inodes;
use super::inodes::{Inode, Stamp};
use super::life::Life;
use super::options::MountOptions;
use super::reply::{ENOENT, ESTALE, Errno};
use super::tasks::{Lane, Pool, Spawn, Tasks};

/// Creates a [`Call`] for each request, and holds the parts of the mount that a `Call` uses.
pub(crate) struct Calls {
    filesystem: Arc<Filesystem>,
    options: Arc<MountOptions>,
    connection: Arc<Connection>,
    inodes: Arc<Inodes>,
    tasks: Arc<Tasks>,
    life: Arc<Life>,
}

impl Calls {
    pub(super) fn new(basics: &Basics) -> Self {
        Self {
            filesystem: Arc::clone(&basics.filesystem),
            options: Arc::clone(&basics.options),
            connection: Arc::clone(&basics.connection),
            inodes: Arc::clone(&basics.inodes),
            tasks: Arc::clone(&basics.tasks),
            life: Arc::clone(&basics.life),
        }
    }

    /// Begins a request about an inode, on the reading thread.
    pub(crate) fn begin(self: &Arc<Self>, caller: Caller, number: u64) -> Result<Call, Errno> {
        self.life.check_serving()?;
        Ok(self.begin_on(caller, self.inodes.get(number).ok_or(ESTALE)?))
    }

    pub(crate) fn begin_on(self: &Arc<Self>, caller: Caller, inode: Arc<Inode>) -> Call {
        let mut state = inode.state();
        (state.thread, state.request) = (caller.pid, state.request.max(caller.request));
        let formal = state.formal;
        drop(state);
        Call {
            calls: Arc::clone(self),
            inode,
            formal,
            caller,
            owner: Owner::default(),
            flags: Cell::new(None),
        }
    }
}

#[derive(Clone)]
pub(crate) struct Call {
    calls: Arc<Calls>,
    pub(crate) inode: Arc<Inode>,
    /// The inode's generation (gfs2's formal number) when the request arrived.
    pub(crate) formal: u64,
    pub(crate) caller: Caller,
    /// The task that requests its glocks. [`Self::spawn`] and [`Self::for_task`] assign one.
    pub(crate) owner: Owner,
    /// Flags from the request's last read of the inode. Reading it again could take the glock back from another node.
    flags: Cell<Option<InodeFlags>>,
}

#[derive(Clone, Copy)]
struct InodeFlags {
    is_directory: bool,
    has_sync_flag: bool,
}

impl Call {
    pub(crate) fn filesystem(&self) -> &Filesystem {
        &self.calls.filesystem
    }

    /// Runs `work` with `part` and this request, on a thread that may block.
    pub(crate) fn spawn<P: Spawn>(
        self,
        part: &Arc<P>,
        work: impl FnOnce(&Arc<P>, Self) + Send + 'static,
    ) {
        let pool = match self.caller.is_own {
            true => Pool::Helpers,
            false => Pool::Requests,
        };
        part.spawn(pool, move |part, owner| work(part, self.begin_task(owner)));
    }

    /// Works like [`Self::spawn`] for a program's direct read or write.
    pub(crate) fn spawn_in_lane<P: Spawn>(
        self,
        part: &Arc<P>,
        lane: Lane,
        work: impl FnOnce(&Arc<P>, Self) + Send + 'static,
    ) {
        let lane = (self.inode.number, lane);
        part.tasks().users.note_submitter(self.caller);
        part.spawn_in_lane(Pool::Requests, lane, move |part, owner| {
            work(part, self.begin_task(owner))
        });
    }

    fn begin_task(self, owner: Owner) -> Self {
        self.calls.tasks.users.begin_request(owner, self.caller);
        self.for_task(owner)
    }

    pub(crate) fn for_task(self, owner: Owner) -> Self {
        Self { owner, ..self }
    }

    /// Returns the same request for another inode that the kernel knows, such as a rename's target directory.
    pub(crate) fn for_inode(&self, number: u64) -> Result<Self, Errno> {
        Ok(self.calls.begin(self.caller, number)?.for_task(self.owner))
    }

    /// Returns this request for another inode, which the request's reply makes known to the kernel.
    pub(crate) fn remember(&self, dinode: &Dinode) -> Self {
        let inode = self.calls.inodes.remember(dinode.inum);
        self.calls.begin_on(self.caller, inode).for_task(self.owner)
    }

    /// Reads the inode under SH, and checks that no node has freed it.
    pub(crate) fn read_dinode(&self) -> Result<(Holder, Dinode), Errno> {
        self.read_dinode_under(
            self.calls
                .tasks
                .hold_attributes(self.owner, self.inode.number)?,
        )
    }

    pub(crate) fn read_dinode_under(&self, holder: Holder) -> Result<(Holder, Dinode), Errno> {
        let (holder, dinode) = self.read_any_under(holder)?;
        let state = self.inode.state();
        let is_kept = dinode.links > 0 || state.is_nameless || state.pin().is_some();
        drop(state);
        is_kept
            .then_some((holder, dinode))
            .ok_or_else(|| self.removed_errno())
    }

    /// Returns the error for an inode that another node has removed. A directory gets `ENOENT`, because it stays empty.
    /// Any other file may have been replaced, so `ESTALE` makes the kernel look its name up again.
    fn removed_errno(&self) -> Errno {
        match self.inode.state().sent.is_directory() {
            true => ENOENT,
            false => ESTALE,
        }
    }

    /// Works like [`Self::read_dinode`], but also returns an inode without links, which may be free.
    pub(crate) fn read_any(&self) -> Result<(Holder, Dinode), Errno> {
        self.read_any_under(
            self.calls
                .tasks
                .hold_attributes(self.owner, self.inode.number)?,
        )
    }

    fn read_any_under(&self, holder: Holder) -> Result<(Holder, Dinode), Errno> {
        let number = self.inode.number;
        let read = match self.filesystem().inode(number) {
            // Only the allocation bitmap distinguishes a freed inode from a damaged inode.
            Err(IoError::Filesystem(Error::NotFound)) => {
                self.filesystem().inode_for(self.owner, number)
            }
            read => read,
        };
        let dinode = match read {
            Err(IoError::Filesystem(Error::NotFound)) => return Err(self.removed_errno()),
            read => read?,
        };
        self.flags.set(Some(InodeFlags {
            is_directory: dinode.is_directory(),
            has_sync_flag: dinode.flags.contains(DinodeFlags::SYNC),
        }));
        let is_same = dinode.inum.formal == self.formal || number == self.filesystem().root();
        is_same
            .then_some((holder, dinode))
            .ok_or_else(|| self.removed_errno())
    }

    /// Checks the inode as [`Self::read_dinode`] does, and keeps all nodes from freeing it until the result is dropped.
    pub(crate) fn pin(&self) -> Result<Arc<CachedInode>, Errno> {
        if let Some(pin) = self.inode.state().pin() {
            return Ok(Arc::clone(pin));
        }
        self.new_pin()
    }

    pub(crate) fn new_pin(&self) -> Result<Arc<CachedInode>, Errno> {
        let (filesystem, number) = (self.filesystem(), self.inode.number);
        let pin = filesystem.open_inode_for(self.owner, number)?;
        let (_holder, dinode) = self.read_any()?;
        // A file that lost its name since the lookup can still be opened, unless a node has freed it already.
        match dinode.links > 0 || filesystem.is_unlinked(self.owner, number)? {
            true => Ok(pin),
            false => Err(self.removed_errno()),
        }
    }

    fn flags(&self) -> Result<InodeFlags, Errno> {
        if self.flags.get().is_none() {
            self.read_any()?;
        }
        Ok(self.flags.get().expect("`read_any` sets `flags`"))
    }

    /// Returns whether the inode has the flag of `chattr +S`, which the kernel does not know.
    pub(crate) fn has_sync_flag(&self) -> Result<bool, Errno> {
        Ok(self.flags()?.has_sync_flag)
    }

    /// Returns whether the inode's flag or the mount's options ask for every change to be durable.
    fn is_synchronous(&self) -> Result<bool, Errno> {
        let (flags, calls) = (self.flags()?, &self.calls);
        Ok(flags.has_sync_flag
            || flags.is_directory && calls.options.dirsync
            || calls.connection.kernel().sync_option.is_set())
    }

    /// Makes the inode's changes durable, without its glock.
    pub(crate) fn sync_changes(&self) -> Result<(), Errno> {
        Ok(self.filesystem().sync_changes(self.inode.number)?)
    }

    /// Runs an operation that changes the inode, and returns once the change may be acknowledged.
    pub(crate) fn change<T>(
        &self,
        operation: impl FnOnce(&Filesystem, Owner, u64) -> Result<T, IoError>,
    ) -> Result<T, Errno> {
        let _pin = self.pin()?;
        let is_synchronous = self.is_synchronous()?;
        let result = operation(self.filesystem(), self.owner, self.inode.number)?;
        self.inode.state().changed_at = Some(Stamp::now());
        match is_synchronous {
            true => self.sync_changes()?,
            false => self.calls.life.acknowledge(&self.inode)?,
        }
        Ok(result)
    }

    /// Runs an operation that only reads the inode. Checking the inode twice costs less than a pin's cluster lock.
    pub(crate) fn read<T>(
        &self,
        operation: impl FnOnce(&Filesystem, Owner, u64) -> Result<T, IoError>,
    ) -> Result<T, Errno> {
        self.read_dinode()?;
        let result = operation(self.filesystem(), self.owner, self.inode.number);
        self.read_dinode()?;
        Ok(result?)
    }
}
