//! The configuration and limits of one lock server's state machine. A *slot* is a shard of the resources. It has its
//! own lock table, and can move to another server.

use dlm_core::cluster::{Endpoint, Timing};
use dlm_core::{Limits, ServerId};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MachineConfig {
    pub server: ServerId,
    /// A random number that identifies this process when it announces itself.
    pub nonce: u128,
    /// The address for clients.
    pub endpoint: Endpoint,
    /// The address for other servers.
    pub peer_endpoint: Endpoint,
    /// Only the leases, and the durations that follow from them, may differ between servers.
    pub timing: Timing,
    /// The limits of each slot's table.
    pub limits: Limits,
    /// Whether a fence command is configured.
    pub fence_command: bool,
    /// Seeds the lock tables' hashes, and the nonces with which the process announces itself again after it was
    /// declared lost.
    pub seed: u64,
}

/// The limit on a session's unacknowledged events plus its waiting operations and claims (locks that it reports to
/// rebuild a lost table). A client acknowledges a few times a second, and a node that drops its whole cache gets this
/// many replies at once.
pub const EVENTS_KEPT_MAX: usize = 1 << 16;

/// The limit on a session's operations that wait for one slot to be served. The server never accepts more from a
/// session in total.
pub const HELD_BACK_MAX: usize = EVENTS_KEPT_MAX;

/// The limit on cached replies per session and slot, for operations that are resent after a move. It covers all
/// unacknowledged replies, and some from earlier moves.
pub const ANSWERED_MAX: usize = 2 * EVENTS_KEPT_MAX;

/// The maximum number of client calls that wait at this server for the leader's reply: a few for each session.
pub const CALLS_MAX: usize = 1 << 14;

/// The time after which a request to another server is repeated.
pub const ASK_AGAIN_US: u64 = 100_000;
