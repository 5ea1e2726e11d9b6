//! The work queues of a node's two background threads for unlinked inodes. One thread frees such inodes. The other
//! evicts from this node's cache the inodes that another node wants to free. A *search* scans the bitmaps of all
//! resource groups for unlinked inodes that no node is about to free.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use fs_core::gfs2::disk::Inum;

use super::announcements::Announcement;
use super::awaited::Awaited;
use super::patience::Patience;
use crate::cache::CachedInode;
use crate::locked;

/// How often to recheck inodes that are still in use on this node.
pub(super) const USERS_CHECK_EVERY: Duration = Duration::from_millis(200);

/// The maximum number of inodes that wait to be freed. Further unlinks block, as on gfs2, where the caller frees the
/// inode itself. Otherwise unlinked inodes would fill the volume, and unmounting would take minutes.
pub(super) const BACKLOG_MAX: usize = 128;

/// The maximum size of `Orphans::doubtful`. If the set is full, the unmount searches all resource groups.
pub(super) const DOUBTFUL_MAX: usize = 16_384;

/// Reports inodes that another node wants to free.
#[derive(Clone, Debug)]
pub(crate) struct Wanted(Sender<Option<u64>>);

impl Wanted {
    pub(crate) fn enqueue(&self, number: u64) {
        // Once the thread has stopped, no inode is cached.
        let _ = self.0.send(Some(number));
    }
}

/// The thread that frees inodes, and the thread that evicts them.
#[derive(Debug)]
pub struct Orphans {
    pub(super) free: Worker<Work>,
    /// Has one entry per queued [`Work::Free`]. Senders stop blocking when the thread ends.
    pub(super) backlog: OnceLock<SyncSender<()>>,
    /// `None` stops the thread.
    pub(super) wanted: Worker<Option<u64>>,
    /// Unlinked inodes that may leak: several nodes used them, and each may expect another to free them. This node
    /// tries again to free them when it unmounts.
    doubtful: Mutex<BTreeSet<u64>>,
    /// Whether there may be unlinked inodes that only a search finds. If this is set when the node leaves, the next
    /// mount searches.
    owes_search: AtomicBool,
    /// The inodes that are about to be freed.
    pub awaited: Awaited,
    pub(crate) patience: Patience,
    /// The open files that never had a name, and may still get one.
    unnamed: Mutex<BTreeMap<u64, Arc<CachedInode>>>,
}

/// A thread and its queue.
#[derive(Debug)]
pub(super) struct Worker<T> {
    queue: Sender<T>,
    work: Mutex<Option<Receiver<T>>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl<T: Send + 'static> Worker<T> {
    fn new() -> Self {
        let (queue, work) = channel();
        Self {
            queue,
            work: Mutex::new(Some(work)),
            thread: Mutex::default(),
        }
    }

    pub(super) fn start(
        &self,
        name: &str,
        run: impl FnOnce(Receiver<T>) + Send + 'static,
    ) -> std::io::Result<()> {
        let work = locked(&self.work).take().expect("a worker starts once");
        let thread = std::thread::Builder::new().name(name.into());
        *locked(&self.thread) = Some(thread.spawn(move || run(work))?);
        Ok(())
    }

    fn stop(&self, end: T) {
        let _ = self.queue.send(end);
        if let Some(thread) = locked(&self.thread).take() {
            let _ = thread.join();
        }
    }
}

/// A job for the thread that frees inodes.
#[derive(Debug)]
pub(super) enum Work {
    /// This inode may have lost its last name.
    Free(Inum),
    /// An unlinked inode is left to this node, which frees it once its last user has closed it.
    Closed(u64),
    /// Add a dead node's statfs and quota changes to the volume's totals, and search for its unlinked inodes.
    Inherit(Option<Announcement>),
    /// A crash or a kill has interrupted the truncation of this inode. `blocks` is the inode's block count when this
    /// job was queued.
    Truncate { number: u64, blocks: u64 },
    /// The wait for work has timed out, so a retry or the next step of a search is due.
    Timeout,
    /// Stop the thread.
    End,
}

impl Orphans {
    pub(crate) fn new() -> Self {
        Self {
            free: Worker::new(),
            backlog: OnceLock::new(),
            wanted: Worker::new(),
            doubtful: Mutex::default(),
            owes_search: AtomicBool::new(false),
            awaited: Awaited::default(),
            patience: Patience::default(),
            unnamed: Mutex::default(),
        }
    }

    pub(crate) fn unnamed(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<CachedInode>>> {
        locked(&self.unnamed)
    }

    pub(crate) fn owe_search(&self, owes: bool) {
        self.owes_search.store(owes, Ordering::SeqCst);
    }

    pub(crate) fn owes_search(&self) -> bool {
        self.owes_search.load(Ordering::SeqCst)
    }

    pub(crate) fn wanted(&self) -> Wanted {
        Wanted(self.wanted.queue.clone())
    }

    pub(super) fn enqueue(&self, work: Work) {
        // Once the thread has stopped, the next node to mount the volume frees the inode.
        let _ = self.free.queue.send(work);
    }

    pub(super) fn doubt(&self, number: u64) {
        let mut doubtful = locked(&self.doubtful);
        if doubtful.len() < DOUBTFUL_MAX {
            doubtful.insert(number);
        }
    }

    /// Notes that an inode has been freed. A full set stays full, because that records that it may have overflowed.
    pub(super) fn end_doubt(&self, number: u64) {
        let mut doubtful = locked(&self.doubtful);
        if doubtful.len() < DOUBTFUL_MAX {
            doubtful.remove(&number);
        }
    }

    pub(super) fn take_doubtful(&self) -> BTreeSet<u64> {
        std::mem::take(&mut locked(&self.doubtful))
    }

    /// Finishes the queued work, then stops freeing inodes.
    pub(crate) fn stop(&self) {
        for number in std::mem::take(&mut *self.unnamed()).into_keys() {
            self.enqueue(Work::Closed(number));
        }
        self.free.stop(Work::End);
        self.awaited.close();
    }

    /// Stops evicting. Call this once no inode is cached.
    pub(crate) fn end(&self) {
        self.wanted.stop(None);
    }
}

/// Waits for work, and returns `on_timeout` if none arrives within `pause`.
pub(super) fn next<T>(work: &Receiver<T>, pause: Option<Duration>, on_timeout: T) -> Option<T> {
    let Some(pause) = pause else {
        return work.recv().ok();
    };
    match work.recv_timeout(pause) {
        Ok(work) => Some(work),
        Err(RecvTimeoutError::Timeout) => Some(on_timeout),
        Err(RecvTimeoutError::Disconnected) => None,
    }
}
