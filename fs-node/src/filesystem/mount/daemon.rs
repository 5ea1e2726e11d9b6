//! The FUSE daemon, which holds the state of the mount's submodules (`fuse/`, `names/` and so on) and starts their
//! jobs.
//!
//! This file and those submodules import each other, because a request passes through several of them, on several
//! threads, and carries a reference to the daemon. Each submodule's state is private to it.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use dlm_locks::Owner;
use dlm_locks::glocks::{Description, User};
use fs_core::internal::mount_life::Admission;

use super::activity::counters::Counters;
use super::activity::request_log::RequestLog;
use super::basics::Basics;
use super::call::Calls;
use super::connection::Connection;
use super::connection::own_calls::OwnCalls;
use super::contents::Contents;
use super::fuse::waiters::Waiters;
use super::inodes::Inodes;
use super::ioctls::Ioctls;
use super::kernels::Workarounds;
use super::life::Life;
use super::lock_files::LockFiles;
use super::locks::FileLocks;
use super::names::NameWork;
use super::names::directories::Dentries;
use super::options::MountOptions;
use super::tasks::{Spawn, Tasks};
use crate::filesystem::node::{Node, Sharing};
use crate::filesystem::vfs::Filesystem;
use crate::filesystem::vfs::KernelCaches;

/// The daemon that currently serves the kernel. A new daemon replaces it if the mount rejoins the cluster
/// (`supervisor/rejoin.rs`).
pub(crate) type Current = Arc<Mutex<Arc<Daemon>>>;

pub(crate) struct Daemon {
    pub(super) node: Node,
    pub(super) filesystem: Arc<Filesystem>,
    pub(super) options: Arc<MountOptions>,
    /// Whether other nodes can change the volume.
    pub(super) is_shared: bool,
    pub(super) inodes: Arc<Inodes>,
    pub(super) connection: Arc<Connection>,
    pub(super) waiters: Waiters,
    pub(super) calls: Arc<Calls>,
    pub(super) names: Arc<NameWork>,
    pub(super) ioctls: Ioctls,
    pub(super) workarounds: Arc<Workarounds>,
    pub(super) contents: Arc<Contents>,
    pub(super) locks: Arc<FileLocks>,
    pub(super) life: Arc<Life>,
    pub(super) lock_files: Arc<LockFiles>,
    pub(super) own_calls: Arc<OwnCalls>,
    pub(super) counters: Arc<Counters>,
    pub(super) request_log: Arc<RequestLog>,
    pub(super) tasks: Arc<Tasks>,
}

/// The records of what the kernel holds for one mount. They outlast a rejoin, unless a new mount replaces the old one.
#[derive(Clone)]
struct KernelState {
    connection: Arc<Connection>,
    inodes: Arc<Inodes>,
    own_calls: Arc<OwnCalls>,
    dentries: Arc<Dentries>,
    /// File handles below this number were opened before the last rejoin.
    first_handle: u64,
}

impl KernelState {
    fn new(node: &Node, at: &Path) -> Self {
        let root = node.inner().filesystem.volume.superblock().root;
        let (connection, inodes) = (Arc::<Connection>::default(), Inodes::new(root, at.into()));
        Self {
            own_calls: Arc::new(OwnCalls::new(
                Arc::clone(&connection),
                inodes.places.clone(),
            )),
            connection,
            inodes: Arc::new(inodes),
            dentries: Arc::default(),
            first_handle: 0,
        }
    }
}

impl Daemon {
    pub(super) fn new(node: &Node, at: &Path, options: &MountOptions) -> io::Result<Self> {
        Self::build(node, options, KernelState::new(node, at), None)
    }

    /// Creates a daemon for a new node, which takes over this daemon's FUSE connection and inodes.
    pub(super) fn successor(&self, node: &Node) -> io::Result<Self> {
        let kernel = KernelState {
            connection: Arc::clone(&self.connection),
            inodes: Arc::clone(&self.inodes),
            own_calls: Arc::clone(&self.own_calls),
            dentries: Arc::clone(&self.names.dentries),
            first_handle: self.contents.new_handle(),
        };
        Self::build(node, &self.options, kernel, Some(self))
    }

