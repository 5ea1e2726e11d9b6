//! What a server remembers about a call until it can reply, such as the reply's recipient.

use dlm_core::call::CallId;
use dlm_core::cluster::Endpoint;
use dlm_core::{ServerId, Tick};

use crate::members::ServerIdentity;

/// The recipient of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplyTo {
    /// A client that called here.
    Client(CallId),
    /// A client that called another server.
    Relay(ServerId, CallId),
    /// A server that renewed its lease, and the time at which it sent the renewal.
    Server(ServerId, Tick),
}

/// What a `Join` asks for beside its [`Call`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JoinTerms {
    /// 0 means the default.
    pub lease_us: u64,
    /// Whether the session pauses at the end of its lease.
    pub pauses: bool,
}

/// A call that was relayed to the leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Relayed {
    pub(super) call: CallId,
    pub(super) until: Tick,
}

/// A caller's request that waits for a change of Raft's members.
#[derive(Clone, Debug)]
pub(super) enum PendingChange {
    /// Adds a server. It is added to the state once Raft's change is applied.
    Add {
        server: ServerId,
        identity: ServerIdentity,
        peer_endpoint: Endpoint,
        caller: ReplyTo,
    },
    /// Removes a Raft member that the state does not list.
    Remove { caller: ReplyTo },
}
