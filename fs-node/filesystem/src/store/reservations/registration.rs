//! Registers a node's SCSI or NVMe persistent reservation key, and fences other nodes by removing their keys.
//! [`fs_core::reservations`] has the rules.
//!
//! The first node of a cluster registers its key, bids for ownership of the volume ([`fs_core::tenure`]), and fences
//! all other hosts if it wins. Later nodes register their keys alongside the existing keys.
//!
//! To remove stale keys, a node must know which keys are still in use. So each node holds a lock that is named after
//! its key, in the nodes' lockspace ([`nodes_lockspace`]), from before it registers until its session ends. A key whose
//! lock is free therefore belongs to no live node of the cluster, and never will again.
//!
//! Only a host that has a key can remove another key. So the node that replays a dead node's journal also removes the
//! dead node's key, and the lock servers need to know nothing about reservations.

use std::io;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::time::{Duration, Instant};

use dlm_admin::nodes::{NODE_KEY, nodes_lockspace};
use dlm_locks::{Guard, Lease, LockError, Lockspace, Mode, SessionId};
use fs_core::reservations::{self, Failure, Key, Mending, State, Watch};
use rustix::time::{ClockId, clock_gettime};
use tokio::time::{sleep, timeout};

use super::{Paths, SharedDisk, kernel, to_error};
use crate::store::takeover::any_node_writes_heartbeats;
use crate::store::temporary::{is_temporary, retry_while_temporary, temporary};

/// The lock that a node holds while it removes keys. A key disappears before its owner's writes have ended, so no other
/// node may rely on the list of keys meanwhile.
const REMOVING: &str = "removing keys";

/// How long a node waits for its host's former session to end, before its caller decides whether to go on.
const PREDECESSOR_MAX: Duration = Duration::from_secs(60);

/// How long a disk may keep executing a command whose reply was lost.
const COMMAND_MAX: Duration = Duration::from_millis(kernel::TIMEOUT_MS as u64);

/// How often a node whose fence keeps failing asks the nodes for a heartbeat, to learn whether they can still write.
const COMPARE_EVERY: Duration = Duration::from_secs(30);
/// How long the node waits for that heartbeat.
const HEARTBEAT_MAX: Duration = Duration::from_secs(5);

/// The delay before a lock request is repeated because the session was busy.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// How many times a refused write is retried. Each time, another path may have appeared.
const REPEATS_MAX: usize = 8;

/// A node's registration with its disk, which allows the node to write.
pub(crate) struct Registration {
    disk: SharedDisk,
    ownership: u64,
    key: Key,
    nodes: Lockspace,
    _held: Guard,
    /// Each write holds this lock shared. `mend`, which registers the key on a new path to the disk, holds it
    /// exclusively.
    writing: RwLock<Repairs>,
    /// Each asynchronous write holds a clone, and `mend` waits until all clones have been dropped.
    submitted: KeyGuard,
    /// Schedules the periodic checks that the reservation still exists. It is set once the reservation protects the
    /// node, and `Watch` counts time from that `Instant`.
    watch: OnceLock<(Instant, Mutex<Watch>)>,
    /// Why no write may begin any more.
    lost: OnceLock<String>,
}

#[derive(Default)]
struct Repairs {
    /// The repair in progress. No write begins while a repair is unfinished.
    unfinished: Option<Repair>,
    finished: u64,
}

/// The steps of a repair (`mend`). All steps but the first are needed only if the disk has refused a path that has the
/// key.
enum Repair {
    Adding(Mending),
    /// Registering the key again. The state holds the keys from before this step.
    RegisteringAnew(State),
    /// Waiting until the lease has been renewed by a keepalive from after this `CLOCK_BOOTTIME` value.
    AwaitingRenewal(Duration),
}

/// Prevents the node from registering its key on a new path while an asynchronous write is in flight.
#[derive(Clone, Default)]
pub(crate) struct KeyGuard(Arc<()>);

impl Registration {
    /// Takes the key's lock. The node then has to [`Self::take`] the disk or [`Self::join`] the others.
    pub(crate) async fn new(
        disk: SharedDisk,
        ownership: u64,
        nodes: &Lockspace,
    ) -> io::Result<Self> {
        let key = Key::of(ownership, nodes.client().id().0);
        let held = nodes.lock(lock_of(key), Mode::Ex).await;
        Ok(Self {
            disk,
            ownership,
            key,
            nodes: nodes.clone(),
            _held: held.map_err(io::Error::other)?,
            writing: RwLock::default(),
            submitted: KeyGuard::default(),
            watch: OnceLock::new(),
            lost: OnceLock::new(),
        })
    }

    /// Registers the node's key before its bid, because the bid is a write. The key replaces this host's former keys,
    /// and no node is fenced. The volume must have no live node.
    pub(crate) async fn enter(&self) -> io::Result<()> {
        self.register(async |_| Ok(())).await
    }

