//! The introductions that lock servers exchange to find their cluster, or to create (*found*) a new one.

use std::collections::BTreeMap;

use dlm_core::ServerId;

/// A server's description of itself to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Introduction {
    pub server: ServerId,
    /// The random number assigned to the sender's storage at creation.
    pub identity: u128,
    /// The sender's cluster, if it belongs to one.
    pub cluster: Option<u128>,
    /// The recipient's membership status in the sender's cluster, if known.
    pub you: Option<Standing>,
    /// The servers with which the sender wants to found a cluster, itself included, and their identities if known.
    /// `None` if it is not founding a cluster.
    pub founders: Option<BTreeMap<ServerId, Option<u128>>>,
}

/// A server's membership status in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Standing {
    /// No member has the server's id.
    Stranger,
    /// A member has the server's id, but its storage has another identity.
    OtherStorage,
    /// The server is a member, and its storage matches.
    Member,
}
