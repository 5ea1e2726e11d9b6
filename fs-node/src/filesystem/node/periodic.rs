//! A node's periodic work: one thread commits the journal, and another publishes local changes to the other nodes.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use crate::filesystem::error::IoError;
use crate::filesystem::vfs::{Filesystem, VitalThread};

/// How often each thread checks for due work, such as a journal that is filling up.
const LOOK: Duration = Duration::from_secs(1);
/// Checks between commits. This bounds the work that a crash loses if tasks do not sync.
const LOOKS_COMMIT: u32 = 5;
/// Checks between write-backs of the node's own page cache, as in the kernel. A mount's data bypass that cache.
const LOOKS_WRITE: u32 = 30;
/// Leaves time for further attempts within the 30 s of gfs2's mount option `statfs_quantum`.
const NUMBERS_EVERY: Duration = Duration::from_secs(20);
/// Readers of the statfs counts queue behind this wait, which a dead node would prolong until it is fenced.
const NUMBERS_WAIT_MAX: Duration = Duration::from_millis(250);
/// As often as dirty pages are written back.
const TIMES_EVERY: Duration = Duration::from_secs(30);
/// gfs2's mount option `quota_quantum`.
const QUOTAS_EVERY: Duration = Duration::from_secs(60);

pub(super) type PeriodicThread = VitalThread<Sender<()>>;

/// Starts the thread that commits and writes back. It takes no glock, so no other node can delay it.
pub(super) fn start_committer(filesystem: &Arc<Filesystem>) -> std::io::Result<PeriodicThread> {
    let (stop, stopped) = channel();
    VitalThread::start("commit", filesystem, stop, move |filesystem| {
        commit(filesystem, &stopped);
    })
}

fn commit(filesystem: &Filesystem, stopped: &Receiver<()>) {
    let mut looks = 0_u32;
    while stopped.recv_timeout(LOOK) == Err(RecvTimeoutError::Timeout) {
        looks = looks.wrapping_add(1);
        let volume = &filesystem.volume;
        let _duty = filesystem.retirement.duties.begin("writing to the volume");
        let done = if looks.is_multiple_of(LOOKS_WRITE) {
            filesystem.sync_all()
        } else if looks.is_multiple_of(LOOKS_COMMIT) {
            filesystem.commit_with_data()
        } else {
            let written = volume.log().write_back_if_half_full(volume);
            written.map_err(|error| filesystem.failed(&error))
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
    let owner = filesystem.glocks.task("publisher");
    let [mut numbers, mut times, mut quotas] = [Instant::now(); 3];
    while stopped.recv_timeout(LOOK) == Err(RecvTimeoutError::Timeout) {
        let _duty = filesystem
            .retirement
            .duties
            .begin("publishing free space, times and quotas");
        if_due(&mut numbers, NUMBERS_EVERY, || {
            filesystem.publish_numbers(owner, journal, NUMBERS_WAIT_MAX)
        });
        let times_every = match filesystem.cache.has_many_touched() {
            true => Duration::ZERO,
            false => TIMES_EVERY,
        };
        if_due(&mut times, times_every, || {
            filesystem.settle_all(owner).map(|()| true)
        });
        if_due(&mut quotas, QUOTAS_EVERY, || {
            filesystem.publish_quotas().map(|()| true)
        });
    }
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
