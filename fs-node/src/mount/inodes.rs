//! The inodes that the kernel knows, and what it caches of each. The kernel bounds the table: it forgets inodes under
//! memory pressure.
//!
//! An entry holds no lock, so another node can free its inode and reuse the block. The formal number tells them apart.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dlm_locks::Owner;
use fs_core::gfs2::disk::Inum;
use fs_core::kernel_cache::{KernelCache, Timing};

use crate::cache::CachedInode;
use crate::error::IoError;
use crate::vfs::WriteKind;

/// How long a lookup keeps its inode from being freed, and how many inodes may be kept so.
const LINGER: Duration = Duration::from_secs(1);
const LINGERING_MAX: usize = 256;

/// How long an inode counts as contended after the node gave up its glock.
const CONTENDED: Duration = Duration::from_secs(5);

/// How long the kernel gets to apply an answer with attributes.
const SETTLED: Duration = Duration::from_millis(100);

/// The error of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Errno(pub(super) i32);

pub(super) const EIO: Errno = Errno(libc::EIO);
/// Makes the kernel look the path up once more.
pub(super) const ESTALE: Errno = Errno(libc::ESTALE);

impl From<IoError> for Errno {
    fn from(error: IoError) -> Self {
        Self(error.errno())
    }
}

pub(super) type Reply<T> = Box<dyn FnOnce(Result<T, Errno>) + Send>;
pub(super) type DataReply = Box<dyn FnOnce(Result<&[u8], Errno>) + Send>;

/// A request that waits in a file's [`KernelCache`].
pub(super) enum Job {
    Open(Reply<()>),
    /// Does the work as the given task, and answers.
    Resize(Reply<Owner>),
    /// The same for an answer that has the size.
    ReadSize(Reply<Owner>),
    Read(Range<u64>, DataReply),
    Write(Write, Reply<u32>),
    /// A write that was applied.
    Answer(Result<u32, Errno>, Reply<u32>),
}

impl Job {
    /// Answers without further work, which is a failure for all but an applied write.
    pub(super) fn end(self) {
        match self {
            Self::Open(reply) => reply(Err(EIO)),
            Self::Resize(reply) | Self::ReadSize(reply) => reply(Err(EIO)),
            Self::Read(_, reply) => reply(Err(EIO)),
            Self::Write(_, reply) => reply(Err(EIO)),
            Self::Answer(result, reply) => reply(result),
        }
    }
}

pub(super) struct Write {
    pub(super) offset: u64,
    pub(super) data: Vec<u8>,
    pub(super) kind: WriteKind,
    /// Whether the kernel has copied the bytes into its pages.
    pub(super) cached: bool,
    pub(super) append: bool,
    pub(super) drops_privileges: bool,
}

pub(super) struct Inode {
    pub(super) number: u64,
    state: Mutex<InodeState>,
}

pub(super) struct InodeState {
    pub(super) formal: u64,
    /// Answers that gave the kernel this inode, less those that it has forgotten.
    pub(super) lookups: u64,
    pub(super) handles: u32,
    /// One for each open handle or lingering lookup. They keep all nodes from freeing the inode.
    pub(super) pins: Vec<Arc<CachedInode>>,
    /// Whether this node removed the last name, and frees the inode once the kernel forgets it.
    pub(super) is_nameless: bool,
    /// What the kernel may cache besides pages. A request sets its mark before it takes the glock: if an invalidation
    /// clears the mark in between, the kernel discards that request's answer.
    pub(super) has_attributes: bool,
    pub(super) has_listing: bool,
    pub(super) has_names: bool,
    /// When the node last gave up the inode's glock.
    pub(super) revoked_at: Option<Instant>,
    /// When the kernel first got the attributes after that.
    pub(super) refreshed_at: Option<Instant>,
    /// The first read under the present loan. Without one, the kernel has no page of a hole.
    pub(super) first_read: Option<u64>,
    pub(super) pages: KernelCache,
    pub(super) jobs: HashMap<u64, Job>,
}

