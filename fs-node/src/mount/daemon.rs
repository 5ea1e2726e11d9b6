//! Constructs the parts of a mount for one node, and dispatches work to them: the kernel's requests, which `fuse/`
//! decodes, and the node's callbacks. No part refers back to the daemon.

use std::io;
use std::path::Path;
use std::sync::Arc;

use dlm_locks::Owner;
use dlm_locks::glocks::{Description, User};
use fs_core::mount_life::Admission;
use fs_node_filesystem::Node;
use fs_node_filesystem::for_mount::KernelCaches;
use parking_lot::Mutex;

use super::basics::Basics;
use super::call::Calls;
use super::contents::Contents;
use super::ioctls::Ioctls;
use super::kernels::Workarounds;
use super::locks::FileLocks;
use super::names::NameWork;
use super::names::state::Dentries;
use super::options::MountOptions;
use super::replies::Replies;
use super::reports::Reports;
use super::supervisor::Supervisor;
use super::tasks::{Spawn, Tasks};

/// The daemon that currently serves the kernel. A new daemon replaces it if the mount rejoins the cluster
/// (`supervisor/rejoin.rs`).
pub(crate) type Current = Arc<Mutex<Arc<Daemon>>>;

pub(crate) struct Daemon {
    pub(super) basics: Basics,
    pub(super) calls: Arc<Calls>,
    pub(super) locks: Arc<FileLocks>,
    pub(super) workarounds: Arc<Workarounds>,
    pub(super) contents: Arc<Contents>,
    pub(super) names: Arc<NameWork>,
    pub(super) ioctls: Ioctls,
    pub(super) replies: Arc<Replies>,
    pub(super) reports: Reports,
    pub(super) supervisor: Arc<Supervisor>,
}

impl Daemon {
    pub(super) fn new(node: &Node, at: &Path, options: &MountOptions) -> io::Result<Self> {
        let basics = Basics::new(node, at, options)?;
        Ok(Self::build(basics, Arc::default(), 0))
    }

    /// Creates a daemon for a new node, which takes over this daemon's FUSE connection and inodes.
    pub(super) fn successor(&self, node: &Node) -> io::Result<Self> {
        let first_handle = self.contents.new_handle();
        let basics = self.basics.successor(node)?;
        let dentries = Arc::clone(&self.names.dentries);
        Ok(Self::build(basics, dentries, first_handle))
    }

    /// Creates a daemon for a new node, and for a new mount that replaces this daemon's mount.
    pub(super) fn for_new_mount(&self, node: &Node) -> io::Result<Self> {
        let basics = self.basics.for_new_mount(node)?;
        Ok(Self::build(basics, Arc::default(), 0))
    }

    fn build(basics: Basics, dentries: Arc<Dentries>, first_handle: u64) -> Self {
        let calls = Arc::new(Calls::new(&basics));
        let locks = Arc::new(FileLocks::new(&basics));
        let workarounds = Arc::new(Workarounds::new(&basics));
        let contents = Arc::new(Contents::new(&basics, &workarounds, &locks, first_handle));
        let names = NameWork::new(&basics, &calls, &contents, dentries);
        let names = Arc::new(names);
        let replies = Arc::new(Replies::new(&basics, &contents, &names));
        let supervisor = Supervisor::new(&basics, &calls, &locks, &contents, &names, &replies);
        Self {
            ioctls: Ioctls::new(&basics, &names),
            reports: Reports::new(&basics, &locks, &contents, &replies),
            supervisor: Arc::new(supervisor),
            basics,
            calls,
            locks,
            workarounds,
            contents,
            names,
            replies,
        }
    }

    /// Dispatches a request with `work`, once no pause holds it back. `Life::admit` explains the arguments.
    pub(super) fn admit(
        self: &Arc<Self>,
        id: Option<u64>,
        needs: Admission,
        work: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) {
        // A request that is still queued after an unmount must not keep the daemon alive.
        let daemon = Arc::downgrade(self);
        self.basics.life.admit(id, needs, move || {
            if let Some(daemon) = daemon.upgrade() {
                work(&daemon);
            }
        });
    }
}

impl Spawn for Daemon {
    fn tasks(&self) -> &Arc<Tasks> {
        &self.basics.tasks
    }
}

/// Dispatches the node's callbacks.
impl KernelCaches for Daemon {
    fn invalidate(self: Arc<Self>, number: u64) {
        if let Some(inode) = self.basics.inodes.get(number) {
            self.basics.tasks.users.note_file(number);
            self.supervisor.give_up(&inode);
        }
    }

    fn describe(&self, users: &[User], description: &mut Description) {
        self.reports.describe_users(users, description);
    }

    fn is_killed(&self, owner: Owner) -> bool {
        self.basics.tasks.users.is_killed(owner)
    }

    fn may_abandon(&self, owner: Owner) -> bool {
        // Without other nodes, no wait for a glock is long.
        self.basics.is_shared && self.basics.tasks.users.may_abandon(owner)
    }

    fn note_change(&self, owner: Owner) {
        self.basics.tasks.users.note_change(owner);
    }

    fn is_open(&self, number: u64) -> bool {
        (self.basics.inodes.get(number)).is_some_and(|inode| inode.state().file.is_open())
    }

    fn save(self: Arc<Self>) {
        self.contents.save_stores();
    }

    fn recall(self: Arc<Self>, number: u64) {
        self.contents.recall(number);
    }
}
