//! The table of the inodes that the kernel knows, with the daemon's record of what the kernel caches of each. The
//! kernel forgets inodes under memory pressure, and since Linux 6.18 also on request. A *pin* keeps all nodes from
//! freeing an inode. A file's *loan* keeps its glock (cluster lock) on this node while the kernel may cache its pages,
//! until a *recall* drops them. A *repair* invalidates cached pages that may lack a write's bytes.
//!
//! An inode's number is its block. An entry holds no lock, so another node can free the inode and reuse that block. The
//! *formal number*, gfs2's generation number, tells the two inodes apart.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use dlm_locks::Owner;
use fs_core::gfs2::disk::{Dinode, Inum};
use fs_core::kernel_cache::{KernelCache, Kind, Request, Timing};
use fs_core::kernel_places::Input::Forgotten;
use fs_core::kernel_size::KernelSize;

use super::appends::Overdue;
use super::buffers::DirtyPages;
use super::caller::{Caller, OwnThread, is_running};
use super::directories::Names;
use super::last_page::LastPage;
use super::own_calls::Places;
use super::pages::JobGuard;
use super::short_reads::Repetition;
use super::sizes::SizeWork;
use super::users::Link;
use crate::filesystem::cache::CachedInode;
use crate::filesystem::error::IoError;
use crate::filesystem::locked;
use crate::filesystem::vfs::WriteKind;

/// The least and most time for which a lookup's pin *lingers* (stays after the answer), and how many pins may linger.
const LINGER: Duration = Duration::from_secs(1);
const LINGER_MAX: Duration = Duration::from_secs(10);
const LINGERING_MAX: usize = 1024;

/// How long an inode counts as contended after the node gave up its glock.
const CONTENDED: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Errno(pub(super) i32);

pub(super) const EIO: Errno = Errno(libc::EIO);
pub(super) const ENOENT: Errno = Errno(libc::ENOENT);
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
    /// Truncates or allocates. The function does that work as the given task, and answers.
    Resize(Reply<Owner>),
    /// A request of the daemon itself to hold the loan, so that no recall begins.
    Hold(Reply<JobGuard>),
    /// Direct I/O without a loan. Until that I/O ends, the kernel caches no page of these bytes.
    Bypass(Range<u64>, Reply<JobGuard>),
    Read(Range<u64>, DataReply),
    Write(Write, Reply<u32>),
    /// A request that fails with this error, because the kernel's size could not be corrected for it (`sizes.rs`).
    Refused(Box<Self>, Errno),
    /// A write that was applied, and waits for [`fs_core::kernel_cache::Output::Answer`].
    Answer(Result<u32, Errno>, Reply<u32>),
}

impl Job {
    /// Describes the job to its file's state machine, [`KernelCache`].
    pub(super) fn request(&self, id: u64) -> Request {
        let (kind, bytes) = match self {
            Self::Open(_) => (Kind::Open, 0..0),
            Self::Resize(_) => (Kind::Resize, 0..0),
            Self::Hold(_) | Self::Bypass(..) => return Request::keep(id),
            Self::Read(bytes, _) => (Kind::Read, bytes.clone()),
            Self::Write(write, _) => {
                let (cached, append) = (write.cached, write.append);
                let kind = match write.kind {
                    WriteKind::WriteBack => Kind::WriteBack,
                    _ => Kind::Write { cached, append },
                };
                (kind, write.bytes())
            }
            Self::Refused(..) | Self::Answer(..) => {
                unreachable!("the job was served")
            }
        };
        Request { id, kind, bytes }
    }

    /// Answers without further work: an applied write with its result, any other job with `errno`.
    pub(super) fn end(self, errno: Errno) {
        match self {
            Self::Open(reply) => reply(Err(errno)),
            Self::Resize(reply) => reply(Err(errno)),
            Self::Hold(reply) | Self::Bypass(_, reply) => reply(Err(errno)),
            Self::Read(_, reply) => reply(Err(errno)),
            Self::Write(_, reply) => reply(Err(errno)),
            Self::Refused(job, _) => job.end(errno),
            Self::Answer(result, reply) => reply(result),
        }
    }
}

pub(super) struct Write {
    pub(super) caller: Caller,
    pub(super) offset: u64,
    pub(super) data: Vec<u8>,
    pub(super) kind: WriteKind,
    /// Whether the kernel has copied the bytes into its pages.
    pub(super) cached: bool,
    pub(super) append: bool,
    pub(super) drops_privileges: bool,
    /// Whether the kernel may have cached pages that lack these bytes.
    pub(super) is_suspect: bool,
}