    /// Fences all other hosts, once the node has won its bid.
    pub(crate) async fn take(&self) -> io::Result<()> {
        let taking = self.ask(|paths| reservations::reserve_alone(paths, self.key));
        taking.await?;
        self.begin_watch();
        Ok(())
    }

    /// Registers alongside the cluster's other nodes. The error is temporary if this host's previous node has not ended
    /// yet.
    pub(crate) async fn join(&self) -> io::Result<()> {
        self.register(async |key| self.await_end(key).await).await?;
        self.fence(None).await?;
        self.begin_watch();
        Ok(())
    }

    /// Registers in place of this host's keys, if `may_replace` accepts each of them.
    async fn register(&self, may_replace: impl AsyncFn(Key) -> io::Result<()>) -> io::Result<()> {
        let (mut former, mut is_refused) = (Vec::new(), false);
        // A path that was down during one search shows its key only in the next.
        loop {
            let mut found = self.ask(reservations::keys_here).await?;
            found.retain(|key| *key != self.key && !former.contains(key));
            if is_refused && found.is_empty() {
                return Err(to_error(Failure::PathTaken));
            }
            for key in found {
                may_replace(key).await?;
                former.push(key);
            }
            let register = |paths: &Paths| match reservations::register(paths, self.key, &former) {
                Err(Failure::PathTaken) => Ok(false),
                done => done.map(|()| true),
            };
            if self.ask(register).await? {
                return Ok(());
            }
            is_refused = true;
        }
    }

    /// Waits until the session that owns `key` ends. A session that does not end is not fenced yet, or belongs to
    /// another host with the same identity.
    async fn await_end(&self, key: Key) -> io::Result<()> {
        match timeout(PREDECESSOR_MAX, self.nodes.lock(lock_of(key), Mode::Pr)).await {
            Ok(ended) => ended.map(drop).map_err(io::Error::other),
            Err(_) => Err(temporary(to_error(Failure::PathTaken).to_string())),
        }
    }

    /// Runs `call` on the current paths, and again after each temporary error, until the session ends.
    async fn ask<T>(
        &self,
        call: impl Fn(&Paths) -> Result<T, Failure<io::Error>>,
    ) -> io::Result<T> {
        let attempt = async || {
            let paths = self.disk.paths()?;
            let result = call(&paths).map_err(to_error);
            // The next attempt may find that the key is gone, but cannot tell whether the key's writes have ended.
            if result.as_ref().is_err_and(is_temporary) && paths.has_failed_to_preempt() {
                sleep(COMMAND_MAX).await;
            }
            result
        };
        tokio::select! {
            biased;
            lost = self.nodes.client().ended() => Err(io::Error::other(lost)),
            done = retry_while_temporary(attempt) => done,
        }
    }

    fn begin_watch(&self) {
        // An earlier version may have accepted such a disk, and its volume must still mount.
        if let Ok(Ok(false)) = self.disk.paths().map(|paths| paths.keeps_keys()) {
            tracing::warn!(
                "the device forgets its keys when it loses power, so a host that was fenced can then write again; \
                 also set up a fence agent (docs/fencing.md)"
            );
        }
        self.watch
            .get_or_init(|| (Instant::now(), Mutex::default()));
    }

    /// Checks that the reservation still exists, if a check is due. Disk heartbeats trigger this on an idle node too.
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

    /// Makes the disk refuse the writes of `dead`. Also removes the keys of all sessions that have ended, because a
    /// path that was down when the dead node mounted can still have such a key. Blocks its thread.
    pub(crate) async fn fence(&self, dead: Option<SessionId>) -> io::Result<()> {
        let removing = retry_while_busy(|| self.nodes.lock(REMOVING, Mode::Ex)).await;
        let _removing = removing.map_err(io::Error::other)?;
        tokio::select! {
            biased;
            removed = self.remove(dead) => removed,
            () = self.until_others_write() => Err(io::Error::other(
                "this host cannot remove a reservation key, although nodes can write to the device; check this host's \
                 paths to the device",
            )),
        }
    }

    async fn remove(&self, dead: Option<SessionId>) -> io::Result<()> {
        let state = self.ask(reservations::state).await?;
        // The dead node's lock may not be free yet.
        let mut victims = Vec::from_iter(dead.map(|dead| Key::of(self.ownership, dead.0)));
        for key in state.others(self.key) {
            match retry_while_busy(|| self.nodes.try_lock(lock_of(key), Mode::Pr)).await {
                Ok(_) => victims.push(key),
                Err(LockError::TryFailed) => {}
                Err(error) => return Err(io::Error::other(error)),
            }
        }
        self.ask(|paths| {
            // An idle node has not noticed a new login, and Linux's target even lets such a path write.
            self.mend(None).map_err(Failure::Disk)?;
            match self
                .writing
                .read()
                .unwrap_or_else(PoisonError::into_inner)
                .unfinished
            {
                None => reservations::remove(paths, self.key, &victims),
                Some(_) => Err(Failure::Disk(self.refusal())),
            }
        })
        .await
    }

