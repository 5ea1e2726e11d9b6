//! How servers introduce themselves to each other before they have a cluster in common.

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
    /// The recipient's standing in the sender's cluster, if known.
    pub you: Option<Standing>,
    /// The servers with which the sender wants to found a cluster, itself included, and their identities if known.
    /// `None` if it is not founding a cluster.
    pub founders: Option<BTreeMap<ServerId, Option<u128>>>,
}

/// A server's membership status in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Standing {
    /// No member has its number.
    Stranger,
    /// A member has its number, but different storage.
    OtherStorage,
    /// It is a member, and its storage matches.
    Member,
}