impl Write {
    pub(super) const fn bytes(&self) -> Range<u64> {
        self.offset..self.offset + self.data.len() as u64
    }
}

pub(super) struct Inode {
    pub(super) number: u64,
    state: Mutex<InodeState>,
}

#[derive(Default)]
pub(super) struct InodeState {
    pub(super) formal: u64,
    /// For lock listings: the name under which the mount last saw the inode, and the thread of the last request.
    pub(super) link: Option<Link>,
    pub(super) thread: u32,
    /// The kernel's id of the last request.
    pub(super) request: u64,
    /// For a directory, the last thread that has listed it.
    pub(super) lister: u32,
    /// FUSE's lookup count: the answers that gave the kernel this inode, less those that it has forgotten.
    pub(super) lookups: u64,
    /// The single-use numbers under which lookups have returned this inode (`moved.rs`), each with the directory of its
    /// lookup. They keep this entry until the kernel forgets them, even if it has forgotten the inode itself.
    pub(super) stand_ins: BTreeMap<u64, u64>,
    /// The number of open files, and of those that allow a writable shared mapping.
    pub(super) handles: u32,
    pub(super) mappers: u32,
    /// The id of the request that opened the first of these files.
    pub(super) opened: u64,
    /// The thread that opened each handle, for the lock graph.
    pub(super) openers: HashMap<u64, u32>,
    /// One for each open handle or lingering lookup. They keep all nodes from freeing the inode.
    pub(super) pins: Vec<Arc<CachedInode>>,
    /// Whether this node removed the last name, and frees the inode once the kernel forgets it.
    pub(super) is_nameless: bool,
    /// Whether the kernel has got the inode's attributes or access list since the daemon last invalidated them.
    pub(super) has_attributes: bool,
    /// A count of the answers with attributes, and that count when a direct write last invalidated the attributes.
    pub(super) attributes_sent: u64,
    pub(super) attributes_dropped: u64,
    /// The attributes of the last answer.
    pub(super) sent: Option<Dinode>,
    pub(super) size: KernelSize,
    pub(super) size_work: SizeWork,
    /// The bounds of the kernel's size before the daemon raised it, if a read had begun by then.
    pub(super) raised_from: Option<(u64, u64)>,
    /// The job of a write whose cached pages may lack its bytes, and are not yet dropped. A larger size would expose
    /// the zeros in those pages. The kernel sends one write of a file at a time.
    pub(super) undropped_write: Option<u64>,
    pub(super) dirty: DirtyPages,
    pub(super) last_page: LastPage,
    pub(super) repetitions: VecDeque<Repetition>,
    /// Whether the kernel has ever cached a page of the file.
    pub(super) had_pages: bool,
    /// Whether the last open has tried for EX, in order to set the access time.
    pub(super) has_tried_for_access: bool,
    /// The id of the last request of an unfinished append through the kernel's cache (`appends.rs`).
    pub(super) append: Option<u64>,
    pub(super) overdue: Option<Overdue>,
    pub(super) changed_at: Option<Instant>,
    /// The error of a write-back that was answered early, while the node had no lease. The next `fsync` reports it.
    pub(super) write_back_error: Option<Errno>,
    /// The file's handles below this one have no pin: their file was freed before the mount rejoined the cluster.
    pub(super) first_handle: u64,
    /// When the node last gave up the inode's glock.
    pub(super) revoked_at: Option<Instant>,
    /// Whether the node has given up the glock since the last loan in EX.
    pub(super) is_revoked: bool,
    /// The job id of the first read under the present loan. If there was no read, the kernel caches no page of a hole.
    pub(super) first_read: Option<u64>,
    pub(super) pages: KernelCache,
    pub(super) jobs: HashMap<u64, Job>,
    /// How many rounds of invalidation the present recall has begun.
    pub(super) passes: u32,
    /// How many times the loan has changed.
    pub(super) loans: u64,
    /// The jobs of the writes that are being repaired, each with the repair's thread once that has started.
    pub(super) repairs: HashMap<u64, Option<OwnThread>>,
}

impl InodeState {
    pub(super) fn is_contended(&self) -> bool {
        self.revoked_at.is_some_and(|at| at.elapsed() < CONTENDED)
    }

    pub(super) fn unpin(&mut self, handle: u64) {
        if handle >= self.first_handle {
            self.pins.pop();
        }
    }

