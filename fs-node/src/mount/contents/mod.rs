//! Serves the data, sizes and attributes of a mount's files.
//!
//! | files | purpose |
//! |---|---|
//! | `files.rs`, `attributes.rs`, `extended.rs`, `resizes.rs`, `transfer.rs` | Serve the FUSE requests. |
//! | `machine.rs`, `jobs.rs` | Run each file's state machine. |
//! | `pages.rs`, `sizes.rs`, `write_backs.rs` | Invalidate and correct the kernel's caches. |
//! | `placeholder.rs`, `file_leases.rs` | Prepare an open file for another node's changes. |
//! | `direct.rs`, `submitted.rs`, `buffers.rs` | Serve I/O that bypasses the page cache. |
//! | `holes.rs` | Makes sure that there is space for stores into mapped holes. |
//! | `hole_counts.rs`, `pinned.rs`, `size_readers.rs` | Keep the state of `holes.rs`, `buffers.rs` and `placeholder.rs`. |
//! | `shared_steps.rs`, `batches.rs` | Let the requests on one file share a slow step. |
//! | `allowance.rs`, `spill.rs` | Limit the memory that I/O in flight may use. |

pub(super) mod allowance;
pub(super) mod attributes;
mod batches;
pub(super) mod buffers;
pub(super) mod direct;
mod extended;
mod failed_writes;
mod file_leases;
pub(super) mod files;
mod hole_counts;
mod holes;
pub(super) mod jobs;
mod machine;
mod pages;
mod pinned;
mod placeholder;
mod resizes;
mod shared_steps;
mod size_readers;
mod sizes;
mod spill;
mod submitted;
mod transfer;
pub(super) mod write_backs;

use std::collections::{HashSet, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use fs_core::kernel_cache::Timing;
use fs_node_filesystem::for_mount::{Aio, Buffer, Transfer, WriteKind};
use parking_lot::Mutex;

use self::allowance::{Allowances, Room};
use self::batches::Batches;
use self::hole_counts::Holes;
use self::pinned::Buffers;
use self::size_readers::SizeReaders;
use super::basics::{Basics, Parts};
use super::call::Call;
use super::callers::caller::OwnThread;
use super::inodes::Inode;
use super::kernels::Workarounds;
use super::locks::FileLocks;
use super::reply::Reply;
use super::tasks::{Spawn, Tasks};

pub(crate) struct Contents {
    parts: Parts,
    workarounds: Arc<Workarounds>,
    locks: Arc<FileLocks>,
    /// File handles below this number were opened before the last rejoin.
    pub(super) first_handle: u64,
    timing: Timing,
    buffers: Buffers,
    holes: Holes,
    size_readers: SizeReaders,
    batches: Batches,
    allowances: Allowances,
    submitted: Queue,
    /// Whether a write-back has arrived since the changes made through mappings were last flushed.
    has_write_backs: AtomicBool,
}

impl std::ops::Deref for Contents {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.parts
    }
}

impl Contents {
    pub(super) fn new(
        basics: &Basics,
        workarounds: &Arc<Workarounds>,
        locks: &Arc<FileLocks>,
        first_handle: u64,
    ) -> Self {
        // The time for which the node keeps a file's glock from other nodes. It is zero if there can be no other nodes.
        let hold = basics.is_shared.then_some(basics.options.hold);
        let hold = u64::try_from(hold.unwrap_or_default().as_micros()).unwrap_or(u64::MAX);
        Self {
            parts: basics.parts.clone(),
            workarounds: Arc::clone(workarounds),
            locks: Arc::clone(locks),
            first_handle,
            timing: Timing {
                hold,
                ..Timing::DEFAULT
            },
            buffers: Buffers::default(),
            holes: Holes::default(),
            size_readers: SizeReaders::default(),
            batches: Batches::default(),
            allowances: Allowances::new(),
            submitted: Queue::default(),
            has_write_backs: AtomicBool::new(false),
        }
    }

    /// Finds room for the data of a write, which is given by its inode and its request's id.
    pub(super) fn room_for(
        &self,
        write: (u64, u64),
        data: &[u8],
        may_spill: impl FnOnce() -> bool,
    ) -> Room {
        self.allowances.room_for(write, data, may_spill)
    }

    /// Returns the ids of the FUSE requests that wait for memory.
    pub(super) fn awaiting_memory(&self) -> HashSet<u64> {
        self.allowances.waiting()
    }
}

impl Spawn for Contents {
    fn tasks(&self) -> &Arc<Tasks> {
        &self.tasks
    }
}

pub(crate) struct DirectRead {
    contents: Arc<Contents>,
    call: Call,
    bytes: Range<u64>,
    /// The handle, and the flags that it has now.
    handle: (u64, i32),
    /// The id of a request that the kernel sent before it pinned this read's buffer. If the buffer is a mapped file
    /// that the node has given up since then, the data would be lost (`buffers.rs`).
    before_pin: u64,
    reply: Reply<Buffer>,
}

pub(crate) struct DirectWrite {
    pub(crate) contents: Arc<Contents>,
    pub(crate) call: Call,
    pub(crate) offset: u64,
    pub(crate) data: Buffer,
    pub(crate) kind: WriteKind,
    pub(crate) drops_privileges: bool,
    pub(crate) reply: Reply<u32>,
}

/// The job of a direct write in its file's state machine. The job ends when this value is dropped, so that no error
/// path leaves the write's pages blocked.
struct WriteJob {
    contents: Arc<Contents>,
    inode: Arc<Inode>,
    id: u64,
}

/// A request whose transfer is in flight, with the memory that the device uses.
enum Submitted {
    Read(DirectRead, Buffer),
    Overwrite(DirectWrite, WriteJob),
    /// A write that has allocated blocks, and whose data are in the write-behind queue.
    Queued(DirectWrite, WriteJob),
}

type Transfers = Aio<(Transfer, Submitted)>;

type Ended = ((Transfer, Submitted), io::Result<usize>);

#[derive(Default)]
struct Queue {
    /// `None` if the kernel has refused AIO.
    transfers: OnceLock<Option<Transfers>>,
    /// The completed transfers whose requests have no reply yet. They are shared, because a blocked reaper may be
    /// waiting for one of them, and its replacement must be able to reply.
    ended: Mutex<VecDeque<Ended>>,
    threads: Mutex<Threads>,
}

#[derive(Default)]
struct Threads {
    /// The threads that are in a submission, each with the time at which it began. Only the last can be the reader.
    submitting: Vec<(OwnThread, Instant)>,
    /// The prepared transfers, with the thread and the time of the last preparation. No other thread may submit them,
    /// for this reason: a timer stops a write that would begin after the node has lost its locks
    /// (`store/lease_timer.rs`). If the daemon is a container's PID 1, that timer reaches only the thread that has
    /// prepared the write.
    batch: Vec<(Transfer, Submitted)>,
    batch_of: Option<(OwnThread, Instant)>,
    /// When the reaper last began to wait, or `None` if there is none.
    reaped_at: Option<Instant>,
    /// The sequence number of the current reaper. An earlier reaper exits as soon as it can.
    reaper: u64,
}
