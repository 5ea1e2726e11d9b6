//! Detects a direct read from another filesystem whose data has gone into pages that no longer belong to their file.
//!
//! A direct read pins the pages of its buffer. If the buffer is a shared mapping of a file on the mount, an invalidation
//! drops those pages regardless, and the daemon is told nothing. The loss cannot be prevented, but two programs see it:
//!
//! 1. When the page cache drops a page of the mount that something else still refers to, the first program records the
//!    page as a *suspect*. That alone proves nothing. Linux 6.1 does not tell a pin from the reference of a page fault
//!    or a pipe, and no kernel tells it from the pin of a direct write, which only reads the page.
//! 2. Whoever has changed a pinned page must mark it dirty before releasing it. If that happens to a suspect, the second
//!    program records a loss for the suspect's file. `call/lost_reads.rs` reports the loss.
//!
//! The kernel also marks the buffer of an *own read*, an uncached read of this mount, even if the reply had no data. Own
//! reads lose nothing (`contents/buffers.rs`), so the second program ignores the threads that can finish them: the
//! daemon's threads, and each thread that has begun an own read since its last `fsync` or `close`.

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::{fs, io, process};

use fs_core::gfs2::disk::Inum;
use fs_core::limits::PAGE_BYTES;
use parking_lot::Mutex;

use super::assembler::Condition::{AtLeast, AtMost, Equal, NotEqual};
use super::assembler::Operation::{And, Set, ShiftLeft, ShiftRight};
use super::assembler::Program;
use super::assembler::Register::{R0, R1, R2, R6, R7};
use super::assembler::Width::{U32, U64};
use super::system_call::{Hook, Map};
use super::types::Types;

/// The capacity of each map. The kernel reserves up to 128 entries for each CPU, so a small map would evict new entries.
const TRACKED_MAX: u32 = 16_384;

/// The references to a page that nobody uses while it is dropped: the page cache's and the invalidation's.
const IDLE_REFERENCES: i32 = 2;

/// The key in `own_readers` that stands for every thread.
const ANY_THREAD: u64 = 0;

/// The inode number of `/proc/self/ns/pid` in the initial PID namespace.
const INITIAL_PID_NAMESPACE: u64 = 0xefff_fffc;

/// The stack slots. The first three form a suspect, and the first two identify its file.
const NUMBER: i16 = -32;
const GENERATION: i16 = -24;
const INDEX: i16 = -16;
const KEY: i16 = -8;

pub(crate) struct LostReads {
    _links: Vec<OwnedFd>,
    maps: Maps,
    /// Whether requests have the same thread ids as the programs see.
    knows_threads: bool,
    /// The handles that were open when a loss was found. This is here because it must outlast a rejoin.
    pub(crate) affected: Mutex<HashMap<u64, Affected>>,
}

pub(crate) struct Affected {
    /// The handle's inode.
    pub(crate) number: u64,
    pub(crate) has_failed_sync: bool,
}

struct Maps {
    /// From a page's address to its inode number, its inode's generation, and its index in the file.
    suspects: Map<1, 3>,
    /// A set of thread ids.
    own_readers: Map<1, 1>,
    /// A set of files, by inode number and generation.
    losses: Map<2, 1>,
}

impl LostReads {
    /// Takes the kernel's internal form of the device number. The programs only observe, so they do no harm to a later
    /// filesystem with that number.
    pub(super) fn watch(device: u32) -> io::Result<Self> {
        let maps = Maps {
            suspects: Map::new("glockwork_pages", TRACKED_MAX)?,
            own_readers: Map::new("glockwork_tids", TRACKED_MAX)?,
            losses: Map::new("glockwork_lost", TRACKED_MAX)?,
        };
        let types = Types::of_kernel()?;
        let mut hooks = vec![Hook::Before(types.get("folio_mark_dirty")?)];
        // Since Linux 6.13, the compiler may inline that function into this one. This one first waits for the page's
        // lock, which the invalidation holds until it has dropped the page.
        hooks.extend(types.get("folio_mark_dirty_lock").map(Hook::After));
        let mut links = Vec::new();
        for hook in hooks {
            links.push(maps.record_losses(types)?.attach("glockwork_dirty", hook)?);
        }
        let hook = Hook::Tracepoint(types.get("btf_trace_mm_filemap_delete_from_page_cache")?);
        let program = maps.record_suspects(types, device)?;
        links.push(program.attach("glockwork_drop", hook)?);
        let namespace = fs::metadata("/proc/self/ns/pid");
        Ok(Self {
            _links: links,
            maps,
            knows_threads: namespace.is_ok_and(|it| it.ino() == INITIAL_PID_NAMESPACE),
            affected: Mutex::default(),
        })
    }

