//! The thread that lets a node notice that its storage has lost completed writes.
//!
//! The thread increases the write counter of the node's journal after the node has written, and keeps checking that no
//! journal's counter decreases. [`fs_core::rollback`] explains the counters, and
//! `store/guarded_device.rs` does the I/O.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use fs_core::gfs2::generation::Marks;
use fs_core::gfs2::{Error, inode};

use crate::stop_points::stop_point;
use crate::store::Counter;
use crate::vfs::{Filesystem, VitalThread};
use crate::volume::{Uncached, Volume};

/// How often an idle node checks its own counter.
const IDLE_CHECK_EVERY: Duration = Duration::from_secs(1);

/// How many of the other journals' counters a node checks per second, on average.
const JOURNALS_PER_SECOND: usize = 8;

pub(super) type CountingThread = VitalThread<Stop>;

/// Ends the thread when it is dropped.
pub(super) struct Stop {
    sender: Option<Sender<()>>,
    volume: Arc<Volume>,
}

impl Drop for Stop {
    fn drop(&mut self) {
        self.sender = None;
        self.volume.device().wake_counting_thread();
    }
}

/// Returns the numbers of the two inodes that hold a journal's write counter.
pub(super) fn counter_blocks(volume: &Volume, journal: usize) -> Result<[u64; 2], Error> {
    let blocks = Uncached::new(volume);
    let first = Marks::find(&blocks, volume.superblock().master.address)?.address(journal)?;
    let second = volume.system().journals[journal].journal;
    inode(&blocks, second)?;
    Ok([first, second])
}

/// Starts the thread. It takes no glock, so no other node can delay it.
pub(super) fn start(filesystem: &Arc<Filesystem>) -> io::Result<CountingThread> {
    let (sender, stopped) = channel();
    let stop = Stop {
        sender: Some(sender),
        volume: Arc::clone(&filesystem.volume),
    };
    VitalThread::start("count writes", filesystem, stop, move |filesystem| {
        if let Err(why) = run(&filesystem.volume, &stopped) {
            filesystem.retirement.withdraw(&filesystem.volume, &why);
        }
    })
}

/// Runs until the node stops. Fails with the reason for which the node has to withdraw.
fn run(volume: &Volume, stopped: &Receiver<()>) -> Result<(), String> {
    let device = volume.device();
    device.set_counting_thread();
    let (mut watched, mut all_due, mut pause) = (0, Instant::now(), Duration::ZERO);
    while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
        let counted = device.count_writes();
        let interval = counted.map_err(|error| format!("the device cannot be flushed: {error}"))?;
        let checked = if Instant::now() >= all_due {
            watched = watch_new_journals(volume, watched);
            let seconds = watched.div_ceil(JOURNALS_PER_SECOND) as u64;
            all_due = Instant::now() + Duration::from_secs(seconds);
            let checked = device.check_all_counters();
            stop_point("counters-checked");
            checked
        } else {
            device.check_own_counter()
        };
        checked.map_err(|error| error.to_string())?;
        pause = interval.unwrap_or_default();
        if interval.is_none() {
            thread::park_timeout(IDLE_CHECK_EVERY);
        }
    }
    Ok(())
}

/// Watches the counters of the journals from the number `first` on. Returns the number of journals.
fn watch_new_journals(volume: &Volume, first: usize) -> usize {
    let (journals, bytes) = (
        volume.system().journals.len(),
        volume.superblock().geometry.block_bytes(),
    );
    for journal in first..journals {
        match counter_blocks(volume, journal) {
            Ok(blocks) => volume
                .device()
                .watch_counter(journal, Counter::new(blocks, bytes)),
            Err(error) => tracing::debug!(%error, journal, "cannot find a journal's write counter"),
        }
    }
    journals
}
