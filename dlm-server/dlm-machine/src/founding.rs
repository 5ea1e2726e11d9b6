//! Bootstrap (*founding*): how lock servers with empty disks become one Raft cluster.
//!
//! New servers must agree on the cluster's first members before there is any leader. Each new server generates and
//! persists a storage identity (`Draft` in `dlm-server`). It then repeatedly exchanges introductions with every server
//! in its peer list. An introduction lists the identities that its sender knows. [`Founder`] receives the introductions
//! and decides what to do next. Once a server knows all identities, and all peers have reported the same identities, it
//! creates its Raft storage with those servers as the first members. The cluster id is a digest of the identities
//! ([`cluster_of`]), so servers that agree on the identities create the same cluster, regardless of timing.
//!
//! Afterwards, a server ignores messages from another cluster, and from a server that has a member's number but another
//! storage identity. It stops if it learns that it is not a member, or that its own number belongs to another storage.
//!
//! # Why this cannot create two clusters
//!
//! Servers with the same peer list could compute different cluster ids only if the disk of one server, X, is wiped
//! during bootstrap, so that X has an old and a new identity. Suppose that a cluster is created with the new identity:
//!
//! 1. No server creates that cluster before all other servers have reported the new identity.
//! 2. A server that reports the new identity has not created a cluster with the old identity, or it would reply as a
//!    member instead.
//! 3. That server will not use the old identity later either, because it rejects an identity that has been replaced. If
//!    it restarts and forgets about the replacement, no process is left that could send it the old identity.
//!
//! A cluster with the old identity can therefore have existed only on X's wiped disk.
//!
//! For this to hold, the caller must process an introduction ([`Founder::hear`]) before replying to it, and must reply
//! as a member ([`introduce_member`]) as soon as its storage exists.
//!
//! Servers with different peer lists detect the difference in each other's introductions, and refuse to create a
//! cluster.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::ServerId;

use crate::members::{Member, Members, ServerIdentity, VOTERS_MAX};
use crate::storage::{ClusterId, Founding, Identity, cluster_of};

mod error;
#[cfg(test)]
mod tests;

pub use error::{FoundingError, Waiting};
pub use glockwork_proto::founding::{Founders, Introduction, Standing};

/// The startup settings of a server with an empty disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    pub server: ServerId,
    /// The founding servers, which must all have the same list. Including this server is optional. With `join`, the
    /// servers to ask about the cluster.
    pub peers: BTreeSet<ServerId>,
    /// Whether this server is added to a cluster that others have founded or will found.
    pub join: bool,
}

/// The maximum number of storage identities that one peer may present before founding fails.
const STORAGES_MAX: usize = 16;

/// Returns a cluster member's introduction to the server `to`. `members` is the membership as the sender knows it.
#[must_use]
pub fn introduce_member(
    identity: Identity,
    members: &Members,
    (to, to_identity): (ServerId, ServerIdentity),
) -> Introduction {
    let you = match members.member(to) {
        // The sender has not received the membership from its cluster yet.
        _ if members.is_empty() => None,
        None => Some(Standing::Stranger),
        Some(member) if member.identity == to_identity => Some(Standing::Member),
        Some(_) => Some(Standing::OtherStorage),
    };
    Introduction {
        server: identity.server,
        identity: identity.server_identity,
        cluster: Some(identity.cluster),
        you,
        founders: None,
    }
}

/// A server's next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Create the storage with these parameters, and serve in that cluster.
    Create(Identity, Founding),
    /// Pause, then send the introductions again.
    Wait(Waiting),
}

/// A peer's latest introduction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct KnownPeer {
    identity: ServerIdentity,
    cluster: Option<ClusterId>,
    you: Option<Standing>,
    founders: Option<Founders>,
    /// The identities that it had before.
    old_identities: Vec<ServerIdentity>,
}