    /// Ends the append, unless a later request has continued it.
    pub(super) fn end_append(&mut self, caller: Caller) {
        self.append.take_if(|request| *request == caller.request);
    }

    /// Notes that the kernel has no page that lacks the bytes of this job's write.
    pub(super) fn note_dropped(&mut self, job: u64) {
        self.undropped_write.take_if(|write| *write == job);
    }

    /// Returns whether there is no loan, and neither state machine (`pages`, `size`) expects an input.
    pub(super) fn is_idle(&self) -> bool {
        self.pages.is_idle() && self.size.is_idle()
    }
}

impl Inode {
    pub(super) fn state(&self) -> MutexGuard<'_, InodeState> {
        locked(&self.state)
    }
}

/// The table of inodes, by number. Lock the table before an inode.
pub(super) struct Inodes {
    timing: Timing,
    table: Mutex<HashMap<u64, Arc<Inode>>>,
    pub(super) names: Names,
    /// The files whose [`InodeState::mappers`] is not 0. Lock this after an inode.
    pub(super) mappable: Mutex<HashMap<u64, Arc<Inode>>>,
    pub(super) places: Places,
    lingering: Mutex<VecDeque<(Instant, Caller, Arc<Inode>)>>,
}

impl Inodes {
    pub(super) fn new(timing: Timing) -> Self {
        Self {
            timing,
            table: Mutex::default(),
            names: Names::default(),
            mappable: Mutex::default(),
            places: Places::default(),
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

    /// Lists the least recently used inodes, if there are more than `most`. The list is longer than the excess by an
    /// eighth of `most`, so that evictions are rare.
    pub(super) fn surplus(&self, most: usize) -> Vec<u64> {
        if self.len() <= most {
            return Vec::new();
        }
        let mut all = Vec::from_iter(self.all().iter().map(|it| (it.state().request, it.number)));
        all.sort_unstable();
        all.truncate(all.len().saturating_sub(most - most / 8));
        all.into_iter().map(|(_, number)| number).collect()
    }

    /// Counts an answer that gives the kernel this inode.
    pub(super) fn remember(&self, inum: Inum) -> Arc<Inode> {
        let mut table = locked(&self.table);
        let inode = table.entry(inum.address).or_insert_with(|| {
            Arc::new(Inode {
                number: inum.address,
                state: Mutex::new(InodeState {
                    formal: inum.formal,
                    pages: KernelCache::new(self.timing),
                    attributes_sent: 1,
                    ..InodeState::default()
                }),
            })
        });
        let mut state = inode.state();
        state.lookups += 1;
        if state.formal != inum.formal {
            (state.formal, state.is_nameless) = (inum.formal, false);
            (state.sent, state.link, state.stand_ins) = (None, None, BTreeMap::new());
            self.places.note(Forgotten(inum.address));
        }
        Arc::clone(inode)
    }

    pub(super) fn remove_if_unused(&self, number: u64) {
        let mut table = locked(&self.table);
        let Some(state) = table.get(&number).map(|inode| inode.state()) else {
            return;
        };
        if state.lookups == 0 && state.stand_ins.is_empty() && state.is_idle() {
            self.places.note(Forgotten(number));
            drop(state);
            table.remove(&number);
        }
    }

    /// Pins an inode for a while, so that the open after a lookup finds it even if another node has replaced it.
    pub(super) fn linger(&self, caller: Caller, inode: Arc<Inode>, pin: Arc<CachedInode>) {
        inode.state().pins.push(pin);
        let mut lingering = locked(&self.lingering);
        lingering.push_back((Instant::now(), caller, inode));
        if lingering.len() > LINGERING_MAX
            && let Some((.., oldest)) = lingering.pop_front()
        {
            oldest.state().pins.pop();
        }
    }

    pub(super) fn end_lingering_now(&self) {
        let lingering = std::mem::take(&mut *locked(&self.lingering));
        for (.., inode) in lingering {
            inode.state().pins.pop();
        }
    }

    /// Drops the pins of old lookups, unless their threads may still be waiting for a processor.
    pub(super) fn end_lingering(&self) {
        let mut lingering = locked(&self.lingering);
        let old = lingering.partition_point(|(since, ..)| since.elapsed() > LINGER);
        let old = Vec::from_iter(lingering.drain(..old));
        drop(lingering);
        for (since, caller, inode) in old.into_iter().rev() {
            if is_running(caller.pid) && since.elapsed() < LINGER_MAX {
                locked(&self.lingering).push_front((since, caller, inode));
            } else {
                inode.state().pins.pop();
            }
        }
    }
}
