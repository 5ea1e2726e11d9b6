//! Size limits for the lock protocol's messages, and the lock server's default address. A *frame* is a batch of
//! messages on a stream, and a *glock* is a cluster lock that a node caches.

use dlm_core::value::VALUE_BYTES_MAX;

/// The lock server's port. It is not 21064, because the kernel's DLM may be using that port on the same hosts.
pub const DEFAULT_PORT: u16 = 7170;

/// The default address for servers and clients. Loopback only, because it has no authentication.
pub const DEFAULT_ENDPOINT: &str = "127.0.0.1:7170";

/// The maximum size of an encoded frame. Every gRPC implementation accepts this by default, so a client in another
/// language needs no configuration.
pub const FRAME_BYTES_MAX: usize = 4 << 20;

/// The maximum number of operations or events in one frame. At 256, the overhead per operation is already negligible.
/// This limit is far higher, but keeps the lock table's work per frame on the order of a millisecond.
pub const OPERATIONS_PER_FRAME_MAX: usize = 2048;

/// The maximum number of claims (locks that a session reports to a new master) in one frame. Each counts as two
/// operations, because it may carry two value blocks.
pub const CLAIMS_PER_FRAME_MAX: usize = OPERATIONS_PER_FRAME_MAX / 2;

/// The maximum total of tasks, glocks, holders, programs, processes and paths in one report from a node.
pub const REPORT_ENTRIES_MAX: usize = 32_768;

/// The longest path of a file in a report. Paths are only displayed, so a longer one loses its start.
pub(crate) const PATH_BYTES_MAX: usize = 480;

/// Returns how many entries of a report a path counts as.
pub(crate) const fn path_entries(path: &str) -> usize {
    1 + path.len() / NAME_BYTES_MAX
}

/// The maximum total of glocks and holders in one page of a glock dump. Pages are fetched on demand, so no process has
/// to buffer a dump of a million glocks.
pub const GLOCKS_PER_PAGE_MAX: usize = 4096;

/// The maximum number of lockspaces in a session's cache statistics. At least as many as a session may open.
pub const CACHES_PER_REPORT_MAX: usize = 256;

/// The maximum size of an object's description in a dump. gfs2's longest line has about 120 bytes.
pub const OBJECT_BYTES_MAX: usize = 256;

/// The maximum size of a lock graph reply: a few hundred thousand locks. A larger picture would be useless.
pub const GRAPH_REPLY_BYTES_MAX: usize = 64 << 20;

/// The maximum length of a client's, task's or lockspace's name (fs/dlm's `DLM_LOCKSPACE_LEN`).
pub const NAME_BYTES_MAX: usize = 64;

/// The maximum number of locks in one page of a listing: a few hundred kilobytes, so that neither side has to buffer
/// the text for a million locks.
pub const LOCKS_PER_PAGE_MAX: usize = 2048;

/// The maximum size of an encoded frame between servers. The largest message is a Raft message with a snapshot of the
/// whole state, up to 64 MiB. The rest is for framing.
pub const PEER_MESSAGE_BYTES_MAX: usize = (64 << 20) + (1 << 10);

/// The size at which a frame between servers is full. A long frame delays the messages after it, including lease
/// renewals. A single message may exceed this.
pub(crate) const PEER_FRAME_BYTES_FULL: usize = 1 << 20;

/// The maximum number of messages in one frame between servers.
pub const PEER_MESSAGES_MAX: usize = 2048;

/// An upper bound on an encoded operation or event: a value block, seven numbers of up to ten bytes, and their tags. An
/// operation with a resource name carries no value. A slot map entry with its own server is smaller, and a claim with
/// two values is less than twice this.
const OPERATION_BYTES_MAX: usize = VALUE_BYTES_MAX + 112;

/// An upper bound on an entry of a report.
const REPORT_ENTRY_BYTES_MAX: usize = 100;

/// An upper bound on a holder, or a glock without its holders, in a page of a dump.
const GLOCK_BYTES_MAX: usize = OBJECT_BYTES_MAX + 160;

/// An upper bound on one lockspace's encoded cache statistics.
const CACHE_BYTES_MAX: usize = 70;

const _: () =
    assert!(CACHES_PER_REPORT_MAX >= dlm_core::cluster::limits::LOCKSPACES_OF_SESSION_MAX);

const _: () = assert!(
    OPERATIONS_PER_FRAME_MAX * OPERATION_BYTES_MAX
        + GLOCKS_PER_PAGE_MAX * GLOCK_BYTES_MAX
        + CACHES_PER_REPORT_MAX * CACHE_BYTES_MAX
        <= FRAME_BYTES_MAX,
    "a page of a dump must fit into a frame, and alone into a reply"
);

const _: () = assert!(
    OPERATIONS_PER_FRAME_MAX * OPERATION_BYTES_MAX + REPORT_ENTRIES_MAX * REPORT_ENTRY_BYTES_MAX
        <= FRAME_BYTES_MAX,
    "the fullest frame of each kind, and both in one, must fit"
);

// Besides the locks, a page holds each resource's name, lockspace name and value.
const _: () = assert!(
    LOCKS_PER_PAGE_MAX * (200 + 2 * NAME_BYTES_MAX + 64 + VALUE_BYTES_MAX) <= FRAME_BYTES_MAX
);

/// The longest injected delay: a minute. That exceeds the usual leases and timeouts, and delayed bytes take memory.
pub const FAULT_DELAY_US_MAX: u64 = 60_000_000;

/// The longest injected delay for one storage read or write: a minute.
pub const STORE_DELAY_US_MAX: u64 = 60_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_endpoint_names_the_port() {
        assert_eq!(DEFAULT_ENDPOINT, format!("127.0.0.1:{DEFAULT_PORT}"));
    }
}
