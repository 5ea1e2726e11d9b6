//! The page fault handler, which serves the faults that userfaultfd reports for the node's mappings.
//!
//! One reader thread receives all faults. A fault that has to wait for a glock or for the device would delay all other
//! faults, so the reader thread passes such a fault to a pool of worker threads. If the node already has both the page
//! and its glock, the reader thread serves the fault itself, because waking a worker would take longer than the work.
//!
//! One fault never waits for another, because a faulting thread holds no glock. The node's own reads and writes ensure
//! this: they never let the kernel fault on their buffers.
//!
//! The handler releases its hold on the glock before it wakes the faulting thread. Otherwise the thread's next
//! operation could conflict with the hold that was taken for its own fault.

use std::collections::{HashMap, VecDeque};
use std::io::{self, PipeReader, PipeWriter};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use dlm_locks::glocks::{GlockError, Holder};
use dlm_locks::{GlockName, HolderFlags, Owner, State};
use fs_core::direct_io::Access;
use fs_core::limits::PAGE_BYTES;

use crate::cache::{AbortOnPanic, Fault, Pager, Share, Vma, page_of, thread_number};
use crate::error::{BusError, IoError};
use crate::vfs::Filesystem;
use crate::volume::{CachedOnly, now};

/// The name by which log filters select this module.
const LOG_TARGET: &str = "fs_node::cache::fault";

/// The limit on worker threads. Further faults wait in the queue. No fault depends on another, so the queue always
/// drains.
const WORKERS_MAX: usize = 256;

/// The threads that serve a node's page faults.
pub(crate) struct PageFaultHandler {
    shared: Arc<Shared>,
    /// The reader thread, and a pipe that stops it when closed.
    reader: Mutex<Option<(JoinHandle<()>, PipeWriter)>>,
}

struct Shared {
    filesystem: Arc<Filesystem>,
    queue: Mutex<Queue>,
    work: Condvar,
    threads: Mutex<HashMap<i32, Owner>>,
}

#[derive(Debug, Default)]
struct Queue {
    faults: VecDeque<Fault>,
    workers: usize,
    idle: usize,
    stopped: bool,
}

