//! A node's periodic work: one thread commits the journal, and another publishes local changes to the other nodes and
//! releases idle glocks.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use dlm_locks::{GlockType, State};
use fs_core::gfs2::Blocks;

use crate::error::IoError;
use crate::heap::return_free_memory;
use crate::stop_points::stop_point;
use crate::vfs::{Filesystem, VitalThread};

/// How often each thread checks for due work, such as a journal that is filling up.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How often the committer looks for changes. A mount flushes its changes once it has made no change for one such
/// interval, because `sync` and `syncfs` do not reach every mount.
const QUIET: Duration = Duration::from_millis(50);
/// How long after its first unflushed change a mount that is never quiet begins to flush. Compared with a flush
/// every 5 s, this delay costs no more than the noise of `tests/mount/compare`.
const BUSY_MAX: Duration = Duration::from_millis(200);
/// The journal is committed at every fifth check. This bounds the work that a crash loses if tasks do not sync.
const CHECKS_PER_COMMIT: u32 = 5;
/// The node's own page cache is written back at every 30th check, as often as the kernel's. A mount's data bypass it.
const CHECKS_PER_WRITE_BACK: u32 = 30;
/// How often the node adds its changes to the volume's statfs counts (the *numbers*). gfs2's mount option
/// `statfs_quantum` allows 30 s, which leaves time to retry.
const NUMBERS_EVERY: Duration = Duration::from_secs(20);
/// How long the publisher waits for a glock. Programs queue behind this wait. Without a limit, an unresponsive or dead
/// node would prolong the wait until it is fenced.
const GLOCK_WAIT_MAX: Duration = Duration::from_millis(250);
/// How often cached modification times are written: as often as dirty pages.
const TIMES_EVERY: Duration = Duration::from_secs(30);
/// How often quota changes are published: gfs2's mount option `quota_quantum`.
const QUOTAS_EVERY: Duration = Duration::from_secs(60);
/// How often the age of each unused glock goes up by one.
const AGEING_EVERY: Duration = Duration::from_secs(10);
/// The age at which a glock in UN is released. It caches nothing, but takes memory here and on its master.
const AGE_MAX_UNLOCKED: u32 = 6;
/// The age at which any other glock is released, together with its cached blocks and pages.
const AGE_MAX_CACHED: u32 = 90;
/// The maximum number of idle glocks that are released at once, so that programs do not queue behind them.
const RELEASED_MAX: usize = 4096;
/// Smaller changes of free space are not published early, because that takes the counts' glock from all other nodes.
const EARLY_BYTES_MIN: u64 = 1 << 20;

pub(super) type PeriodicThread = VitalThread<Sender<()>>;

/// Starts the thread that commits and writes back. It takes no glock, so no other node can delay it.
pub(super) fn start_committer(filesystem: &Arc<Filesystem>) -> std::io::Result<PeriodicThread> {
    let (stop, stopped) = channel();
    VitalThread::start("commit", filesystem, stop, move |filesystem| {
        commit(filesystem, &stopped);
    })
}

fn commit(filesystem: &Filesystem, stopped: &Receiver<()>) {
    let (volume, mut checks, mut checked) = (&filesystem.volume, 0_u32, Instant::now());
    let (mut activity, mut saved, mut saved_at) = (0, 0, Instant::now());
    while stopped.recv_timeout(QUIET) == Err(RecvTimeoutError::Timeout) {
        stop_point("before-commit");
        let is_quiet = std::mem::replace(&mut activity, volume.activity()) == activity;
        if saved == activity {
            saved_at = Instant::now();
        }
        let is_due = is_quiet || saved_at.elapsed() >= BUSY_MAX;
        let saves_early =
            is_due && saved != activity && filesystem.retirement.kernel.get().is_some();
        let is_check = checked.elapsed() >= CHECK_EVERY;
        if is_check {
            (checks, checked) = (checks.wrapping_add(1), Instant::now());
            filesystem.orphans.awaited.retract_if_stuck();
        } else if !saves_early {
            continue;
        }
        let _duty = filesystem.retirement.duties.begin("writing to the volume");
        let done = if !is_check {
            saved = activity;
            let done = filesystem.commit_with_data();
            saved_at = Instant::now();
            done
        } else if checks.is_multiple_of(CHECKS_PER_WRITE_BACK) {
            filesystem.sync_all()
        } else if checks.is_multiple_of(CHECKS_PER_COMMIT) {
            filesystem.commit_with_data()
        } else {
            let written = volume.log().write_back_if_half_full(volume);
            written.map_err(|error| filesystem.withdraw(&error))
        };
        if let Err(error) = done {
            // Each of these withdraws the node if it fails.
            tracing::debug!(%error, "periodic journal commits have stopped");
            return;
        }
    }
}

