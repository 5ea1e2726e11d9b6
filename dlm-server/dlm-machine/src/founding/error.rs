//! The reasons why a lock server with an empty disk fails to found (bootstrap) or join a Raft cluster, or has to wait.
//! Such a server introduces itself to its peers with the random identity of its data directory.

use std::collections::BTreeSet;
use std::fmt;

use dlm_core::ServerId;
use thiserror::Error;

use crate::members::VOTERS_MAX;
use crate::storage::ClusterId;

/// Why a server cannot found or join a cluster with its settings.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum FoundingError {
    /// The number 0 is reserved for "no server".
    #[error("0 is not a valid server number; numbers start at 1, in --id and --peer")]
    Zero,
    /// There would be too many voters.
    #[error(
        "{servers} servers cannot found a cluster; start with an odd number of at most {VOTERS_MAX}, and add the \
         others with `dlm server add`"
    )]
    TooMany { servers: usize },
    /// A joining server has no peers.
    #[error("--join needs the address of a server of the cluster; give one or more with --peer")]
    NobodyToJoin,
    /// A peer's address belongs to a different server than expected.
    #[error(
        "the address of server {} belongs to server {}; check the --peer addresses, and the --id of that server", asked.0, says.0
    )]
    WrongServer {
        asked: ServerId,
        /// The server that replied.
        says: ServerId,
    },
    /// Another server has the same number as this server.
    #[error("another server was started as server {} too; give each its own --id", server.0)]
    SameNumber { server: ServerId },
    /// The servers were not given the same list.
    #[error(
        "server {} was started with --peer for the servers {}, this one for {}; start all of them with \
         the same list", server.0, List(theirs), List(ours)
    )]
    ListsDiffer {
        /// The peer with the different list.
        server: ServerId,
        ours: BTreeSet<ServerId>,
        theirs: BTreeSet<ServerId>,
    },
    /// A peer presents a storage identity that it had already replaced.
    #[error(
        "server {} alternates between two data directories; make sure that only one instance of it runs, and restart \
         this server", server.0
    )]
    StorageBack { server: ServerId },
    /// Two peers belong to different clusters.
    #[error(
        "server {} belongs to cluster {:032x} and server {} to cluster {:032x}; check the --peer addresses, and stop \
         the servers of one cluster", first.0.0, first.1.0, second.0.0, second.1.0
    )]
    TwoClusters {
        first: (ServerId, ClusterId),
        second: (ServerId, ClusterId),
    },
    /// This server was a member, and its disk is empty.
    #[error(
        "the cluster of server {} knows server {n} with different storage: this disk was wiped or replaced, so it \
         must become a new member; run `dlm server remove {n}`, start this server again (with --join, if you set it \
         up by hand), and run `dlm server add {n} ADDR`",
        by.0, n = server.0
    )]
    Wiped {
        server: ServerId,
        /// The peer that reported this.
        by: ServerId,
    },
    /// The cluster already exists without this server.
    #[error(
        "the cluster of server {} was founded without server {n}, perhaps because the --peer lists \
         differ; run `dlm server add {n} ADDR`, and start this server with --join",
        by.0, n = server.0
    )]
    NotAdded {
        server: ServerId,
        /// The peer that reported this.
        by: ServerId,
    },
}

/// Why a server is waiting. Each variant is named after the awaited event. Its text goes to the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Waiting {
    /// These peers have not introduced themselves.
    Introduced(BTreeSet<ServerId>),
    /// These peers have not reported the same identities as this server.
    Agreed(BTreeSet<ServerId>),
    /// The cluster was founded with this server as a member, but some peers have not introduced themselves.
    Rest {
        cluster: ClusterId,
        missing: BTreeSet<ServerId>,
    },
    /// The server wants to join, but no peer has reported a cluster.
    Founded,
    /// The server wants to join, but has not been added.
    Added { server: ServerId },
    /// No peer has reported whether this server is a member.
    Told { cluster: ClusterId },
}

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Introduced(servers) => {
                write!(f, "waiting to hear from server {}", List(servers))
            }
            Self::Agreed(servers) => write!(
                f,
                "waiting for server {} to reach all its peers",
                List(servers)
            ),
            Self::Rest { cluster, missing } => write!(
                f,
                "waiting to hear from server {}; this server is a member of cluster {:032x}, and you can use --join \
                 to start it without waiting",
                List(missing),
                cluster.0
            ),
            Self::Founded => f.write_str("waiting to hear from a server that belongs to a cluster"),
            Self::Added { server } => write!(
                f,
                "waiting to be added to the cluster: run `dlm server add {} ADDR` with this \
                 server's address",
                server.0
            ),
            Self::Told { cluster } => write!(
                f,
                "waiting to hear from a server that knows the members of cluster {:032x}",
                cluster.0
            ),
        }
    }
}

/// Formats server numbers as a comma-separated list.
struct List<'a>(&'a BTreeSet<ServerId>);

impl fmt::Display for List<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, server) in self.0.iter().enumerate() {
            let separator = if at == 0 { "" } else { ", " };
            write!(f, "{separator}{}", server.0)?;
        }
        Ok(())
    }
}
