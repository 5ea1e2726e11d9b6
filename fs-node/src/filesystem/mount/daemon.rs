//! The state that a FUSE mount's requests share ([`Daemon`]), one request's context ([`Call`]), and the thread pools.
//! A file's *loan* keeps its glock (cluster lock) on this node while the kernel may cache its pages, until a *recall*
//! drops them. A *pin* keeps all nodes from freeing an inode. An *own call* is the daemon's system call on its mount.
//!
//! The thread that reads a request must not block until another thread can take over the reading (`fuse/readers.rs`).
//! All other work runs in separate pools, so that waiting jobs cannot occupy the threads that would wake them.
//!
//! The files of this folder import each other, because each has a part of `Daemon`'s state and the methods that use it.

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use dlm_locks::glocks::Holder;
use dlm_locks::{HolderFlags, Owner, State};
use fs_core::gfs2::Error;
use fs_core::gfs2::disk::{Dinode, DinodeFlags, Inum};
use fs_core::internal::mount_life::MountLife;
use fs_core::kernel_cache::{Tick, Timing};
use tokio::runtime::{Builder, Handle, Runtime};

use super::allowance::Allowances;
use super::buffers::Buffers;
use super::caller::Caller;
use super::counters::Counters;
use super::fuse::notify::{Abilities, Kernel};
use super::fuse::readers;
use super::fuse::waiters::Waiters;
use super::inodes::{EIO, ENOENT, ESTALE, Errno, Inode, Inodes, Stamp};
use super::life::Life;
use super::locks::FileLocks;
use super::options::MountOptions;
use super::own_calls::OwnCalls;
use super::submitted;
use super::users::Users;
use super::walks::Walks;
use crate::filesystem::cache::CachedInode;
use crate::filesystem::error::IoError;
use crate::filesystem::locked;
use crate::filesystem::node::{Node, Sharing};
use crate::filesystem::vfs::Filesystem;

/// The maximum number of threads in a pool. Further work queues, bounded by the programs that wait for it.
const THREADS_MAX: usize = 512;

/// The limit for `helpers`. A job there may block on a program's kernel lock, so the job that frees it must not queue.
const HELPERS_MAX: usize = 1 << 15;

/// How often the daemon checks on a program's thread, if the kernel sends no request to show that thread's progress.
pub(super) const POLL_INTERVAL: Duration = Duration::from_micros(200);

/// How long the daemon holds a loan or delays an answer for a thread that is stuck in the kernel. The thread may need a
/// file that another node is holding for a stuck thread of its own, so waiting without a limit could deadlock.
pub(super) const ASLEEP_MAX: Duration = Duration::from_secs(1);

/// Threads that start on demand and end when idle.
pub(super) struct Pool(Option<Runtime>);

impl Pool {
    fn new(name: &str, threads_max: usize) -> io::Result<Self> {
        let mut builder = Builder::new_current_thread();
        builder.thread_name(name).max_blocking_threads(threads_max);
        Ok(Self(Some(builder.build()?)))
    }