    /// Notes an own read. Call this before the reply. If the thread is unknown, no later loss is detected.
    pub(crate) fn begin_own_read(&self, thread: Option<u32>) {
        let key = self.key_of(thread).unwrap_or(ANY_THREAD);
        // A full map evicts an entry instead of failing.
        let _ = self.maps.own_readers.insert([key]);
    }

    /// Notes that a thread is making another system call, so that its own reads have ended.
    pub(crate) fn end_own_reads(&self, thread: Option<u32>) {
        if let Some(key) = self.key_of(thread) {
            self.maps.own_readers.remove([key]);
        }
    }

    fn key_of(&self, thread: Option<u32>) -> Option<u64> {
        thread.filter(|_| self.knows_threads).map(u64::from)
    }

    /// Returns whether a file has lost data since the last call.
    pub(crate) fn take_loss(&self, file: Inum) -> bool {
        // The kernel has only 32 bits of the generation.
        let generation = file.formal & u64::from(u32::MAX);
        self.maps.losses.remove([file.address, generation])
    }
}

impl Maps {
    /// Returns the program for a page that the page cache is dropping.
    fn record_suspects(&self, types: &Types, device: u32) -> io::Result<Program> {
        let mut program = Program::default();
        program.load(R6, U64, R1, 0);
        program.load(R1, U32, R6, types.offset("folio._refcount")?);
        program.stop_if(R1, AtMost, IDLE_REFERENCES);
        // The page may have been a suspect before it was freed and used for another file.
        program.store(KEY, R6);
        program.remove(&self.suspects, KEY);

        program.load(R7, U64, R6, types.offset("folio.mapping")?);
        program.load(R7, U64, R7, types.offset("address_space.host")?);
        program.load(R1, U64, R7, types.offset("inode.i_sb")?);
        program.load(R1, U32, R1, types.offset("super_block.s_dev")?);
        program.stop_if(R1, NotEqual, device.cast_signed());

        // A truncation is meant to discard the pages past EOF.
        program.load(R1, U64, R6, types.offset("folio.index")?);
        program.store(INDEX, R1);
        program.compute(R1, ShiftLeft, PAGE_BYTES.ilog2().cast_signed());
        program.load(R2, U64, R7, types.offset("inode.i_size")?);
        program.stop_if(R1, AtLeast, R2);

        program.load(R1, U64, R7, types.offset("inode.i_ino")?);
        program.store(NUMBER, R1);
        program.load(R1, U32, R7, types.offset("inode.i_generation")?);
        program.store(GENERATION, R1);
        program.insert(&self.suspects, KEY, NUMBER);
        Ok(program)
    }

    /// Returns the program for a page that is being marked dirty.
    fn record_losses(&self, types: &Types) -> io::Result<Program> {
        let mut program = Program::default();
        program.load(R6, U64, R1, 0);
        program.load(R1, U64, R6, types.offset("folio.mapping")?);
        program.stop_if(R1, NotEqual, 0);
        program.store(KEY, R6);
        program.look_up(&self.suspects, KEY);
        program.stop_if(R0, Equal, 0);

        // The suspect may have been freed. The pages of drivers and of the swap cache have no file either, but they
        // differ from a dropped page in these flags.
        let up_to_date: i32 = 1 << types.get("PG_uptodate")?;
        let swap_backed: i32 = 1 << types.get("PG_swapbacked")?;
        program.load(R1, U64, R6, types.offset("folio.flags")?);
        program.compute(R1, And, up_to_date | swap_backed);
        program.stop_if(R1, NotEqual, up_to_date);
        program.load(R1, U64, R6, types.offset("folio.index")?);
        program.load(R2, U64, R0, INDEX - NUMBER);
        program.stop_if(R1, NotEqual, R2);
        for slot in [NUMBER, GENERATION] {
            program.load(R1, U64, R0, slot - NUMBER);
            program.store(slot, R1);
        }

        program.get_current_ids();
        program.compute(R1, Set, R0);
        program.compute(R1, ShiftRight, 32);
        program.stop_if(R1, Equal, process::id().cast_signed());
        program.compute(R6, Set, R0);
        program.compute(R6, ShiftLeft, 32);
        program.compute(R6, ShiftRight, 32);
        program.compute(R7, Set, ANY_THREAD as i32);
        for thread in [R6, R7] {
            program.store(KEY, thread);
            program.look_up(&self.own_readers, KEY);
            program.stop_if(R0, NotEqual, 0);
        }
        program.insert(&self.losses, NUMBER, KEY);
        Ok(program)
    }
}
