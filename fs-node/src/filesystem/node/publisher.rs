//! Periodically publishes this node's local changes to free space, file times and quotas.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use crate::filesystem::error::IoError;
use crate::filesystem::vfs::{Filesystem, VitalThread};

/// How often the thread checks for due work and retries.
const LOOK: Duration = Duration::from_secs(1);
/// Leaves time for further attempts within the 30 s of gfs2's mount option `statfs_quantum`.
const NUMBERS_EVERY: Duration = Duration::from_secs(20);
/// Readers of the statfs counts queue behind this wait, which a dead node would prolong until it is fenced.
const NUMBERS_WAIT_MAX: Duration = Duration::from_millis(250);
/// As often as dirty pages are written back.
const TIMES_EVERY: Duration = Duration::from_secs(30);
/// gfs2's mount option `quota_quantum`.
const QUOTAS_EVERY: Duration = Duration::from_secs(60);

pub(super) type Publisher = VitalThread<Sender<()>>;

/// Starts the thread for the node that owns `journal`.
pub(super) fn start(filesystem: &Arc<Filesystem>, journal: usize) -> std::io::Result<Publisher> {
    let (stop, stopped) = channel();
    VitalThread::start("publish", filesystem, stop, move |filesystem| {
        run(filesystem, journal, &stopped);
    })
}

fn run(filesystem: &Filesystem, journal: usize, stopped: &Receiver<()>) {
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