    fn handle(&self) -> &Handle {
        self.0
            .as_ref()
            .expect("the pool has not been dropped")
            .handle()
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        // One of its own threads may drop it.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// The daemon that serves the kernel. A new one replaces it if the mount rejoins the cluster (`rejoin.rs`).
pub(super) type Current = Arc<Mutex<Arc<Daemon>>>;

pub(crate) struct Daemon {
    pub(super) node: Node,
    pub(super) filesystem: Arc<Filesystem>,
    pub(super) options: MountOptions,
    pub(super) mount_point: PathBuf,
    /// Whether other nodes can change the volume.
    pub(super) is_shared: bool,
    pub(super) timing: Timing,
    pub(super) inodes: Arc<Inodes>,
    pub(super) locks: FileLocks,
    pub(super) users: Users,
    pub(super) walks: Walks,
    pub(super) waiters: Waiters,
    pub(super) life: Arc<Life>,
    /// File handles below this number were opened before the last rejoin.
    pub(super) first_handle: u64,
    pub(super) kernel: OnceLock<Arc<Kernel>>,
    pub(super) abilities: OnceLock<Abilities>,
    pub(super) buffers: Buffers,
    pub(super) allowances: Allowances,
    pub(super) submitted: submitted::Queue,
    pub(super) own_calls: Arc<OwnCalls>,
    pub(super) counters: Arc<Counters>,
    /// Whether a write-back has arrived since the last [`Self::save_stores`].
    pub(super) has_write_backs: AtomicBool,
    /// Runs ordinary requests, which may wait for a glock that another node holds.
    pub(super) requests: Pool,
    /// Runs I/O on files that already have their loan. It has its own threads, because invalidations wait for it.
    pub(super) transfers: Pool,
    pub(super) invalidations: Pool,
    pub(super) recalls: Pool,
    pub(super) freeing: Pool,
    /// The *helpers* run all work that a request waits for: getting a loan, timers, own calls and their requests.
    pub(super) helpers: Pool,
    /// Unlinked inodes that the kernel has forgotten, for the pool `freeing` to free.
    pub(super) to_free: Mutex<Vec<Inum>>,
    started: Instant,
    /// Unused lock owner ids. Each job borrows one, which makes it a *task* of its own for the glocks.
    idle_owners: Mutex<Vec<Owner>>,
    busy: AtomicUsize,
    last_id: AtomicU64,
}

impl Daemon {
    pub(super) fn new(node: &Node, at: &Path, options: &MountOptions) -> io::Result<Self> {
        let filesystem = Arc::clone(&node.inner().filesystem);
        let is_shared = node.sharing() == Sharing::Cluster;
        let hold = u64::try_from(options.hold.as_micros()).unwrap_or(u64::MAX);
        let inodes = Inodes::default();
        let timing = Timing {
            hold: if is_shared { hold } else { 0 },
            ..Timing::DEFAULT
        };
        if is_shared {
            filesystem.directory_turn.get_or_init(|| options.hold);
        }
        inodes.remember(filesystem.volume.superblock().root);
        let mut options = options.clone();
        options.read_only |= node.sharing() == Sharing::ReadOnly;
        options.atime &= !options.read_only;
        let life = Arc::new(Life::new(node, options.may_rejoin));
        let locks = FileLocks::new(node, &life);
        Ok(Self {
            node: node.clone(),
            walks: Walks::new(filesystem.glocks.task("read-ahead")),
            filesystem,
            options,
            mount_point: at.into(),
            is_shared,
            timing,
            inodes: Arc::new(inodes),
            locks,
            users: Users::default(),
            waiters: Waiters::default(),
            life,
            first_handle: 0,
            kernel: OnceLock::new(),
            abilities: OnceLock::new(),
            buffers: Buffers::default(),
            allowances: Allowances::default(),
            submitted: submitted::Queue::default(),
            own_calls: Arc::default(),
            counters: Arc::default(),
            has_write_backs: AtomicBool::new(false),
            requests: Pool::new("mount-request", THREADS_MAX)?,
            transfers: Pool::new("mount-transfer", THREADS_MAX)?,
            invalidations: Pool::new("mount-inval", THREADS_MAX)?,
            recalls: Pool::new("mount-recall", THREADS_MAX)?,
            freeing: Pool::new("mount-free", 1)?,
            helpers: Pool::new("mount-helper", HELPERS_MAX)?,
            to_free: Mutex::default(),
            started: Instant::now(),
            idle_owners: Mutex::default(),
            busy: AtomicUsize::new(0),
            last_id: AtomicU64::new(0),
        })
    }

    /// Makes a daemon for a new node, with this one's connection to the kernel and its inodes.
    pub(super) fn successor(&self, node: &Node) -> io::Result<Self> {
        Ok(Self {
            inodes: Arc::clone(&self.inodes),
            first_handle: self.new_handle(),
            kernel: self.kernel.clone(),
            abilities: self.abilities.clone(),
            own_calls: Arc::clone(&self.own_calls),
            ..self.for_new_mount(node)?
        })
    }

    /// Makes a daemon for a new node and a mount that replaces this one's.
    pub(super) fn for_new_mount(&self, node: &Node) -> io::Result<Self> {
        Ok(Self {
            counters: Arc::clone(&self.counters),
            started: self.started,
            last_id: self.new_id().into(),
            ..Self::new(node, &self.mount_point, &self.options)?
        })
    }

    pub(super) fn kernel(&self) -> &Kernel {
        self.kernel.get().expect("set before the first request")
    }

    pub(super) fn abilities(&self) -> Abilities {
        self.abilities.get().copied().unwrap_or_default()
    }

    pub(super) fn now(&self) -> Tick {
        Tick(self.started.elapsed().as_micros() as u64)
    }

    /// Returns a unique number for a handle or a job.
    pub(super) fn new_id(&self) -> u64 {
        self.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(super) fn is_idle(&self) -> bool {
        self.busy.load(Ordering::SeqCst) == 0
    }

    pub(super) fn check_serving(&self) -> Result<(), Errno> {
        let has_stopped = self.life.ask(MountLife::has_stopped);
        if has_stopped { Err(EIO) } else { Ok(()) }
    }

    pub(super) fn spawn(
        self: &Arc<Self>,
        pool: &Pool,
        work: impl FnOnce(&Arc<Self>, Owner) + Send + 'static,
    ) {
        readers::run(self.job(Box::new(work)), pool.handle());
    }

    /// Runs `work` on a helper, and never on the thread that reads the requests.
    pub(super) fn spawn_apart(
        self: &Arc<Self>,
        work: impl FnOnce(&Arc<Self>, Owner) + Send + 'static,
    ) {
        self.helpers
            .handle()
            .spawn_blocking(self.job(Box::new(work)));
    }

    // Not generic, so that tokio's task code is compiled once instead of once for each kind of request.
    fn job(self: &Arc<Self>, work: Work) -> Box<dyn FnOnce() + Send> {
        let daemon = Arc::clone(self);
        self.busy.fetch_add(1, Ordering::SeqCst);
        Box::new(move || {
            daemon.as_task(|owner| work(&daemon, owner));
            daemon.busy.fetch_sub(1, Ordering::SeqCst);
        })
    }

    /// Runs `work` as a task of its own for the glocks.
    pub(super) fn as_task<T>(&self, work: impl FnOnce(Owner) -> T) -> T {
        let idle = locked(&self.idle_owners).pop();
        let owner = idle.unwrap_or_else(|| self.filesystem.glocks.task("mount"));
        let result = work(owner);
        self.users.end(owner);
        locked(&self.idle_owners).push(owner);
        result
    }

    /// Begins a request about an inode, on the reading thread.
    pub(super) fn call(self: &Arc<Self>, caller: Caller, number: u64) -> Result<Call, Errno> {
        self.check_serving()?;
        Ok(self.call_on(caller, self.inodes.get(number).ok_or(ESTALE)?))
    }

    pub(super) fn call_on(self: &Arc<Self>, caller: Caller, inode: Arc<Inode>) -> Call {
        let mut state = inode.state();
        (state.thread, state.request) = (caller.pid, state.request.max(caller.request));
        let formal = state.formal;
        drop(state);
        Call {
            daemon: Arc::clone(self),
            inode,
            formal,
            caller,
            owner: Owner::default(),
            flags: Cell::new(None),
        }
    }

    /// Takes an inode's glock in SH. Accepts DF too, because no attribute changes under that either.
    pub(super) fn hold_attributes(&self, owner: Owner, number: u64) -> Result<Holder, Errno> {
        let held = (self.filesystem).hold_with(owner, number, State::Sh, HolderFlags::ANY);
        held.map_err(|_| EIO)
    }

    /// Works like [`Self::hold_attributes`] if that needs no wait.
    pub(super) fn try_attributes(&self, owner: Owner, number: u64) -> Option<Holder> {
        let flags = HolderFlags::ANY | HolderFlags::NOBLOCK;
        (self.filesystem.hold_with(owner, number, State::Sh, flags)).ok()
    }
}

type Work = Box<dyn FnOnce(&Arc<Daemon>, Owner) + Send>;

/// One request about one inode.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) daemon: Arc<Daemon>,
    pub(super) inode: Arc<Inode>,
    /// The inode's generation (gfs2's formal number) when the request arrived.
    pub(super) formal: u64,
    pub(super) caller: Caller,
    /// The task that requests its glocks. [`Self::spawn`] and [`Self::for_task`] assign one.
    pub(super) owner: Owner,
    /// Flags from the request's last read of the inode. Reading it again could take the glock back from another node.
    flags: Cell<Option<InodeFlags>>,
}

#[derive(Clone, Copy)]
struct InodeFlags {
    is_directory: bool,
    has_sync_flag: bool,
}

impl Call {
    pub(super) fn filesystem(&self) -> &Filesystem {
        &self.daemon.filesystem
    }

    /// Continues on a thread that may wait.
    pub(super) fn spawn(self, work: impl FnOnce(Self) + Send + 'static) {
        let daemon = Arc::clone(&self.daemon);
        let pool = match self.caller.is_own {
            true => &daemon.helpers,
            false => &daemon.requests,
        };
        daemon.spawn(pool, move |daemon, owner| {
            daemon.users.begin(owner, self.caller.pid);
            work(self.for_task(owner));
        });
    }

    pub(super) fn for_task(self, owner: Owner) -> Self {
        Self { owner, ..self }
    }

    /// Returns the same request for another inode that the kernel knows, such as a rename's target directory.
    pub(super) fn for_inode(&self, number: u64) -> Result<Self, Errno> {
        Ok(self.daemon.call(self.caller, number)?.for_task(self.owner))
    }

    /// Returns the same request for an inode that its answer gives to the kernel.
    pub(super) fn remember(&self, dinode: &Dinode) -> Self {
        let inode = self.daemon.inodes.remember(dinode.inum);
        self.daemon.call_on(self.caller, inode).for_task(self.owner)
    }

    /// Reads the inode under SH, and checks that no node has freed it.
    pub(super) fn read_dinode(&self) -> Result<(Holder, Dinode), Errno> {
        self.read_dinode_under(self.daemon.hold_attributes(self.owner, self.inode.number)?)
    }

    pub(super) fn read_dinode_under(&self, holder: Holder) -> Result<(Holder, Dinode), Errno> {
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
    pub(super) fn read_any(&self) -> Result<(Holder, Dinode), Errno> {
        self.read_any_under(self.daemon.hold_attributes(self.owner, self.inode.number)?)
    }

    fn read_any_under(&self, holder: Holder) -> Result<(Holder, Dinode), Errno> {
        let number = self.inode.number;
        let read = match self.filesystem().inode(number) {
            // Only the bitmap tells a freed inode from a damaged one.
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
    pub(super) fn pin(&self) -> Result<Arc<CachedInode>, Errno> {
        if let Some(pin) = self.inode.state().pin() {
            return Ok(Arc::clone(pin));
        }
        self.new_pin()
    }

    pub(super) fn new_pin(&self) -> Result<Arc<CachedInode>, Errno> {
        let (filesystem, number) = (self.filesystem(), self.inode.number);
        let pin = filesystem.open_inode(number)?;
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
    pub(super) fn has_sync_flag(&self) -> Result<bool, Errno> {
        Ok(self.flags()?.has_sync_flag)
    }

    /// Returns whether the inode's flag or the mount's options ask for every change to be durable.
    fn is_synchronous(&self) -> Result<bool, Errno> {
        let (flags, daemon) = (self.flags()?, &self.daemon);
        Ok(flags.has_sync_flag
            || flags.is_directory && daemon.options.dirsync
            || daemon.kernel().sync_option.is_set())
    }

    /// Makes the inode's changes durable, without its glock.
    pub(super) fn sync_changes(&self) -> Result<(), Errno> {
        Ok(self.filesystem().sync_changes(self.inode.number)?)
    }

    /// Runs an operation that changes the inode, and returns once that may be acknowledged.
    pub(super) fn change<T>(
        &self,
        operation: impl FnOnce(&Filesystem, Owner, u64) -> Result<T, IoError>,
    ) -> Result<T, Errno> {
        let _pin = self.pin()?;
        let is_synchronous = self.is_synchronous()?;
        let result = operation(self.filesystem(), self.owner, self.inode.number)?;
        self.inode.state().changed_at = Some(Stamp::now());
        match is_synchronous {
            true => self.sync_changes()?,
            false => self.daemon.acknowledge(&self.inode)?,
        }
        Ok(result)
    }

    /// Runs an operation that only reads the inode. Checking the inode twice costs less than a pin's cluster lock.
    pub(super) fn read<T>(
        &self,
        operation: impl FnOnce(&Filesystem, Owner, u64) -> Result<T, IoError>,
    ) -> Result<T, Errno> {
        self.read_dinode()?;
        let result = operation(self.filesystem(), self.owner, self.inode.number);
        self.read_dinode()?;
        Ok(result?)
    }
}

/// Polls until `is_done`. This is for waits that are too rare to justify a condition variable.
pub(super) fn poll_until(mut is_done: impl FnMut() -> bool) {
    while !is_done() {
        std::thread::sleep(Duration::from_millis(2));
    }
}
