//! Runs the daemon's jobs on its thread pools. Each job is a separate *task* of the glock layer, with a lock owner id
//! of its own, so that the glocks of one job conflict with those of another.

mod pools;
pub(super) mod users;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use dlm_locks::glocks::Holder;
use dlm_locks::{HolderFlags, Owner, State};
use fs_core::kernel_cache::Tick;
use fs_node_filesystem::IoError;
use fs_node_filesystem::for_mount::Filesystem;
use parking_lot::Mutex;

use self::pools::{Job, Pools};
pub(super) use self::pools::{Lane, Pool};
use self::users::Users;
use super::connection::readers;
use super::reply::{EINTR, EIO, Errno};

pub(crate) struct Tasks {
    filesystem: Arc<Filesystem>,
    pub(super) users: Users,
    pools: Pools,
    started: Instant,
    /// Unused lock owner ids. Each job borrows one.
    idle_owners: Mutex<Vec<Owner>>,
    busy: AtomicUsize,
    last_id: AtomicU64,
}

impl Tasks {
    /// After a rejoin, the clock and the ids continue those of the `previous` daemon.
    pub(super) fn new(filesystem: &Arc<Filesystem>, previous: Option<&Self>) -> io::Result<Self> {
        Ok(Self {
            filesystem: Arc::clone(filesystem),
            users: Users::default(),
            pools: Pools::new()?,
            started: previous.map_or_else(Instant::now, |it| it.started),
            idle_owners: Mutex::default(),
            busy: AtomicUsize::new(0),
            last_id: previous.map_or(0, Self::new_id).into(),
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

    // Not generic, so that tokio's task code is compiled once instead of once for each kind of request.
    fn job(self: &Arc<Self>, work: Box<dyn FnOnce(Owner) + Send>) -> Job {
        let tasks = Arc::clone(self);
        self.busy.fetch_add(1, Ordering::SeqCst);
        Box::new(move || {
            tasks.as_task(work);
            tasks.busy.fetch_sub(1, Ordering::SeqCst);
        })
    }

    /// Runs `work` as a separate task of the glock layer.
    pub(super) fn as_task<T>(&self, work: impl FnOnce(Owner) -> T) -> T {
        let idle = self.idle_owners.lock().pop();
        let owner = idle.unwrap_or_else(|| self.filesystem.glocks.task("mount"));
        let result = work(owner);
        self.users.end(owner);
        self.idle_owners.lock().push(owner);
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

/// A part of the mount that starts jobs. A job gets that part and its own task's id, and keeps the part alive.
pub(super) trait Spawn: Send + Sync + Sized + 'static {
    fn tasks(&self) -> &Arc<Tasks>;

    /// Runs `work` in `pool`. If a spare thread can take over reading requests, the reading thread runs `work` instead.
    fn spawn(self: &Arc<Self>, pool: Pool, work: impl FnOnce(&Arc<Self>, Owner) + Send + 'static) {
        readers::run(job_of(self, work), self.tasks().pools.handle(pool));
    }

    /// Works like [`Self::spawn`] for a read or a write, which may first have to queue in its file's lane.
    fn spawn_in_lane(
        self: &Arc<Self>,
        pool: Pool,
        lane: (u64, Lane),
        work: impl FnOnce(&Arc<Self>, Owner) + Send + 'static,
    ) {
        let pools = &self.tasks().pools;
        if let Some(job) = pools
            .lanes
            .enter(lane, job_of(self, work), pools.handle(pool))
        {
            readers::run(job, pools.handle(pool));
        }
    }

    /// Runs `work` on a helper, and never on the thread that reads the requests.
    fn spawn_apart(self: &Arc<Self>, work: impl FnOnce(&Arc<Self>, Owner) + Send + 'static) {
        let helpers = self.tasks().pools.handle(Pool::Helpers);
        helpers.spawn_blocking(job_of(self, work));
    }
}

fn job_of<P: Spawn>(part: &Arc<P>, work: impl FnOnce(&Arc<P>, Owner) + Send + 'static) -> Job {
    let own = Arc::clone(part);
    part.tasks().job(Box::new(move |owner| work(&own, owner)))
}