impl InodeState {
    pub(super) fn is_contended(&self) -> bool {
        self.revoked_at.is_some_and(|at| at.elapsed() < CONTENDED)
    }

    /// Returns whether the kernel knows all changes that other nodes have made to the attributes.
    pub(super) fn is_settled(&self) -> bool {
        self.revoked_at.is_none() || self.refreshed_at.is_some_and(|at| at.elapsed() > SETTLED)
    }
}

impl Inode {
    pub(super) fn state(&self) -> MutexGuard<'_, InodeState> {
        locked(&self.state)
    }
}

/// Lock the table before an inode.
pub(super) struct Inodes {
    timing: Timing,
    table: Mutex<HashMap<u64, Arc<Inode>>>,
    /// The `revoked_at` of forgotten inodes. Dropping the names makes the kernel forget the very directory that caused it.
    revoked: Mutex<HashMap<u64, Instant>>,
    lingering: Mutex<VecDeque<(Instant, Arc<Inode>)>>,
}

impl Inodes {
    pub(super) fn new(timing: Timing) -> Self {
        Self {
            timing,
            table: Mutex::default(),
            revoked: Mutex::default(),
            lingering: Mutex::default(),
        }
    }

    pub(super) fn get(&self, number: u64) -> Option<Arc<Inode>> {
        locked(&self.table).get(&number).cloned()
    }

    pub(super) fn all(&self) -> Vec<Arc<Inode>> {
        locked(&self.table).values().cloned().collect()
    }

    pub(super) fn len(&self) -> usize {
        locked(&self.table).len()
    }

    /// Counts an answer that gives the kernel this inode.
    pub(super) fn remember(&self, inum: Inum) -> Arc<Inode> {
        let mut table = locked(&self.table);
        let inode = table.entry(inum.address).or_insert_with(|| {
            Arc::new(Inode {
                number: inum.address,
                state: Mutex::new(InodeState {
                    formal: inum.formal,
                    lookups: 0,
                    handles: 0,
                    pins: Vec::new(),
                    is_nameless: false,
                    has_attributes: false,
                    has_listing: false,
                    has_names: false,
                    refreshed_at: None,
                    first_read: None,
                    revoked_at: locked(&self.revoked).remove(&inum.address),
                    pages: KernelCache::new(self.timing),
                    jobs: HashMap::new(),
                }),
            })
        });
        let mut state = inode.state();
        state.lookups += 1;
        if state.formal != inum.formal {
            (state.formal, state.is_nameless) = (inum.formal, false);
        }
        Arc::clone(inode)
    }

    pub(super) fn remove_if_unused(&self, number: u64) {
        let mut table = locked(&self.table);
        let state = table.get(&number).map(|inode| inode.state());
        if state.is_some_and(|state| state.lookups == 0 && state.pages.is_idle())
            && let Some(inode) = table.remove(&number)
            && let Some(at) = inode.state().revoked_at
        {
            locked(&self.revoked).insert(number, at);
        }
    }

    /// Pins an inode for a moment, so that the open after a lookup finds it even if another node has replaced it.
    pub(super) fn linger(&self, inode: Arc<Inode>, pin: Arc<CachedInode>) {
        inode.state().pins.push(pin);
        locked(&self.lingering).push_back((Instant::now(), inode));
        self.end_lingering();
    }

    pub(super) fn end_lingering_now(&self) {
        locked(&self.lingering).clear();
    }

    /// Drops what is kept only for a time.
    pub(super) fn expire(&self) {
        locked(&self.revoked).retain(|_, at| at.elapsed() < CONTENDED);
        self.end_lingering();
    }

    fn end_lingering(&self) {
        let mut lingering = locked(&self.lingering);
        while let Some((since, inode)) = lingering.front()
            && (lingering.len() > LINGERING_MAX || since.elapsed() > LINGER)
        {
            inode.state().pins.pop();
            lingering.pop_front();
        }
    }
}

pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
