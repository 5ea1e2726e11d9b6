//! The FUSE daemon, which holds the state of the mount's submodules (`fuse/`, `names/` and so on) and starts their
//! jobs.
//!
//! This file and those submodules import each other, because a request passes through several of them, on several
//! threads, and carries a reference to the daemon. Each submodule's state is private to it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use dlm_locks::glocks::Holder;
use dlm_locks::{HolderFlags, Owner, State};
use fs_core::internal::mount_life::MountLife;
use fs_core::kernel_cache::Tick;

use super::activity::counters::Counters;
use super::activity::request_log::RequestLog;
use super::connection::own_calls::OwnCalls;
use super::connection::{Connection, readers};
use super::contents::Contents;
use super::fuse::waiters::Waiters;
use super::inodes::Inodes;
use super::life::Life;
use super::life::lock_files::LockFiles;
use super::locks::FileLocks;
use super::names::NameWork;
use super::names::directories::Dentries;
use super::options::MountOptions;
use super::reply::{EINTR, EIO, Errno};
use super::reports::users::Users;
use super::threads::{Lane, Pool, Pools};
use crate::filesystem::error::IoError;
use crate::filesystem::locked;
use crate::filesystem::node::{Node, Sharing};
use crate::filesystem::vfs::Filesystem;

/// The daemon that currently serves the kernel. A new daemon replaces it if the mount rejoins the cluster
/// (`life/rejoin.rs`).
pub(crate) type Current = Arc<Mutex<Arc<Daemon>>>;

pub(crate) struct Daemon {
    pub(super) node: Node,
    pub(super) filesystem: Arc<Filesystem>,
    pub(super) options: MountOptions,
    pub(super) mount_point: PathBuf,
    /// Whether other nodes can change the volume.
    pub(super) is_shared: bool,
    pub(super) inodes: Arc<Inodes>,
    pub(super) connection: Arc<Connection>,
    pub(super) waiters: Waiters,
    pub(super) dentries: Arc<Dentries>,
    pub(super) name_work: NameWork,
    pub(super) contents: Contents,
    pub(super) locks: FileLocks,
    pub(super) life: Arc<Life>,
    pub(super) lock_files: Arc<LockFiles>,
    pub(super) own_calls: Arc<OwnCalls>,
    pub(super) users: Users,
    pub(super) counters: Arc<Counters>,
    pub(super) request_log: Arc<RequestLog>,
    pub(super) pools: Pools,
    /// File handles below this number were opened before the last rejoin.
    pub(super) first_handle: u64,
    started: Instant,
    /// Unused lock owner ids. Each job borrows an id, so that the glock layer treats the job as a separate *task*.
    idle_owners: Mutex<Vec<Owner>>,
    busy: AtomicUsize,
    last_id: AtomicU64,
}

impl Daemon {
    pub(super) fn new(node: &Node, at: &Path, options: &MountOptions) -> io::Result<Self> {
        let filesystem = Arc::clone(&node.inner().filesystem);
        let is_shared = node.sharing() == Sharing::Cluster;
        let inodes = Inodes::new(filesystem.volume.superblock().root, at.into());
        let connection = Arc::<Connection>::default();
        let own_calls = OwnCalls::new(Arc::clone(&connection), inodes.places.clone());
        if is_shared {
            filesystem.directory_turn.get_or_init(|| options.hold);
        }
        let mut options = options.clone();
        options.read_only |= node.sharing() == Sharing::ReadOnly;
        options.atime &= !options.read_only;
        let life = Arc::new(Life::new(node, options.may_rejoin));
        let locks = FileLocks::new(node, &life);
        Ok(Self {
            node: node.clone(),
            mount_point: at.into(),
            is_shared,
            inodes: Arc::new(inodes),
            connection,
            waiters: Waiters::default(),
            dentries: Arc::default(),
            name_work: NameWork::new(&filesystem.glocks),
            contents: Contents::new(is_shared.then_some(options.hold)),
            filesystem,
            options,
            locks,
            life,
            lock_files: Arc::default(),
            own_calls: Arc::new(own_calls),
            users: Users::default(),
            counters: Arc::default(),
            request_log: Arc::default(),
            pools: Pools::new()?,
            first_handle: 0,
            started: Instant::now(),
            idle_owners: Mutex::default(),
            busy: AtomicUsize::new(0),
            last_id: AtomicU64::new(0),
        })
    }

    /// Creates a daemon for a new node, which takes over this daemon's FUSE connection and inodes.
    pub(super) fn successor(&self, node: &Node) -> io::Result<Self> {
        Ok(Self {
            inodes: Arc::clone(&self.inodes),
            first_handle: self.new_handle(),
            connection: Arc::clone(&self.connection),
            dentries: Arc::clone(&self.dentries),
            own_calls: Arc::clone(&self.own_calls),
            ..self.for_new_mount(node)?
        })
    }

    /// Creates a daemon for a new node, and for a new mount that replaces this daemon's mount.
    pub(super) fn for_new_mount(&self, node: &Node) -> io::Result<Self> {
        Ok(Self {
            lock_files: Arc::clone(&self.lock_files),
            counters: Arc::clone(&self.counters),
            request_log: Arc::clone(&self.request_log),
            started: self.started,
            last_id: self.new_id().into(),
            ..Self::new(node, &self.mount_point, &self.options)?
        })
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

    /// Works like [`Self::spawn`] for a read or a write, which may first have to queue in its file's lane.
    pub(super) fn spawn_in_lane(
        self: &Arc<Self>,
        pool: &Pool,
        lane: (u64, Lane),
        work: impl FnOnce(&Arc<Self>, Owner) + Send + 'static,
    ) {
        if let Some(job) = self.pools.lanes.enter(lane, self.job(Box::new(work)), pool) {
            readers::run(job, pool.handle());
        }
    }

    /// Runs `work` on a helper, and never on the thread that reads the requests.
    pub(super) fn spawn_apart(
        self: &Arc<Self>,
        work: impl FnOnce(&Arc<Self>, Owner) + Send + 'static,
    ) {
        self.pools
            .helpers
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

    /// Runs `work` as a separate task of the glock layer.
    pub(super) fn as_task<T>(&self, work: impl FnOnce(Owner) -> T) -> T {
        let idle = locked(&self.idle_owners).pop();
        let owner = idle.unwrap_or_else(|| self.filesystem.glocks.task("mount"));
        let result = work(owner);
        self.users.end(owner);
        locked(&self.idle_owners).push(owner);
        result
    }

    /// Takes an inode's glock in SH. Also accepts DF, because no attribute can change under DF either.
    pub(super) fn hold_attributes(&self, owner: Owner, number: u64) -> Result<Holder, Errno> {
        let held = (self.filesystem).hold_with(owner, number, State::Sh, HolderFlags::ANY);
        held.map_err(|error| match error {
            IoError::Interrupted if self.users.is_killed(owner) => EINTR,
            _ => EIO,
        })
    }

    /// Works like [`Self::hold_attributes`], but returns `None` instead of waiting.
    pub(super) fn try_attributes(&self, owner: Owner, number: u64) -> Option<Holder> {
        let flags = HolderFlags::ANY | HolderFlags::NOBLOCK;
        (self.filesystem.hold_with(owner, number, State::Sh, flags)).ok()
    }
}

type Work = Box<dyn FnOnce(&Arc<Daemon>, Owner) + Send>;
