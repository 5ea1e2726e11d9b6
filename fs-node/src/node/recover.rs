//! Replays the journals of dead nodes before their locks are released.
//!
//! The cluster assigns each replay to a survivor ([`Lockspace::replay_wanted`]), which finds the journal by the session
//! number in its headers. The survivor takes no glock: the dead node's locks stay until the replay is reported, so no
//! node accesses those blocks meanwhile.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use dlm_locks::{LockError, Lockspace, SessionId};
use fs_core::gfs2::disk::LogFlags;
use fs_core::gfs2::journal;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::Notify;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::sleep;

use super::NodeError;
use crate::store::{VolumeError, lone_session};
use crate::vfs::{Filesystem, Retirement};
use crate::volume::{Uncached, Volume, now};

const REPORT_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// The task that runs the replays assigned to this node. It starts before the node has a journal, because the node may
/// be waiting for a dead node's journal with no other node left to replay it.
pub(super) struct Recovery {
    task: Mutex<Option<JoinHandle<()>>>,
    stopping: Arc<Notify>,
    replayed: Arc<AtomicU64>,
    filesystem: Arc<OnceLock<Weak<Filesystem>>>,
}

impl Recovery {
    /// Starts the task. `replayed` counts the journals replayed so far.
    pub(super) fn start(
        replayed: u64,
        volume: &Arc<Volume>,
        retirement: &Arc<Retirement>,
        lockspace: &Lockspace,
    ) -> Self {
        let replayed = Arc::new(AtomicU64::new(replayed));
        let filesystem = Arc::new(OnceLock::new());
        let stopping = Arc::new(Notify::new());
        let waiting = wait(
            Arc::clone(&stopping),
            Arc::clone(volume),
            Arc::clone(retirement),
            lockspace.clone(),
            Arc::clone(&replayed),
            Arc::clone(&filesystem),
        );
        Self {
            task: Mutex::new(Some(Handle::current().spawn(waiting))),
            stopping,
            replayed,
            filesystem,
        }
    }

    /// Records that the volume is mounted, so that later replays also complete the dead node's unfinished work. Starts
    /// that now if this node has replayed a journal, or the mount has `found_unfinished` work.
    pub(super) fn mounted(&self, filesystem: &Arc<Filesystem>, found_unfinished: bool) {
        let first = self.filesystem.set(Arc::downgrade(filesystem));
        assert!(first.is_ok(), "a node mounts once");
        if found_unfinished || self.replayed() > 0 {
            filesystem.after_replay();
        }
    }

    /// Returns how many journals this node has replayed for others.
    pub(super) fn replayed(&self) -> u64 {
        self.replayed.load(Ordering::Relaxed)
    }

    /// Stops the task after any replay in progress. A replay assigned later is reassigned only when this session ends.
    /// Until then it can block any node, including this one.
    pub(super) fn stop(&self, runtime: &Runtime) {
        self.stopping.notify_one();
        let task = self
            .task
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
        if let Some(task) = task {
            // A panic of the task has already been printed.
            let _ = runtime.block_on(task);
        }
    }
}

async fn wait(
    stopping: Arc<Notify>,
    volume: Arc<Volume>,
    retirement: Arc<Retirement>,
    lockspace: Lockspace,
    replayed: Arc<AtomicU64>,
    filesystem: Arc<OnceLock<Weak<Filesystem>>>,
) {
    loop {
        let order = tokio::select! {
            // The cluster refuses the goodbye of a session that owes a replay.
            biased;
            order = lockspace.replay_wanted() => order,
            () = stopping.notified() => return,
        };
        // The session has ended, which is reported elsewhere.
        let Ok(order) = order else { return };
        let _duty = retirement.duties.begin("replaying a journal");
        let dead_ones = Arc::clone(&volume);
        let done = spawn_blocking(move || replay_of(&dead_ones, order.dead)).await;
        let journals = match done {
            Ok(Ok(journals)) => journals,
            Ok(Err(error)) => {
                let why = format!("the journal of {} cannot be replayed: {error}", order.name);
                retirement.withdraw(&volume, &why);
                return;
            }
            Err(error) => {
                // Otherwise the runtime ends, and the session with it.
                if error.is_panic() {
                    let why = format!("the replay of the journal of {} has panicked", order.name);
                    retirement.withdraw(&volume, &why);
                }
                return;
            }
        };
        replayed.fetch_add(journals, Ordering::Relaxed);
        // If this session ends before it can report, the cluster reassigns the replay.
        if report(&lockspace, order.dead).await.is_err() {
            continue;
        }
        if let Some(filesystem) = filesystem.get().and_then(Weak::upgrade) {
            filesystem.after_replay();
        }
    }
}

/// Reports a replay, retrying while the session is busy: the dead node's locks stay blocked until the report arrives.
async fn report(lockspace: &Lockspace, dead: SessionId) -> Result<(), LockError> {
    loop {
        match lockspace.replayed(dead).await {
            Err(LockError::QueueFull | LockError::InFlight) => sleep(REPORT_AGAIN_AFTER).await,
            reported => return reported,
        }
    }
}

/// Replays the journals of the session `dead`, and returns their count. A journal whose replay fails stays dirty.
pub(super) fn replay_of(volume: &Volume, dead: SessionId) -> Result<u64, VolumeError> {
    let mut replayed = 0;
    for (number, &files) in volume.system().journals.iter().enumerate() {
        let raw = Uncached::new(volume);
        let found = journal::Journal::find(&raw, files)?;
        let head = journal::look(&raw, &found)?;
        if head.session == dead.0 && !head.is_clean() {
            replay(volume, number)?;
            replayed += 1;
        }
    }
    Ok(replayed)
}

/// Replays the journal `number` if it is dirty, and returns whether it was. The journal must have no writer: its owner
/// is dead and fenced, or has left.
pub(super) fn replay(volume: &Volume, number: usize) -> Result<bool, VolumeError> {
    let raw = Uncached::new(volume);
    let files = volume.system().journals[number];
    let found = journal::Journal::find(&raw, files)?;
    let head = journal::look(&raw, &found)?;
    if head.is_clean() {
        return Ok(false);
    }
    lone_session::check_ended(head.session)?;
    let replay = journal::replay(&raw, &found, &head, volume.length())?;
    journal::recover(&raw, &replay, now(), LogFlags::USERSPACE)?;
    tracing::info!(
        journal = number,
        flushes = replay.flushes,
        blocks = replay.found,
        revoked = replay.revoked,
        "replayed a journal that was left dirty"
    );
    Ok(true)
}

/// Runs the replays assigned to this session when it opened the lockspace, before it takes a lock there. Returns the
/// number of journals replayed.
pub(super) fn replay_owed(volume: &Volume, lockspace: &Lockspace) -> Result<u64, NodeError> {
    let runtime = Handle::current();
    let mut replayed = 0;
    for _ in lockspace.replays() {
        // Each replay is also queued as an order, which must be consumed.
        let order = runtime.block_on(lockspace.replay_wanted())?;
        replayed += replay_of(volume, order.dead)?;
        let told = runtime.block_on(lockspace.replayed(order.dead));
        told.map_err(NodeError::Lockspace)?;
    }
    Ok(replayed)
}