/// The state machine of a server that has no cluster yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Founder {
    server: ServerId,
    identity: ServerIdentity,
    join: bool,
    /// The servers of the plan's peer list, without this one.
    peers: BTreeSet<ServerId>,
    introduced: BTreeMap<ServerId, KnownPeer>,
}

impl Founder {
    /// Creates the founder for a server with an empty disk and a newly generated identity. Fails if the plan is
    /// invalid.
    pub fn new(plan: Plan, identity: ServerIdentity) -> Result<Self, FoundingError> {
        let Plan {
            server,
            mut peers,
            join,
        } = plan;
        peers.remove(&server);
        if server == ServerId(0) || peers.contains(&ServerId(0)) {
            return Err(FoundingError::Zero);
        }
        if join && peers.is_empty() {
            return Err(FoundingError::NobodyToJoin);
        }
        if !join && peers.len() >= VOTERS_MAX {
            let servers = peers.len() + 1;
            return Err(FoundingError::TooMany { servers });
        }
        Ok(Self {
            server,
            identity,
            join,
            peers,
            introduced: BTreeMap::new(),
        })
    }

    /// Returns the introduction that this server sends to all peers.
    #[must_use]
    pub fn introduction(&self) -> Introduction {
        Introduction {
            server: self.server,
            identity: self.identity,
            cluster: None,
            you: None,
            founders: (!self.join).then(|| self.founders()),
        }
    }

    fn founders(&self) -> Founders {
        let identity = |peer| self.introduced.get(peer).map(|known| known.identity);
        let peers = self.peers.iter().map(|peer| (*peer, identity(peer)));
        peers.chain([(self.server, Some(self.identity))]).collect()
    }

    /// Records an introduction, unless its sender is not a peer. `asked` is the server whose address was dialled, or
    /// `None` if the sender made the call.
    ///
    /// Fails if the wrong server replied, or if the sender has this server's number, a different peer list or an
    /// identity that has been replaced.
    pub fn hear(
        &mut self,
        asked: Option<ServerId>,
        received: Introduction,
    ) -> Result<(), FoundingError> {
        if let Some(asked) = asked.filter(|&asked| asked != received.server) {
            let says = received.server;
            return Err(FoundingError::WrongServer { asked, says });
        }
        let server = received.server;
        if server == self.server {
            return match received.identity == self.identity {
                // This server dialled its own address.
                true => Ok(()),
                false => Err(FoundingError::SameNumber { server }),
            };
        }
        if !self.peers.contains(&server) {
            return Ok(());
        }
        if let Some(theirs) = &received.founders
            && !self.join
        {
            let ours: BTreeSet<ServerId> = self.founders().into_keys().collect();
            let theirs: BTreeSet<ServerId> = theirs.keys().copied().collect();
            if theirs != ours {
                return Err(FoundingError::ListsDiffer {
                    server,
                    ours,
                    theirs,
                });
            }
        }
        let mut old_identities = Vec::new();
        if let Some(known) = self.introduced.remove(&server) {
            old_identities = known.old_identities;
            if known.identity != received.identity {
                old_identities.push(known.identity);
            }
        }
        // Either a message was in flight when the peer's disk was wiped, or two processes share its number.
        if old_identities.contains(&received.identity) || old_identities.len() >= STORAGES_MAX {
            return Err(FoundingError::StorageBack { server });
        }
        let known = KnownPeer {
            identity: received.identity,
            cluster: received.cluster,
            you: received.you,
            founders: received.founders,
            old_identities,
        };
        self.introduced.insert(server, known);
        Ok(())
    }

