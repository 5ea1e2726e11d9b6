//! Commits and writes back periodically. This thread takes no glock, so no other node can delay it.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use crate::filesystem::vfs::{Filesystem, VitalThread};

/// How often the thread checks whether the journal is filling up.
const LOOK: Duration = Duration::from_secs(1);
/// Checks between commits. This bounds the work that a crash loses if tasks do not sync.
const LOOKS_COMMIT: u32 = 5;
/// Checks between write-backs of the node's own page cache, as in the kernel. A mount's data bypass that cache.
const LOOKS_WRITE: u32 = 30;

pub(super) type Committer = VitalThread<Sender<()>>;

pub(super) fn start(filesystem: &Arc<Filesystem>) -> std::io::Result<Committer> {
    let (stop, stopped) = channel();
    VitalThread::start("commit", filesystem, stop, move |filesystem| {
        run(filesystem, &stopped);
    })
}

fn run(filesystem: &Filesystem, stopped: &Receiver<()>) {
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