impl PageFaultHandler {
    pub(crate) fn start(filesystem: Arc<Filesystem>) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            filesystem,
            queue: Mutex::default(),
            work: Condvar::new(),
            threads: Mutex::default(),
        });
        let (stopped, stop) = io::pipe()?;
        let reader = shared.clone();
        let thread = std::thread::Builder::new()
            .name("page-faults".into())
            .spawn(move || reader.run(&stopped))?;
        Ok(Self {
            shared,
            reader: Mutex::new(Some((thread, stop))),
        })
    }

    /// Falls back to page protection if the node has no userfaultfd.
    pub(crate) fn allow_page_protection(&self) {
        let cache = &self.shared.filesystem.cache;
        if !cache.uffd.is_open() {
            cache
                .pager
                .get_or_init(|| Arc::<Shared>::downgrade(&self.shared));
        }
    }

    /// Attributes the future faults of `thread` to the task `owner`.
    pub(crate) fn register(&self, thread: i32, owner: Owner) {
        self.shared
            .threads
            .lock()
            .expect("the thread table")
            .insert(thread, owner);
    }

    /// Stops the threads. A later fault sleeps until its mapping is removed.
    pub(crate) fn stop(&self) {
        if let Some((thread, stop)) = self.reader.lock().expect("the fault thread").take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn run(self: &Arc<Self>, stop: &PipeReader) {
        let _guard = AbortOnPanic;
        let (cache, mut faults) = (&self.filesystem.cache, Vec::new());
        while cache.uffd.wait(stop).expect("polling userfaultfd") {
            faults.clear();
            cache.uffd.read(&mut faults).expect("reading userfaultfd");
            let count = faults.len() as u64;
            cache.counters.faults.fetch_add(count, Ordering::Relaxed);
            // Before Linux 6.4, a worker in `Vma::map_protected` holds a page's lock until this thread has read a
            // userfaultfd message. Serving a fault here could then deadlock, so all faults go to the workers.
            let may_serve = cache.uffd.maps_protected();
            for &fault in &faults {
                if !(may_serve && self.serve_at_once(fault)) {
                    self.dispatch(fault);
                }
            }
        }
        self.end_workers();
    }

    /// Lets the workers finish. Keeps reading userfaultfd messages meanwhile, or `Vma::map_protected` could hang.
    fn end_workers(&self) {
        let mut queue = self.queue.lock().expect("the fault queue");
        queue.stopped = true;
        self.work.notify_all();
        while queue.workers > 0 {
            let read = self.filesystem.cache.uffd.read(&mut Vec::new());
            read.expect("reading userfaultfd");
            let waited = self.work.wait_timeout(queue, Duration::from_millis(10));
            queue = waited.expect("the fault queue").0;
        }
    }

    fn dispatch(self: &Arc<Self>, fault: Fault) {
        let mut queue = self.queue.lock().expect("the fault queue");
        queue.faults.push_back(fault);
        if queue.idle >= queue.faults.len() || queue.workers >= WORKERS_MAX {
            self.work.notify_one();
            return;
        }
        queue.workers += 1;
        drop(queue);
        let worker = self.clone();
        let thread = std::thread::Builder::new().name("page-fault".into());
        if let Err(error) = thread.spawn(move || worker.work()) {
            // An existing worker will serve this fault.
            let mut queue = self.queue.lock().expect("the fault queue");
            queue.workers -= 1;
            assert!(
                queue.workers > 0,
                "cannot start a thread for page faults: {error}"
            );
            self.work.notify_one();
        }
    }

    fn work(&self) {
        let _guard = AbortOnPanic;
        let mut queue = self.queue.lock().expect("the fault queue");
        loop {
            if let Some(fault) = queue.faults.pop_front() {
                drop(queue);
                self.serve(fault);
                queue = self.queue.lock().expect("the fault queue");
            } else if queue.stopped {
                queue.workers -= 1;
                self.work.notify_all();
                return;
            } else {
                queue.idle += 1;
                queue = self.work.wait(queue).expect("the fault queue");
                queue.idle -= 1;
            }
        }
    }

    /// Serves the fault if that needs no waiting. Otherwise returns `false` and changes nothing.
    fn serve_at_once(&self, fault: Fault) -> bool {
        let filesystem = &self.filesystem;
        let Some(vma) = filesystem.cache.vma_at(fault.addr) else {
            return false;
        };
        let (inode, access) = (vma.cached(), access(&vma, fault));
        let writes = access == Access::Write;
        let cached = filesystem.glocks.cached(GlockName::inode(vma.inode()));
        let is_enough = cached == State::Ex || cached == State::Sh && !writes;
        let page = page_of(vma.offset_at(fault.addr));
        if !is_enough || !inode.is_resident(page) {
            return false;
        }
        let _span =
            tracing::debug_span!(target: LOG_TARGET, "fault", inode = vma.inode(), page, writes)
                .entered();
        let flags = HolderFlags::FAULT | HolderFlags::NOBLOCK;
        let Ok(holder) = self.hold(&vma, fault, access, flags) else {
            return false;
        };
        if !CachedOnly(&filesystem.volume).has_page(vma.inode(), page, writes) {
            return false;
        }
        let mapped = inode.map_resident_page(page, access, &vma, fault.addr, fault.protected);
        if !matches!(mapped, Some(Ok(()))) {
            return false;
        }
        if writes {
            inode.touch(now());
        }
        drop(holder);
        let _ = filesystem.cache.uffd.wake(fault.addr, PAGE_BYTES);
        true
    }

    /// Serves the fault of a load or store. The thread holds no other glock, so it is safe to wait for this one.
    fn serve(&self, fault: Fault) {
        let Some(vma) = self.filesystem.cache.vma_at(fault.addr) else {
            // Unmapped in the meantime.
            let _ = self.filesystem.cache.uffd.wake(fault.addr, PAGE_BYTES);
            return;
        };
        let (inode, since) = (vma.cached(), vma.cached().clearings());
        if self.resolve(&vma, fault).is_err() && inode.refuse_page(&vma, fault.addr, since).is_err()
        {
            // The thread gets SIGSEGV instead of SIGBUS; never a page of zeros.
            vma.make_inaccessible();
        }
        // Wake the thread only now that `map` has released the glock, or its next request could conflict with it.
        let _ = self.filesystem.cache.uffd.wake(fault.addr, PAGE_BYTES);
        self.filesystem.cache.reclaim(vma.inode());
    }

    /// Maps the page, or logs why it cannot.
    fn resolve(&self, vma: &Vma, fault: Fault) -> Result<(), BusError> {
        let (inode, addr, access) = (vma.inode(), fault.addr, access(vma, fault));
        let (page, writes) = (page_of(vma.offset_at(addr)), access == Access::Write);
        let _span =
            tracing::debug_span!(target: LOG_TARGET, "fault", inode, page, writes).entered();
        self.map(vma, fault, access).map_err(|error| {
            // An access beyond the end of the file is the program's mistake, and not worth a log line.
            if !matches!(error, IoError::NoPage { .. }) {
                tracing::error!(target: LOG_TARGET, inode, addr, %error, "cannot resolve a page fault");
            }
            BusError
        })
    }

    fn map(&self, vma: &Vma, fault: Fault, access: Access) -> Result<(), IoError> {
        let (filesystem, inode) = (&self.filesystem, vma.cached());
        let _holder = self.hold(vma, fault, access, HolderFlags::FAULT)?;
        let index = page_of(vma.offset_at(fault.addr));
        filesystem.prepare_page(self.owner(fault.thread), inode, index, access)?;
        Ok(inode.map_page(index, access, vma, fault.addr, fault.protected)?)
    }

    fn hold(
        &self,
        vma: &Vma,
        fault: Fault,
        access: Access,
        flags: HolderFlags,
    ) -> Result<Holder, GlockError> {
        let (filesystem, owner) = (&self.filesystem, self.owner(fault.thread));
        filesystem.hold_for_fault(owner, vma.inode(), access.state(), flags)
    }

    fn owner(&self, thread: i32) -> Owner {
        let mut threads = self.threads.lock().expect("the thread table");
        *threads
            .entry(thread)
            .or_insert_with(|| self.filesystem.glocks.task(&format!("thread {thread}")))
    }
}

impl Pager for Shared {
    fn fault(&self, vma: &Vma, addr: usize, write: bool) -> Result<(), BusError> {
        let cache = &self.filesystem.cache;
        cache.counters.faults.fetch_add(1, Ordering::Relaxed);
        // Reclaim before the fault is served. Afterwards, reclaim could evict the page that the thread is about to use.
        cache.reclaim(vma.inode());
        let (protected, thread) = (false, thread_number());
        self.resolve(
            vma,
            Fault {
                addr,
                write,
                protected,
                thread,
            },
        )
    }
}

/// Returns the access that a fault makes to the cached page. A store to a private mapping only reads it, to copy it.
fn access(vma: &Vma, fault: Fault) -> Access {
    if fault.write && vma.share() == Share::Shared {
        Access::Write
    } else {
        Access::Read
    }
}
