//! Limits on a lock table's size and on its fencing tokens. The *master* is the server that has the table. An *epoch*
//! is one assignment of the table to a master, and has its own range of tokens.

/// The limits of one [`LockTable`](crate::LockTable). Each has its own refusal; the table never grows beyond them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of locks of one session, whether held or waited for
    /// ([`Refusal::LocksPerSession`](crate::Refusal::LocksPerSession)).
    pub locks_per_session_max: usize,
    /// The maximum number of locks queued on one resource ([`Refusal::QueueLength`](crate::Refusal::QueueLength)). It
    /// does not apply to operations that are granted at once or have `NOQUEUE`.
    pub queue_length_max: usize,
    /// The maximum number of resources with a lock on them ([`Refusal::Resources`](crate::Refusal::Resources)).
    pub resources_max: usize,
}

/// A filesystem node caches a lock for each inode and resource group in use, often several hundred thousand. A million
/// locks with their resources take a few hundred megabytes on the server.
pub const LOCKS_PER_SESSION_MAX_DEFAULT: usize = 1 << 20;

/// A node queues one lock on a resource, however many of its tasks wait. Only other programs can therefore make a queue
/// longer than the number of nodes. Beyond about ten thousand waiters, the wait is too long to be useful.
pub const QUEUE_LENGTH_MAX_DEFAULT: usize = 1 << 14;

/// Room for four full sessions without a resource in common, in about a gigabyte.
pub const RESOURCES_MAX_DEFAULT: usize = 1 << 22;

// One session must be able to fill a queue, so that one client can test the queue's limit.
const _: () = assert!(QUEUE_LENGTH_MAX_DEFAULT < LOCKS_PER_SESSION_MAX_DEFAULT);
// A session must be able to reach its limit even if each of its locks is on a different resource.
const _: () = assert!(LOCKS_PER_SESSION_MAX_DEFAULT <= RESOURCES_MAX_DEFAULT);
// Slab keys and a queue's mode counts have 32 bits.
const _: () = assert!(RESOURCES_MAX_DEFAULT < u32::MAX as usize);
const _: () = assert!(QUEUE_LENGTH_MAX_DEFAULT < u32::MAX as usize);

/// A token's low bits, which count the grants within an epoch; the bits above them hold the epoch. This is enough for a
/// million grants a second for twelve days.
pub(crate) const TOKEN_COUNT_BITS: u32 = 40;

/// If fewer tokens than this are left, the master asks for a new epoch. At a million grants a second, this many tokens
/// last 19 hours.
pub(crate) const TOKENS_LEFT_MIN: u64 = 1 << 36;

/// If fewer tokens than this are left, the master accepts no operation. The reserve covers the largest single
/// operation: removing all locks of a session, where each removal may allow a full queue of waiters to be granted.
pub(crate) const TOKENS_RESERVED: u64 = 1 << 35;

const _: () = assert!(
    (QUEUE_LENGTH_MAX_DEFAULT as u64) * (LOCKS_PER_SESSION_MAX_DEFAULT as u64) < TOKENS_RESERVED
);
const _: () = assert!(TOKENS_RESERVED < TOKENS_LEFT_MIN && TOKENS_LEFT_MIN < 1 << TOKEN_COUNT_BITS);

impl Limits {
    /// The limits that a server starts with.
    pub const DEFAULT: Self = Self {
        locks_per_session_max: LOCKS_PER_SESSION_MAX_DEFAULT,
        queue_length_max: QUEUE_LENGTH_MAX_DEFAULT,
        resources_max: RESOURCES_MAX_DEFAULT,
    };
}

impl Default for Limits {
    fn default() -> Self {
        Self::DEFAULT
    }
}