    /// Returns once nodes have completed heartbeats at two consecutive checks. The array is then working, so another
    /// node should do the fence. A single check could fall just after a failover.
    async fn until_others_write(&self) {
        let (name, servers) = (self.nodes.name(), self.nodes.client().servers());
        let volume = name.strip_suffix(&nodes_lockspace("")).unwrap_or(name);
        let mut heard = 0;
        while heard < 2 {
            sleep(COMPARE_EVERY).await;
            let has_written_heartbeat =
                any_node_writes_heartbeats(servers, volume, HEARTBEAT_MAX).await;
            heard = if has_written_heartbeat { heard + 1 } else { 0 };
        }
    }

    /// Runs `write`. If the disk refuses it only because it took a new path, registers the key on that path and
    /// retries. After a temporary error, the caller should call this again.
    pub(crate) fn write<T>(&self, write: impl Fn() -> io::Result<T>) -> io::Result<T> {
        for _ in 0..REPEATS_MAX {
            let repairs = self.writing.read().unwrap_or_else(PoisonError::into_inner);
            let refused_after = repairs.unfinished.is_none().then_some(repairs.finished);
            if repairs.unfinished.is_none() {
                self.watch();
            }
            if self.lost().is_some() {
                break;
            }
            if repairs.unfinished.is_none() {
                match write() {
                    Err(error) if error.raw_os_error() == Some(libc::EBADE) => {}
                    done => return done,
                }
            }
            drop(repairs);
            self.mend(refused_after)?;
        }
        Err(self.refusal())
    }

    fn refusal(&self) -> io::Error {
        let refused = || {
            temporary(
                "the device refuses writes on a path where the node's key cannot be registered",
            )
        };
        self.lost().map_or_else(refused, io::Error::other)
    }

    /// Allows a write without blocking, or returns `None`. If the write fails, the caller retries it with
    /// [`Self::write`].
    pub(crate) fn try_write(&self) -> Option<KeyGuard> {
        if let Some((origin, watch)) = self.watch.get() {
            let now_us = origin.elapsed().as_micros() as u64;
            if watch.try_lock().ok()?.is_due(now_us) {
                return None;
            }
        }
        let repairs = self.writing.try_read().ok()?;
        (repairs.unfinished.is_none() && self.lost().is_none()).then(|| self.submitted.clone())
    }

    /// Registers the key on paths that lack it. Returns only temporary errors. After any other error, the node may no
    /// longer write. If a write was refused, `refused_after` is the number of repairs that had finished before that
    /// write.
    fn mend(&self, refused_after: Option<u64>) -> io::Result<()> {
        let mut repairs = self.writing.write().unwrap_or_else(PoisonError::into_inner);
        while Arc::strong_count(&self.submitted.0) > 1 {
            std::thread::sleep(Duration::from_millis(1));
        }
        if self.lost().is_none() {
            let is_refused = refused_after == Some(repairs.finished);
            let repair = repairs
                .unfinished
                .get_or_insert_with(|| Repair::Adding(Mending::default()));
            match self.finish(repair, is_refused) {
                Ok(()) => (repairs.unfinished, repairs.finished) = (None, repairs.finished + 1),
                Err(error) if is_temporary(&error) => return Err(error),
                Err(error) => _ = self.lost.get_or_init(|| error.to_string()),
            }
        }
        Ok(())
    }

    fn finish(&self, repair: &mut Repair, is_refused: bool) -> io::Result<()> {
        let paths = self.disk.paths()?;
        let lease = || self.nodes.client().lease().map_err(io::Error::other);
        loop {
            *repair = match repair {
                Repair::Adding(mending) => {
                    mending.run(&paths, self.key).map_err(to_error)?;
                    if !(is_refused && mending.was_needless()) {
                        return Ok(());
                    }
                    Repair::RegisteringAnew(reservations::state(&paths).map_err(to_error)?)
                }
                Repair::RegisteringAnew(before) => {
                    reservations::register_anew(&paths, self.key, before).map_err(to_error)?;
                    let now = clock_gettime(ClockId::Boottime);
                    Repair::AwaitingRenewal(now.try_into().map_err(io::Error::other)?)
                }
                Repair::AwaitingRenewal(since) => {
                    let Lease { ends, whole } = lease()?;
                    return match ends > *since + whole {
                        true => Ok(()),
                        false => Err(temporary(
                            "the node has registered its key again, and is waiting for its lease to be renewed",
                        )),
                    };
                }
            };
        }
    }

    /// Returns why the node may no longer write, if that is the case.
    pub(crate) fn lost(&self) -> Option<&str> {
        self.lost.get().map(String::as_str)
    }
}

/// Repeats a lock request while the session is busy. Giving up would fail a fence, and force this node to withdraw.
async fn retry_while_busy<F>(request: impl Fn() -> F) -> Result<Guard, LockError>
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
