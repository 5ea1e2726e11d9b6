//! The callbacks that write back and invalidate cached data when the node gives up a glock (a cached cluster lock),
//! like gfs2's glock operations. If a write-back fails, the node *withdraws*: it stops using the volume.

use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};

use dlm_admin::nodes::Name;
use dlm_locks::glocks::{Description, Objects, User};
use dlm_locks::{Client, GlockName, GlockType, Owner, State};

use super::orphans::Wanted;
use crate::cache::{ALL, Cache};
use crate::locked;
use crate::store::Duties;
use crate::volume::Volume;

/// The maximum number of paths that a node without a mount adds to the lock graph.
const PATHS_MAX: usize = 1024;

/// The callbacks that the glock table runs for this node's inodes and resource groups.
pub(crate) struct Hooks {
    pub(crate) volume: Arc<Volume>,
    pub(crate) cache: Arc<Cache>,
    pub(crate) retirement: Arc<Retirement>,
    /// Queues the inodes that another node wants to free. It asks for their *iopen* glock, which marks an open inode.
    pub(crate) wanted: Wanted,
}

/// Withdraws a node that cannot continue.
pub struct Retirement {
    pub client: Client,
    pub(crate) on_withdraw: OnWithdraw,
    /// The background jobs in progress, which are tracked to detect a thread that hangs.
    pub duties: Duties,
    /// Set if the node serves a mount.
    pub kernel: OnceLock<Weak<dyn KernelCaches>>,
}

/// The kernel's attribute and page caches for the node's FUSE mount.
pub trait KernelCaches: Send + Sync {
    /// Drops the attributes that are cached under an inode's glock.
    fn invalidate(self: Arc<Self>, inode: u64);

    /// Begins to drop an inode's pages, so that the kernel's cache no longer needs the glock.
    fn recall(self: Arc<Self>, inode: u64);

    /// Waits until the kernel has written back all earlier stores into mappings.
    fn save(self: Arc<Self>);

    /// Returns whether a task serves a system call whose program has been killed.
    fn is_killed(&self, owner: Owner) -> bool;

    /// Returns whether a task should stop waiting for a glock, because its program has been killed and the task has
    /// changed nothing yet.
    fn may_abandon(&self, owner: Owner) -> bool;

    /// Notes that a task has changed the volume, so that it has to finish its work.
    fn note_change(&self, owner: Owner);

    /// Returns whether a program has a file open or mapped.
    fn is_open(&self, _inode: u64) -> bool {
        false
    }

    /// See [`Objects::describe`].
    fn describe(&self, users: &[User], description: &mut Description);
}

impl Retirement {
    pub(crate) fn kernel(&self) -> Option<Arc<dyn KernelCaches>> {
        self.kernel.get()?.upgrade()
    }

    /// Stops all writes and abandons the session. The cluster fences this node, has another replay its journal, and
    /// only then releases its locks.
    pub(crate) fn withdraw(&self, volume: &Volume, why: &str) {
        // Log only the first failure.
        if volume.withdraw(why) {
            tracing::error!(why, "the node withdraws from the volume");
        }
        self.on_withdraw.call(why);
        self.client.abandon(why);
    }
}

impl Objects for Hooks {
    fn sync(&self, name: GlockName) {
        if let Some(why) = self.volume.withdrawn() {
            // The data under the glock is not written back, so the session must end before the glock can be released.
            return self.retirement.client.abandon(why);
        }
        let _duty = self.retirement.duties.begin("writing back under a glock");
        let inode = inode_of(name).and_then(|number| self.cache.cached(number));
        let data = inode.map_or(Ok(()), |inode| {
            if !self.cache.skips_write_backs.load(Ordering::Relaxed) {
                inode.write_back(ALL)?;
            }
            inode.flush_time()
        });
        if let Err(error) = data.and_then(|()| self.volume.sync_for_release(name)) {
            let counter = &self.cache.counters.io_errors;
            counter.fetch_add(1, Ordering::Relaxed);
            let why = format!("glock {name} cannot be written back: {error}");
            self.retirement.withdraw(&self.volume, &why);
        }
    }

    fn invalidate(&self, name: GlockName, to: State) {
        if let Some(inode) = inode_of(name).and_then(|number| self.cache.cached(number)) {
            let losses = &self.cache.counters.losses;
            losses.fetch_add(inode.is_unclean().into(), Ordering::SeqCst);
            inode.invalidate();
            let counter = &self.cache.counters.invalidations;
            counter.fetch_add(1, Ordering::Relaxed);
        }
        if let Some((number, kernel)) = inode_of(name).zip(self.retirement.kernel()) {
            kernel.invalidate(number);
        }
        // Metadata stays cached in DF, the state for direct I/O.
        if to == State::Un {
            self.volume.forget(name);
        }
    }

    fn caches(&self, name: GlockName) -> bool {
        // An iopen glock covers no data. After a withdrawal, `sync` must still run for it, to end the session.
        name.kind != GlockType::Iopen || self.volume.withdrawn().is_some()
    }

    fn recall(&self, name: GlockName) {
        if let Some(kernel) = self.retirement.kernel() {
            kernel.recall(name.number);
        }
    }

    fn wanted(&self, name: GlockName, to: State) {
        if name.kind == GlockType::Iopen && to == State::Un {
            self.wanted.enqueue(name.number);
        }
    }

    fn describe(&self, users: &[User], description: &mut Description) {
        let host = rustix::system::uname();
        description.details.host = Some(Name::lossy(&host.nodename().to_string_lossy()));
        if let Some(kernel) = self.retirement.kernel() {
            return kernel.describe(users, description);
        }
        let files = users
            .iter()
            .filter(|it| matches!(it.name.kind, GlockType::Inode | GlockType::Iopen));
        let mut files = Vec::from_iter(files);
        // Every open file has a holder of its iopen glock, but that holder is not involved in a wait.
        files.sort_by_key(|it| it.name.kind != GlockType::Inode);
        for number in files.iter().take(PATHS_MAX).map(|it| it.name.number) {
            if let Some(inode) = self.cache.cached(number)
                && let Some(path) = &*locked(&inode.path)
            {
                description.path(number, path);
            }
        }
    }

    fn dump(&self, name: GlockName) -> Option<String> {
        match name.kind {
            GlockType::Inode | GlockType::Iopen => self.volume.dump_inode(name.number, || {
                let inode = self.cache.cached(name.number);
                inode.map_or(0, |inode| inode.resident())
            }),
            GlockType::Rgrp => self.volume.dump_group(name),
            _ => None,
        }
    }
}

fn inode_of(name: GlockName) -> Option<u64> {
    (name.kind == GlockType::Inode).then_some(name.number)
}

/// A callback for when dirty pages cannot be written back. gfs2 withdraws then (`gfs2_withdraw`), because other nodes
/// would read stale data if the glock were released. Without a callback, the error is logged and the pages are lost.
#[derive(Clone, Default)]
pub struct OnWithdraw(Option<Arc<End>>);

type End = dyn Fn(&str) + Send + Sync;

impl OnWithdraw {
    /// Calls `end` with the reason while the glock is still held. `end` should exit the process, so that the session
    /// expires and the cluster fences it.
    pub fn new(end: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(end)))
    }

    pub(crate) fn call(&self, why: &str) {
        if let Some(end) = &self.0 {
            end(why);
        }
    }
}

impl fmt::Debug for OnWithdraw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OnWithdraw")
            .field(&self.0.is_some())
            .finish()
    }
}
