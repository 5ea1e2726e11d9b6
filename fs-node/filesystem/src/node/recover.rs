//! Replays the journals of dead nodes before their locks are released.
//!
//! A dead node's journal may contain committed changes that have not reached their home blocks, so no other node may
//! use those blocks before the replay. The cluster therefore keeps the dead node's locks, and assigns the replay to a
//! surviving node ([`Lockspace::replay_wanted`]). The survivor finds the journal by the session number in its headers.
//! It needs no glock, because the dead node's locks are kept until the survivor reports that the replay is complete.
//!
//! Afterwards the survivor completes the dead node's unfinished work, such as freeing its unlinked files.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};

use dlm_admin::inspect::{self, Resource};
use dlm_locks::internal::report_replay_progress;
use dlm_locks::{Client, GlockName, GlockType, LockError, Lockspace, Mode, SessionId};
use fs_core::gfs2::JournalFiles;
use fs_core::gfs2::disk::LogFlags;
use fs_core::gfs2::journal::{self, Head, Journal};
use fs_core::gfs2::space::IndexError;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::Notify;
use tokio::task::{JoinHandle, JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::{Cancel, NodeError};
use crate::locked;
use crate::store::{VolumeError, lone_session};
use crate::vfs::{Announcement, Filesystem, Retirement};
use crate::volume::{Traffic, Uncached, Volume, now};

/// How long a node keeps trying to fence a dead node after its own start was cancelled. It does not give up at once,
/// because a session with an assigned replay cannot close cleanly.
const FENCING_MAX: Duration = Duration::from_secs(5);

/// How long the announcement of a search may delay the report of a replay. The dead node may hold the glock that the
/// announcement needs, and then only the report releases it.
const ANNOUNCING_MAX: Duration = Duration::from_secs(1);

const REPORT_AGAIN_AFTER: Duration = Duration::from_millis(100);
const PROGRESS_EVERY: Duration = Duration::from_millis(500);

/// gfs2's `GFS2_MOUNT_LOCK`. A node holds it from before it takes a journal until the journal's header names its
/// session.
pub(super) const MOUNT: GlockName = GlockName {
    kind: GlockType::Nondisk,
    number: 0,
};

/// The task that runs the replays assigned to this node. It starts before the node has a journal, because the node may
/// be waiting for a dead node's journal with no other node left to replay it.
pub(super) struct Recovery {
    task: Mutex<Option<JoinHandle<()>>>,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    stopping: Notify,
    replayed: AtomicU64,
    filesystem: OnceLock<Weak<Filesystem>>,
    /// Held from the assignment of a replay until the dead node's unfinished work is queued.
    replaying: tokio::sync::Mutex<()>,
}

impl Recovery {
    /// Starts the task. `replayed` counts the journals replayed so far.
    pub(super) fn start(
        replayed: u64,
        volume: &Arc<Volume>,
        retirement: &Arc<Retirement>,
        lockspace: &Lockspace,
    ) -> Self {
        let shared = Arc::new(Shared {
            replayed: AtomicU64::new(replayed),
            ..Shared::default()
        });
        let waiting = wait(
            Arc::clone(&shared),
            Arc::clone(volume),
            Arc::clone(retirement),
            lockspace.clone(),
        );
        Self {
            task: Mutex::new(Some(Handle::current().spawn(waiting))),
            shared,
        }
    }

    /// Records that the volume is mounted, so that later replays also complete the dead node's unfinished work. Starts
    /// such work now if this node has already replayed a journal, or if the mount found some (`found_unfinished`).
    pub(super) fn mounted(&self, filesystem: &Arc<Filesystem>, found_unfinished: bool) {
        let first = self.shared.filesystem.set(Arc::downgrade(filesystem));
        assert!(first.is_ok(), "a node mounts once");
        if found_unfinished || self.replayed() > 0 {
            filesystem.after_replay(Some(filesystem.announce_search()));
        }
    }

    /// Returns how many journals this node has replayed for others.
    pub(super) fn replayed(&self) -> u64 {
        self.shared.replayed.load(Ordering::Relaxed)
    }

    /// Waits for a replay in progress. Programs continue as soon as the servers have its report, and can unmount before
    /// the task has queued the dead node's unfinished work.
    pub(super) fn await_replay(&self, runtime: &Runtime) {
        drop(runtime.block_on(self.shared.replaying.lock()));
    }

    /// Stops the task after any replay in progress. If the cluster assigns this session another replay, it reassigns
    /// that replay only when the session ends. Until then the dead node's locks can block any node, including this one.
    pub(super) fn stop(&self, runtime: &Runtime) {
        self.shared.stopping.notify_one();
        let task = locked(&self.task).take();
        if let Some(task) = task {
            // A panic of the task has already been printed.
            let _ = runtime.block_on(task);
        }
    }
}

/// Runs the task: for each assigned replay, fences the dead node, replays its journal and reports that to the cluster.
/// If a replay fails, this node withdraws from the volume.
async fn wait(
    shared: Arc<Shared>,
    volume: Arc<Volume>,
    retirement: Arc<Retirement>,
    lockspace: Lockspace,
) {
    loop {
        let order = tokio::select! {
            // The cluster refuses to close a session that has an assigned replay.
            biased;
            order = lockspace.replay_wanted() => order,
            () = shared.stopping.notified() => return,
        };
        // The session has ended, which is reported elsewhere.
        let Ok(order) = order else { return };
        let _replaying = shared.replaying.lock().await;
        let _duty = retirement.duties.begin("replaying a journal");
        let (volume_of_dead, locks) = (Arc::clone(&volume), lockspace.clone());
        let name = order.name.to_string();
        let done = spawn_blocking(move || {
            let fenced = Handle::current().block_on(fence(&volume_of_dead, order.dead));
            fenced.map_err(|error| error.to_string())?;
            match replay_of(&volume_of_dead, &locks, order.dead, &name)
                .map_err(|error| error.to_string())?
            {
                Searched::Found(replayed) => Ok(replayed),
                Searched::Missing(heads) => check_missing(&heads, &locks, order.dead).map(|()| 0),
            }
        });
        let done = done.await;
        let journals = match done {
            Ok(Ok(journals)) => journals,
            Ok(Err(error)) => {
                let why = format!("the journal of {} cannot be replayed: {error}", order.name);
                retirement.withdraw(&volume, &why);
                return;
            }
            Err(error) => {
                // Without a panic, the error means that the runtime is shutting down, which also ends the session.
                if error.is_panic() {
                    let why = format!("the replay of the journal of {} has panicked", order.name);
                    retirement.withdraw(&volume, &why);
                }
                return;
            }
        };
        shared.replayed.fetch_add(journals, Ordering::Relaxed);
        let search = announce_search(&shared).await;
        // If this session ends before it can report, the cluster reassigns the replay.
        if report(&lockspace, order.dead).await.is_err() {
            continue;
        }
        if let Some(filesystem) = shared.filesystem.get().and_then(Weak::upgrade) {
            filesystem.after_replay(search);
        }
    }
}

/// Announces the search for a dead node's unlinked files. That must precede the report of the replay, which releases
/// the dead node's own announcements, or an allocation could fail in between.
async fn announce_search(shared: &Shared) -> Option<Announcement> {
    let filesystem = shared.filesystem.get()?.upgrade()?;
    let announcing = spawn_blocking(move || filesystem.announce_search());
    timeout(ANNOUNCING_MAX, announcing).await.ok()?.ok()
}

/// Removes the disk's key for the session `dead`, if the volume uses persistent reservations. Until then its
/// journal can still change. Blocks the thread.
async fn fence(volume: &Volume, dead: SessionId) -> io::Result<()> {
    match volume.registration() {
        Some(own) => own.fence(Some(dead)).await,
        None => Ok(()),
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

/// The result of the search for a dead session's journal.
enum Searched {
    /// The session has a journal. The value is the number of journals that needed a replay.
    Found(u64),
    /// The session has no journal. These are the heads of all journals.
    Missing(Vec<Head>),
}

/// Replays the journal of the session `dead`, and reports the progress to the leader. If the replay fails, the journal
/// stays dirty.
fn replay_of(
    volume: &Volume,
    lockspace: &Lockspace,
    dead: SessionId,
    name: &str,
) -> Result<Searched, VolumeError> {
    // These are warnings so that the default log filter shows them. Other nodes may be waiting for the replay.
    let (began, session) = (Instant::now(), dead.0);
    tracing::warn!("{name} (session {session}) has died and is fenced; replaying its journal");
    let (traffic, mut reporter) = (Arc::<Traffic>::default(), JoinSet::new());
    reporter.spawn(report_progress(
        lockspace.client().clone(),
        dead,
        Arc::clone(&traffic),
    ));
    let mut heads = Vec::new();
    // Journals may have been added since this node mounted.
    for (number, &files) in volume.find_system()?.journals.iter().enumerate() {
        let raw = Uncached::counting(volume, &traffic);
        let (journal, head) = look(&raw, files)?;
        if head.session == dead.0 {
            let clean = make_clean(volume, &raw, number, (journal, head))?;
            let (ms, state) = (
                began.elapsed().as_millis(),
                if clean.was_dirty { "dirty" } else { "clean" },
            );
            tracing::warn!("replayed journal {number} of {name} in {ms} ms; it was {state}");
            return Ok(Searched::Found(clean.was_dirty.into()));
        }
        heads.push(head);
    }
    Ok(Searched::Missing(heads))
}

async fn report_progress(client: Client, dead: SessionId, traffic: Arc<Traffic>) {
    loop {
        sleep(PROGRESS_EVERY).await;
        let bytes =
            [&traffic.read_bytes, &traffic.written_bytes].map(|it| it.load(Ordering::Relaxed));
        report_replay_progress(&client, dead, bytes).await;
    }
}

pub(super) fn look(
    raw: &Uncached<'_>,
    files: JournalFiles,
) -> Result<(Journal, Head), VolumeError> {
    let journal = Journal::find(raw, files)?;
    let head = journal::look(raw, &journal)?;
    Ok((journal, head))
}

/// Returns whether a journal is dirty. It needs no lock, and may be called before the node has found the system files.
pub(super) fn has_dirty_journal(volume: &Volume) -> Result<bool, VolumeError> {
    let mut is_dirty = false;
    for &files in &volume.find_system()?.journals {
        is_dirty |= !look(&Uncached::new(volume), files)?.1.is_clean();
    }
    Ok(is_dirty)
}

/// Finds the journals, and checks the index of resource groups. While a journal is dirty, an invalid index is accepted
/// unless it exceeds the device. The index may be half written, because a node may be growing the volume, or may have
/// died while doing so.
pub(super) fn check_before_replay(volume: &Volume) -> Result<(), VolumeError> {
    let index_read = volume.read_index_unlocked();
    if let Err(error) = index_read
        && (matches!(error, VolumeError::Index(IndexError::Cut { .. }))
            || !has_dirty_journal(volume).unwrap_or(false))
    {
        return Err(error);
    }
    volume.find_system()?;
    Ok(())
}

/// Fails if the session `dead` owned a journal, but this volume's journal neither names that session nor was replayed
/// before. The session's changes are then on another volume or destroyed, and its locks must stay.
fn check_missing(heads: &[Head], lockspace: &Lockspace, dead: SessionId) -> Result<(), String> {
    let Some(number) = Handle::current().block_on(journal_of(lockspace, dead)) else {
        return Ok(());
    };
    let is_replayed = |head: &Head| head.flags.contains(LogFlags::RECOVERY);
    if heads.get(number).is_some_and(is_replayed) {
        return Ok(());
    }
    Err(format!(
        "the dead node had journal {number}, but on this device that journal does not belong to it; check that all \
         nodes see the same volume"
    ))
}

/// Returns the journal of a dead node that had finished mounting, as its locks show.
async fn journal_of(lockspace: &Lockspace, dead: SessionId) -> Option<usize> {
    let glock = |resource: &Resource| {
        let mut locks = resource.locks.iter();
        let is_held = locks.any(|lock| lock.session == dead.0 && lock.granted == Some(Mode::Ex));
        GlockName::of_resource(&resource.object.name).filter(|_| is_held)
    };
    let is_wanted = |one: &Resource| {
        glock(one).is_some_and(|name| name == MOUNT || name.kind == GlockType::Journal)
    };
    let held = inspect::search(lockspace.client().servers(), lockspace.name(), is_wanted).await;
    let held = held.inspect_err(|error| {
        tracing::warn!(
            %error,
            "found no journal of a dead node, and the lock servers cannot say whether it had one"
        )
    });
    match held.ok()?.iter().filter_map(glock).collect::<Vec<_>>()[..] {
        [journal] if journal != MOUNT => journal.number.try_into().ok(),
        _ => None,
    }
}

/// A journal that needs no replay.
pub(super) struct Clean {
    pub(super) journal: Journal,
    pub(super) head: Head,
    pub(super) was_dirty: bool,
}

/// Replays the journal `number` if it is dirty. It must have no writer: its owner is dead and fenced, or has left.
pub(super) fn replay(volume: &Volume, number: usize) -> Result<Clean, VolumeError> {
    let raw = Uncached::new(volume);
    let found = look(&raw, volume.system().journals[number])?;
    make_clean(volume, &raw, number, found)
}

fn make_clean(
    volume: &Volume,
    raw: &Uncached<'_>,
    number: usize,
    (found, head): (Journal, Head),
) -> Result<Clean, VolumeError> {
    if head.is_clean() {
        return Ok(Clean {
            journal: found,
            head,
            was_dirty: false,
        });
    }
    lone_session::check_ended(head.session)?;
    let replay = journal::replay(raw, &found, &head, volume.length())?;
    let head = journal::recover(raw, &replay, now(), LogFlags::USERSPACE)?;
    tracing::info!(
        journal = number,
        flushes = replay.flushes,
        blocks = replay.found,
        revoked = replay.revoked,
        "replayed a journal that was left dirty"
    );
    Ok(Clean {
        journal: found,
        head,
        was_dirty: true,
    })
}

/// Runs the replays assigned to this session when it opened the lockspace, before it takes a lock there. Returns the
/// number of journals replayed.
pub(super) fn replay_owed(
    volume: &Volume,
    lockspace: &Lockspace,
    cancel: &Cancel,
) -> Result<u64, NodeError> {
    let runtime = Handle::current();
    let mut replayed = 0;
    for _ in lockspace.replays() {
        // Each replay is also queued as a `replay_wanted` notification, which must be consumed.
        let order = runtime.block_on(lockspace.replay_wanted())?;
        let fenced = runtime.block_on(cancel.or_within(FENCING_MAX, fence(volume, order.dead)))?;
        fenced.map_err(VolumeError::Write)?;
        match replay_of(volume, lockspace, order.dead, &order.name.to_string())? {
            Searched::Found(count) => replayed += count,
            // This is only a warning here. No node is alive, so the volume may have been repaired or created again. If
            // this volume is instead a copy of the dead node's, the original loses nothing: the first node that mounts
            // the original replays every dirty journal.
            Searched::Missing(heads) => {
                if let Err(error) = check_missing(&heads, lockspace, order.dead) {
                    tracing::warn!(%error, "the journal of {} is not replayed", order.name);
                }
            }
        }
        let told = runtime.block_on(lockspace.replayed(order.dead));
        told.map_err(NodeError::Lockspace)?;
    }
    Ok(replayed)
}