    /// Creates a daemon for a new node, and for a new mount that replaces this daemon's mount.
    pub(super) fn for_new_mount(&self, node: &Node) -> io::Result<Self> {
        let kernel = KernelState::new(node, self.inodes.mount_point());
        Self::build(node, &self.options, kernel, Some(self))
    }

    fn build(
        node: &Node,
        options: &MountOptions,
        kernel: KernelState,
        previous: Option<&Self>,
    ) -> io::Result<Self> {
        let KernelState {
            connection,
            inodes,
            own_calls,
            dentries,
            first_handle,
        } = kernel;
        let filesystem = Arc::clone(&node.inner().filesystem);
        let is_shared = node.sharing() == Sharing::Cluster;
        if is_shared {
            filesystem.directory_turn.get_or_init(|| options.hold);
        }
        let mut options = options.clone();
        options.read_only |= node.sharing() == Sharing::ReadOnly;
        options.atime &= !options.read_only;
        let options = Arc::new(options);
        let tasks = Arc::new(Tasks::new(&filesystem, previous.map(|it| &*it.tasks))?);
        let life = Arc::new(Life::new(
            node,
            options.may_rejoin,
            &connection,
            &inodes,
            &tasks,
        ));
        let basics = Basics {
            node: node.clone(),
            filesystem,
            options,
            is_shared,
            connection,
            own_calls,
            inodes,
            tasks,
            life,
            counters: previous.map_or_else(Arc::default, |it| Arc::clone(&it.counters)),
            request_log: previous.map_or_else(Arc::default, |it| Arc::clone(&it.request_log)),
        };
        let lock_files = Arc::new(LockFiles::new(&basics, previous.map(|it| &*it.lock_files)));
        let locks = Arc::new(FileLocks::new(node, &basics.life));
        let workarounds = Arc::new(Workarounds::new(&basics));
        let contents = Arc::new(Contents::new(&basics, &workarounds, &locks, first_handle));
        let calls = Arc::new(Calls::new(&basics));
        let names = Arc::new(NameWork::new(
            &basics,
            &calls,
            &contents,
            &lock_files,
            dentries,
        ));
        let ioctls = Ioctls::new(&basics, &names);
        let Basics {
            node,
            filesystem,
            options,
            is_shared,
            connection,
            own_calls,
            inodes,
            tasks,
            life,
            counters,
            request_log,
        } = basics;
        Ok(Self {
            waiters: Waiters::default(),
            calls,
            names,
            ioctls,
            node,
            filesystem,
            options,
            is_shared,
            connection,
            own_calls,
            inodes,
            tasks,
            life,
            counters,
            request_log,
            lock_files,
            locks,
            workarounds,
            contents,
        })
    }

    /// Dispatches a request with `work`, once no pause holds it back. See [`Life::admit`].
    pub(super) fn admit(
        self: &Arc<Self>,
        id: Option<u64>,
        needs: Admission,
        work: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) {
        let daemon = Arc::clone(self);
        self.life.admit(id, needs, move || work(&daemon));
    }
}

impl Spawn for Daemon {
    fn tasks(&self) -> &Arc<Tasks> {
        &self.tasks
    }
}

/// Dispatches the node's callbacks.
impl KernelCaches for Daemon {
    fn invalidate(self: Arc<Self>, number: u64) {
        if let Some(inode) = self.inodes.get(number) {
            self.tasks.users.note_file(number);
            self.revoke(&inode);
        }
    }

    fn describe(&self, users: &[User], description: &mut Description) {
        self.describe_users(users, description);
    }

    fn is_killed(&self, owner: Owner) -> bool {
        self.tasks.users.is_killed(owner)
    }

    fn may_abandon(&self, owner: Owner) -> bool {
        // Without other nodes, no wait for a glock is long.
        self.is_shared && self.tasks.users.may_abandon(owner)
    }

    fn note_change(&self, owner: Owner) {
        self.tasks.users.note_change(owner);
    }

    fn is_open(&self, number: u64) -> bool {
        (self.inodes.get(number)).is_some_and(|inode| inode.state().file.is_open())
    }

    fn save(self: Arc<Self>) {
        self.contents.save_stores();
    }

    fn recall(self: Arc<Self>, number: u64) {
        self.contents.recall(number);
    }
}
