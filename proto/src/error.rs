//! Errors in received messages of the lock protocol. A *frame* is a batch of messages on a stream, a *slot* is one of
//! the 256 parts into which resources are hashed, and a *glock* is a lock that a client caches.

use dlm_core::cluster::TextRefusal;
use dlm_core::ids::BASES;
use dlm_core::invariants::Violation;
use dlm_core::recovery::IMAGE_ENTRIES_MAX;
use dlm_core::slot::SLOTS;
use thiserror::Error;

use crate::limits::{
    CACHES_PER_REPORT_MAX, FAULT_DELAY_US_MAX, GLOCKS_PER_PAGE_MAX, NAME_BYTES_MAX,
    OPERATIONS_PER_FRAME_MAX, PEER_MESSAGES_MAX, REPORT_ENTRIES_MAX, STORE_DELAY_US_MAX,
};

/// Why a received message is invalid. Each error text states the problem and what the sender can do about it.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum WireError {
    /// The first frame carried more than the Hello.
    #[error(
        "the first frame carries more than the hello; send the hello alone and the rest after it"
    )]
    HelloNotAlone,
    /// An operation's trace context is invalid.
    #[error(
        "the trace of an operation needs a nonzero 16-byte ID and a nonzero span; correct it or leave it out"
    )]
    Trace,
    /// A setting that is sent by its name has a value that this version does not have.
    #[error("this version has no {what} {name:?}; check the name, or upgrade")]
    Setting { what: &'static str, name: String },
    /// A user-supplied name is too long or empty.
    #[error("a name has {bytes} bytes; give one of 1 to {NAME_BYTES_MAX}")]
    NameLength { bytes: usize },
    /// A user-supplied name contains a control character.
    #[error("the name \"{name}\" has a control character in it; leave it out")]
    NameCharacter {
        /// The name, escaped.
        name: String,
    },
    /// A resource name is too long, in a message that has no operation to refuse.
    #[error("a resource's name has {bytes} bytes; it has at most 64")]
    ResourceNameLength { bytes: usize },
    /// Too many operations, or events, in one frame. A claim (a lock reported to a new master) counts as two.
    #[error(
        "a frame of {count} operations; send at most {OPERATIONS_PER_FRAME_MAX} in one and the \
         rest in the next"
    )]
    OperationsTooMany { count: usize },
    /// A report of too many tasks, glocks and holders.
    #[error("a report of {count} entries; send at most {REPORT_ENTRIES_MAX}")]
    ReportTooLong { count: usize },
    /// A report with cache statistics for too many lockspaces.
    #[error("counts of {count} lockspaces; send at most {CACHES_PER_REPORT_MAX}")]
    CachesTooMany { count: usize },
    /// A page of too many glocks and holders.
    #[error("a page of {count} glocks and holders; send at most {GLOCKS_PER_PAGE_MAX}")]
    GlocksTooMany { count: usize },
    /// An operation of a kind that is not set or not known.
    #[error("operation {op} is of no known kind; set one that version 1 of the protocol has")]
    OperationKind { op: u64 },
    /// A stream message whose kind is unset or unknown.
    #[error("message {number} is of no known kind; set one that version 1 of the protocol has")]
    ItemKind { number: u64 },
    /// A slot map with more slots, or servers, than there are slots.
    #[error("a slot map of {count} entries; there are {SLOTS} slots")]
    MapTooLong { count: usize },
    /// A slot map with a server index out of range.
    #[error("a slot map names server {index} of {servers}; it contradicts itself")]
    MapServer {
        index: u32,
        /// How many servers there are.
        servers: usize,
    },
    /// An event of a kind that is not set or not known.
    #[error("an event of no known kind; the server is newer than the version it agreed to")]
    EventKind,
    /// A value block is too long, in a message that has no operation to refuse.
    #[error("a value block has {bytes} bytes; it has at most 256")]
    ValueLength { bytes: usize },
    /// A lockspace's value block length is invalid.
    #[error("value blocks of {bytes} bytes; their length is a multiple of 8 from 8 to 256")]
    LockspaceOptions { bytes: u32 },
    /// An invalid enumeration value.
    #[error("{value} is not a {what}; set one that version 1 of the protocol has")]
    Enumeration {
        /// The enumeration's name, such as "mode" or "status".
        what: &'static str,
        value: i32,
    },
    /// A reported glock's name is not a valid glock name.
    #[error("\"{name}\" is not a glock's name; the session that reports it is broken")]
    GlockName {
        /// The name, escaped.
        name: String,
    },
    /// A reported glock's mode corresponds to no glock state.
    #[error("a glock cannot be in {mode}; the session that reports it is broken")]
    GlockState { mode: &'static str },
    /// A cycle with an edge index out of range.
    #[error("a cycle names edge {index} of {edges}; the server's reply contradicts itself")]
    CycleIndex {
        index: u32,
        /// How many edges there are.
        edges: usize,
    },
    /// An injected fault names server 0.
    #[error("0 is not a server's number; servers are counted from 1")]
    FaultServer,
    /// An injected fault names a link that cannot exist.
    #[error(
        "there is no link between {from} and {to}; name two members that differ, one of them a server"
    )]
    FaultLink { from: String, to: String },
    /// An injected network delay is too long.
    #[error("a delay of {us} us; give at most {FAULT_DELAY_US_MAX}, a minute")]
    FaultDelay { us: u64 },
    /// An injected storage delay is too long.
    #[error("a delay of {us} us; give at most {STORE_DELAY_US_MAX}, a minute")]
    StoreDelay {
        /// How much longer a read or write takes.
        us: u64,
    },
    /// A workload parameter is out of range.
    #[error("a workload with {value} for its {what}; give {min} to {max}")]
    WorkloadShape {
        /// The parameter's name.
        what: &'static str,
        value: u64,
        min: u64,
        max: u64,
    },
    /// A histogram bucket is invalid or repeated.
    #[error("a histogram with a bucket {bucket} out of order; the sender is broken")]
    Latencies { bucket: u32 },
    /// The expected contents of the pages that a test workload's task wrote are inconsistent or exceed a limit.
    #[error(
        "the expected state of task {task} on node {node} is inconsistent; the sender is broken"
    )]
    Ledger {
        /// The node's index.
        node: u32,
        task: u32,
    },
    /// A log entry or snapshot does not parse. Only servers write these, so the bytes were corrupted.
    #[error("cannot decode the {what}; the disk or the sender is broken")]
    Bytes { what: &'static str },
    /// A nonce is not 16 bytes long.
    #[error("a nonce has {bytes} bytes; choose 16 at random")]
    NonceLength { bytes: usize },
    /// A cluster's or server's identity is not 16 bytes long.
    #[error("{what} has {bytes} bytes; it has 16")]
    IdentityLength { what: &'static str, bytes: usize },
    /// A range of protocol versions is empty.
    #[error(
        "the range of versions from {min} to {max} is empty; name the oldest and the newest that you speak"
    )]
    VersionRange { min: u32, max: u32 },
    /// A frame of too many messages between servers.
    #[error("a frame of {count} messages; send at most {PEER_MESSAGES_MAX} in one")]
    PeerMessagesTooMany { count: usize },
    /// A chunk of a lock table has too many entries.
    #[error("a chunk of {count} entries of a table; send at most {IMAGE_ENTRIES_MAX} in one")]
    ImageTooLong { count: usize },
    /// A set of flags does not fit into its byte.
    #[error("{what} of {bits:#x}; there are eight of them")]
    Bits { what: &'static str, bits: u32 },
    /// A name, address or reason is invalid.
    #[error("{what}: {why}")]
    Text {
        what: &'static str,
        why: TextRefusal,
    },
    /// There is no slot of this number.
    #[error("slot {number} of 256; they are counted from 0")]
    Slot { number: u32 },
    /// A lockspace's base (its id without the generation bits) is out of range.
    #[error("lockspace base {number} of {BASES}; they are counted from 0")]
    LockspaceBase { number: u32 },
    /// A required field is missing.
    #[error("a message without {what}; set it")]
    Missing { what: &'static str },
    /// A snapshot violates an invariant of the cluster state.
    #[error("a snapshot of an invalid state: {violation}")]
    State { violation: Violation },
}
