//! The introductions that lock servers exchange to find their cluster, or to create (*found*) a new one.

use std::collections::BTreeMap;

use dlm_core::ServerId;

/// The random number that a server's storage was given when it was created.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServerIdentity(pub u128);

impl std::fmt::Debug for ServerIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ServerIdentity({:032x})", self.0)
    }
}

/// The id that a cluster gets at its founding. Servers ignore messages from other clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u128);

/// The founding servers, each with its identity if known.
pub type Founders = BTreeMap<ServerId, Option<ServerIdentity>>;

/// A server's description of itself to a peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Introduction {
    pub server: ServerId,
    pub identity: ServerIdentity,
    /// The sender's cluster, if it belongs to one.
    pub cluster: Option<ClusterId>,
    /// The recipient's membership status in the sender's cluster, if known.
    pub you: Option<Standing>,
    /// The servers with which the sender wants to found a cluster, itself included, and their identities if known.
    /// `None` if it is not founding a cluster.
    pub founders: Option<Founders>,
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
