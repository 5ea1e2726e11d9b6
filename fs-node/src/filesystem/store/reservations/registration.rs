//! A node's key, and its fences of other nodes.
//!
//! From before it registers until its session ends, a node holds a lock with its key's name in the nodes' lockspace.
//! So a key whose lock is free belongs to no live node of the cluster, and never will again.

use std::io;
use std::sync::{Mutex, OnceLock, PoisonError, RwLock};
use std::time::{Duration, Instant};

use dlm_admin::nodes::NODE_KEY;
use dlm_locks::{Guard, LockError, Lockspace, Mode, SessionId};
use fs_core::reservations::{self, Failure, Key, Watch};
use tokio::time::{sleep, timeout};

use super::{SharedDisk, to_error};

/// The lock of the node that removes keys. A key vanishes before its writes have ended, so nobody may look meanwhile.
const REMOVING: &str = "removing keys";

/// How long a node waits for its machine's former session to end. Covers a lease and a slow fence command.
const PREDECESSOR_MAX: Duration = Duration::from_secs(60);

const ASK_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// How often a refused write is repeated. Each time, another path may have appeared.
const REPEATS_MAX: usize = 8;

/// A node's right to write to its disk.
pub(crate) struct Registration {
    disk: SharedDisk,
    tenure: u64,
    key: Key,
    nodes: Lockspace,
    _held: Guard,
    /// Each write shares this, and [`reservations::mend`] has it alone.
    writing: RwLock<()>,
    /// Set once the disk protects the node, with the origin of its times.
    watch: OnceLock<(Instant, Mutex<Watch>)>,
    /// Why no write may begin any more.
    lost: OnceLock<String>,
}

impl Registration {
    /// Takes the key's lock. The node then has to [`Self::take`] the disk or [`Self::join`] the others.
    pub(crate) async fn new(disk: SharedDisk, tenure: u64, nodes: &Lockspace) -> io::Result<Self> {
        let key = Key::of(tenure, nodes.client().id().0);
        let held = nodes.lock(lock_of(key), Mode::Ex).await;
        Ok(Self {
            disk,
            tenure,
            key,
            nodes: nodes.clone(),
            _held: held.map_err(io::Error::other)?,
            writing: RwLock::new(()),
            watch: OnceLock::new(),
            lost: OnceLock::new(),
        })
    }

    /// Registers in place of this machine's former keys, and fences nobody. The volume must have no live node.
    pub(crate) fn enter(&self) -> io::Result<()> {
        let paths = self.disk.paths()?;
        let former = reservations::keys_here(&paths).map_err(to_error)?;
        reservations::register(&paths, self.key, &former).map_err(to_error)
    }

    /// Fences all other machines, once the node has won its bid.
    pub(crate) fn take(&self) -> io::Result<()> {
        reservations::reserve_alone(&self.disk.paths()?, self.key).map_err(to_error)?;
        self.begin_watch();
        Ok(())
    }

    /// Registers beside the tenure's other nodes.
    pub(crate) async fn join(&self) -> io::Result<()> {
        let mut former = reservations::keys_here(&self.disk.paths()?).map_err(to_error)?;
        for at in (0..former.len()).rev() {
            // A key that stays in use is that of another machine with the same identity.
            let ended = self.nodes.lock(lock_of(former[at]), Mode::Pr);
            match timeout(PREDECESSOR_MAX, ended).await {
                Ok(ended) => drop(ended.map_err(io::Error::other)?),
                Err(_) => _ = former.remove(at),
            }
        }
        reservations::register(&self.disk.paths()?, self.key, &former).map_err(to_error)?;
        self.fence(None).await?;
        self.begin_watch();
        Ok(())
    }

    fn begin_watch(&self) {
        // An earlier version may have accepted such a disk, and its volume must still mount.
        if let Ok(Ok(false)) = self.disk.paths().map(|paths| paths.keeps_keys()) {
            tracing::warn!(
                "the device forgets its keys in a power cut, so a machine that was fenced can then write again; \
                 also set up a fence agent (docs/fencing.md)"
            );
        }
        self.watch
            .get_or_init(|| (Instant::now(), Mutex::default()));
    }

    /// Looks whether the reservation is still there, if that is due. The tenure's beats make an idle node look too.
    fn watch(&self) {
        let Some((origin, watch)) = self.watch.get() else {
            return;
        };
        let mut watch = watch.lock().unwrap_or_else(PoisonError::into_inner);
        let now_us = origin.elapsed().as_micros() as u64;
        let check = || reservations::check(&self.disk.paths().map_err(Failure::Disk)?, self.key);
        if self.lost().is_none()
            && let Err(failure) = watch.before_write(now_us, check)
        {
            self.lost.get_or_init(|| failure.to_string());
        }
    }

    /// Makes the disk refuse the writes of `dead`. Also removes the keys of all sessions that have ended, because a path
    /// of the dead node that was down when it mounted can still have one of those. Blocks its thread.
    pub(crate) async fn fence(&self, dead: Option<SessionId>) -> io::Result<()> {
        let removing = patiently(|| self.nodes.lock(REMOVING, Mode::Ex)).await;
        let _removing = removing.map_err(io::Error::other)?;
        let paths = self.disk.paths()?;
        let state = reservations::state(&paths).map_err(to_error)?;
        // The dead node's lock may not be free yet.
        let mut victims = Vec::from_iter(dead.map(|dead| Key::of(self.tenure, dead.0)));
        for key in state.others(self.key) {
            match patiently(|| self.nodes.try_lock(lock_of(key), Mode::Pr)).await {
                Ok(_) => victims.push(key),
                Err(LockError::TryFailed) => {}
                Err(error) => return Err(io::Error::other(error)),
            }
        }
        reservations::remove(&paths, self.key, &victims).map_err(to_error)
    }

    /// Runs `write`. If the disk refuses it only because it took a new path, registers that and runs it again.
    pub(crate) fn write<T>(&self, write: impl Fn() -> io::Result<T>) -> io::Result<T> {
        self.watch();
        for _ in 0..REPEATS_MAX {
            let writing = self.writing.read().unwrap_or_else(PoisonError::into_inner);
            if self.lost().is_some() {
                break;
            }
            match write() {
                Err(error) if error.raw_os_error() == Some(libc::EBADE) => drop(writing),
                done => return done,
            }
            let _alone = self.writing.write().unwrap_or_else(PoisonError::into_inner);
            if self.lost().is_none()
                && let Err(error) = self.mend()
            {
                self.lost.get_or_init(|| error.to_string());
            }
        }
        let why = "the device refuses writes on a path that cannot get the node's key";
        Err(io::Error::other(self.lost().unwrap_or(why)))
    }

    fn mend(&self) -> io::Result<()> {
        reservations::mend(&self.disk.paths()?, self.key).map_err(to_error)
    }

    /// Returns why the node has lost the right to write, if it has.
    pub(crate) fn lost(&self) -> Option<&str> {
        self.lost.get().map(String::as_str)
    }
}

/// Repeats a request while the session is busy, because a survivor whose fence fails has to withdraw.
async fn patiently<F>(request: impl Fn() -> F) -> Result<Guard, LockError>
where
    F: Future<Output = Result<Guard, LockError>>,
{
    loop {
        match request().await {
            Err(LockError::QueueFull | LockError::InFlight) => sleep(ASK_AGAIN_AFTER).await,
            answer => return answer,
        }
    }
}

fn lock_of(key: Key) -> String {
    format!("{NODE_KEY}{key}")
}
