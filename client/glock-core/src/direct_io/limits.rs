//! Limits for direct I/O whose buffer is a mapping of another file, each with its reason.
//!
//! A page fault on that buffer needs a second cluster lock, and waiting for it can deadlock. `try-cycle` and `nofault`
//! are two policies that avoid the deadlock. `try-cycle` uses a trylock for the second lock, and on failure unlocks and
//! relocks in order (a *lock cycle*). `nofault` disables page faults during the I/O, and faults in a *window* of the
//! buffer between attempts.

/// Bytes in a page of the cache.
pub const PAGE_BYTES: usize = 4096;

/// The consecutive lock cycles without progress after which `try-cycle` gives up and uses a bounce buffer. The original
/// in bcachefs has no bound, and relies on its trylock succeeding by chance. If two nodes run in lockstep, each round
/// fails with probability 1/2, so 32 failures in a row have a probability below 1 in 10^9.
pub(crate) const TRY_CYCLE_ROUNDS_MAX: u32 = 32;

/// The consecutive fault-ins without progress after which a read under `nofault` gives up and uses a bounce buffer.
/// gfs2 has no bound here, so a read into a mapping of the same range that it reads never returns.
pub(crate) const NOFAULT_READ_ROUNDS_MAX: u32 = 16;

/// The size in bytes of the first window that `nofault` faults in. gfs2 uses the number of pages that the task may
/// still dirty before it is throttled, between eight pages and 1 MiB. Linux allows a new task 32 pages
/// (`nr_dirtied_pause`), and direct I/O does not reduce that allowance.
pub(crate) const NOFAULT_WINDOW_BYTES: usize = 32 * PAGE_BYTES;

const _: () = assert!(NOFAULT_WINDOW_BYTES <= 1 << 20);