/// Starts the thread that publishes the changes to free space, file times and quotas, for the owner of `journal`.
pub(super) fn start_publisher(
    filesystem: &Arc<Filesystem>,
    journal: usize,
) -> std::io::Result<PeriodicThread> {
    let (stop, stopped) = channel();
    VitalThread::start("publish", filesystem, stop, move |filesystem| {
        publish(filesystem, journal, &stopped);
    })
}

fn publish(filesystem: &Filesystem, journal: usize, stopped: &Receiver<()>) {
    let [mut numbers, mut times, mut quotas, mut aged] = [Instant::now(); 4];
    let mut unpublished = 0;
    let mut is_behind = false;
    while stopped.recv_timeout(CHECK_EVERY) == Err(RecvTimeoutError::Timeout) {
        let owner = filesystem.glocks.housekeeper();
        // A demotion cannot be a trylock.
        let may_demote = !filesystem.glocks.may_be_recovering();
        if may_demote {
            filesystem.share_idle_directories();
            filesystem.share_accessed_files();
            filesystem.age_spares();
        }
        let _duty = filesystem
            .retirement
            .duties
            .begin("publishing free space, times and quotas");
        match filesystem.catch_up_within(owner, GLOCK_WAIT_MAX) {
            Ok(()) => is_behind = false,
            Err(IoError::Interrupted) => {}
            Err(_) if std::mem::replace(&mut is_behind, true) => {}
            Err(error) => {
                tracing::warn!(%error, "cannot read what other nodes have added to the volume")
            }
        }
        let volume = &filesystem.volume;
        let before = std::mem::replace(&mut unpublished, volume.log().local().free);
        let blocks = unpublished.unsigned_abs();
        let is_large = blocks >= EARLY_BYTES_MIN >> volume.geometry().block_shift();
        // A large change is published early once it has stopped growing, or if it would show in df's percentage.
        let is_news = unpublished == before || blocks >= volume.length() / 100;
        let numbers_every = match is_large && is_news {
            true => Duration::ZERO,
            false => NUMBERS_EVERY,
        };
        if_due(&mut numbers, numbers_every, || {
            filesystem.publish_statfs(owner, journal, GLOCK_WAIT_MAX)
        });
        let times_every = match filesystem.cache.has_many_touched() {
            true => Duration::ZERO,
            false => TIMES_EVERY,
        };
        if_due(&mut times, times_every, || {
            filesystem.flush_times_within(owner, GLOCK_WAIT_MAX)
        });
        if_due(&mut quotas, QUOTAS_EVERY, || {
            filesystem.publish_quotas_within(owner, GLOCK_WAIT_MAX)
        });
        if_due(&mut aged, AGEING_EVERY, || {
            if may_demote {
                release_idle(filesystem);
            }
            Ok(may_demote)
        });
    }
}

/// Releases glocks that have been idle for a long time. The glocks of open files are kept, because programs read and
/// map their cached pages without a holder.
fn release_idle(filesystem: &Filesystem) {
    let old = filesystem.glocks.age_unused(|state, age| match state {
        State::Un => age > AGE_MAX_UNLOCKED,
        _ => age > AGE_MAX_CACHED,
    });
    let idle = old
        .into_iter()
        .filter(|name| name.kind != GlockType::Inode || filesystem.cache.is_idle(name.number));
    for name in idle.take(RELEASED_MAX) {
        filesystem.glocks.free(name);
    }
    return_free_memory();
}

/// Calls `publish` if its time has come. It stays due if it returns false or is interrupted.
fn if_due(last: &mut Instant, every: Duration, publish: impl FnOnce() -> Result<bool, IoError>) {
    let now = Instant::now();
    if now < *last + every {
        return;
    }
    match publish() {
        Ok(true) => {}
        Ok(false) | Err(IoError::Interrupted) => return,
        Err(error) => {
            tracing::warn!(%error, "cannot publish this node's changes to the other nodes")
        }
    }
    *last = now;
}
