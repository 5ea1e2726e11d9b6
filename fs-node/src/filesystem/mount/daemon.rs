//! The FUSE daemon, which holds the state of the mount's submodules (`fuse/`, `names/` and so on) and starts their
//! jobs.
//!
//! This file and those submodules import each other, because a request passes through several of them, on several
//! threads, and carries a reference to the daemon. Each submodule's state is private to it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use fs_core::internal::mount_life::MountLife;

use super::activity::counters::Counters;
use super::activity::request_log::RequestLog;
use super::connection::Connection;
use super::connection::own_calls::OwnCalls;
use super::contents::Contents;
use super::fuse::waiters::Waiters;
use super::inodes::Inodes;
use super::life::Life;
use super::life::lock_files::LockFiles;
use super::locks::FileLocks;
use super::names::NameWork;
use super::names::directories::Dentries;
use super::options::MountOptions;
use super::reply::{EIO, Errno};
use super::tasks::{Spawn, Tasks};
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
    pub(super) counters: Arc<Counters>,
    pub(super) request_log: Arc<RequestLog>,
    pub(super) tasks: Arc<Tasks>,
    /// File handles below this number were opened before the last rejoin.
    pub(super) first_handle: u64,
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
            tasks: Arc::new(Tasks::new(&filesystem, None)?),
            filesystem,
            options,
            locks,
            life,
            lock_files: Arc::default(),
            own_calls: Arc::new(own_calls),
            counters: Arc::default(),
            request_log: Arc::default(),
            first_handle: 0,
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
            tasks: Arc::new(Tasks::new(&node.inner().filesystem, Some(&self.tasks))?),
            ..Self::new(node, &self.mount_point, &self.options)?
        })
    }

    pub(super) fn check_serving(&self) -> Result<(), Errno> {
        let has_stopped = self.life.ask(MountLife::has_stopped);
        if has_stopped { Err(EIO) } else { Ok(()) }
    }
}

impl Spawn for Daemon {
    fn tasks(&self) -> &Arc<Tasks> {
        &self.tasks
    }
}