    /// Decides the next step. Fails if the peers belong to two clusters, if this server's disk was wiped, or if it
    /// wants to found a cluster that already exists without it.
    pub fn decide(&self) -> Result<Decision, FoundingError> {
        let missing: BTreeSet<ServerId> = self
            .peers
            .iter()
            .filter(|peer| !self.introduced.contains_key(peer))
            .copied()
            .collect();
        let Some(cluster) = self.reported_cluster()? else {
            let disagreeing = self.disagreeing_peers();
            return Ok(match () {
                () if self.join => Decision::Wait(Waiting::Founded),
                () if !missing.is_empty() => Decision::Wait(Waiting::Introduced(missing)),
                () if !disagreeing.is_empty() => Decision::Wait(Waiting::Agreed(disagreeing)),
                () => self.found_with_peers(),
            });
        };
        // A peer already has a cluster. If the identities known here yield the same id, that peer merely founded first,
        // and this server founds the same cluster. Otherwise it can only join, if the cluster lists it as a member.
        let complete = !self.join && missing.is_empty();
        if complete && self.cluster() == cluster {
            return Ok(self.found_with_peers());
        }
        let server = self.server;
        let waiting = match self.standing() {
            // If `complete`, the id computed here differs from the cluster's because a peer's disk was wiped after the
            // founding. This server cannot reconstruct the first members, so it joins and receives them.
            Some((Standing::Member, _)) if self.join || complete => {
                let identity = self.identity_in(cluster);
                return Ok(Decision::Create(identity, Founding::Join));
            }
            Some((Standing::Member, _)) => Waiting::Rest { cluster, missing },
            Some((Standing::OtherStorage, by)) => {
                return Err(FoundingError::Wiped { server, by });
            }
            Some((Standing::Stranger, _)) if self.join => Waiting::Added { server },
            Some((Standing::Stranger, by)) => return Err(FoundingError::NotAdded { server, by }),
            None if self.join || complete => Waiting::Told { cluster },
            None => Waiting::Introduced(missing),
        };
        Ok(Decision::Wait(waiting))
    }

    /// Returns the cluster that the peers report belonging to.
    fn reported_cluster(&self) -> Result<Option<ClusterId>, FoundingError> {
        let mut founded = self
            .introduced
            .iter()
            .filter_map(|(&server, known)| Some((server, known.cluster?)));
        let Some(first) = founded.next() else {
            return Ok(None);
        };
        match founded.find(|other| other.1 != first.1) {
            Some(second) => Err(FoundingError::TwoClusters { first, second }),
            None => Ok(Some(first.1)),
        }
    }

    /// Returns this server's membership status in the cluster, and the peer that reported it. `Member` takes
    /// precedence, because a membership change reaches some peers later than others.
    fn standing(&self) -> Option<(Standing, ServerId)> {
        let peers = self.introduced.iter();
        peers
            .filter_map(|(&by, known)| Some((known.you?, by)))
            .max()
    }

    /// Returns the founding peers whose reported identities differ from those that this server knows.
    fn disagreeing_peers(&self) -> BTreeSet<ServerId> {
        let ours = self.founders();
        let differs = |known: &KnownPeer| {
            known
                .founders
                .as_ref()
                .is_some_and(|theirs| *theirs != ours)
        };
        let peers = self.introduced.iter();
        peers
            .filter(|(_, known)| differs(known))
            .map(|(&server, _)| server)
            .collect()
    }

    fn identities(&self) -> BTreeMap<ServerId, ServerIdentity> {
        let peers = self.introduced.iter();
        let peers = peers.map(|(&server, known)| (server, known.identity));
        peers.chain([(self.server, self.identity)]).collect()
    }

    /// Returns the cluster id. Valid only once all peers have introduced themselves.
    fn cluster(&self) -> ClusterId {
        cluster_of(&self.identities())
    }

    fn identity_in(&self, cluster: ClusterId) -> Identity {
        Identity {
            cluster,
            server: self.server,
            server_identity: self.identity,
        }
    }

    /// Returns the decision to found the cluster, with this server and all its peers as voters.
    fn found_with_peers(&self) -> Decision {
        let voter = true;
        let members = self
            .identities()
            .into_iter()
            .map(|(server, identity)| (server, Member { identity, voter }));
        let members = Members::new(members);
        Decision::Create(
            self.identity_in(self.cluster()),
            Founding::Together(members),
        )
    }
}
