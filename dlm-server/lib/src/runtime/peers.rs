//! Keeps a connection from this lock server to each other server, and follows changes of their membership and
//! addresses. Each connection has a task that dials it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dlm_core::ServerId;
use dlm_core::cluster::Endpoint;
use glockwork_net::outbox::Outbox;
use glockwork_proto::peer::PeerHello;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::warn;

use super::dial::{self, Dial, PeerQueue};
use crate::machine::{PeerMessage, ServerMachine};
use crate::members::{Addresses, ServerIdentity};

/// The other servers and their addresses.
pub(crate) type Others = Vec<(ServerId, Endpoint)>;

#[derive(Debug)]
struct Peer {
    /// The queue of the current connection or attempt.
    outbox: watch::Receiver<Arc<Outbox<PeerQueue>>>,
    addresses: watch::Sender<Vec<Endpoint>>,
    task: JoinHandle<()>,
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[derive(Debug)]
pub(super) struct Peers {
    dial: Dial,
    addresses: Addresses,
    peers: BTreeMap<ServerId, Peer>,
    /// The cluster's servers at the last update.
    members: BTreeSet<ServerId>,
}

impl Peers {
    pub(super) fn new(dial: Dial, configured: BTreeMap<ServerId, Endpoint>) -> Self {
        let mut peers = Self {
            dial,
            addresses: Addresses::new(configured.clone()),
            peers: BTreeMap::new(),
            members: BTreeSet::new(),
        };
        for (server, endpoint) in configured {
            peers.connect(server, vec![endpoint]);
        }
        peers
    }

    pub(super) const fn our_endpoint(&self) -> &Endpoint {
        &self.dial.ours.endpoint
    }

    /// Records the address that a server reports for itself.
    pub(super) fn greeted(&mut self, hello: PeerHello, machine: &ServerMachine) {
        let identity = ServerIdentity(hello.identity);
        self.addresses
            .greeted(hello.server, identity, hello.endpoint);
        self.refresh(hello.server, machine);
    }

    /// Updates the connections from the state. A removed server is disconnected until a message is sent to it.
    /// An unknown one stays connected, because it may be about to be added.
    pub(super) fn update(&mut self, machine: &ServerMachine) {
        self.peers.retain(|server, peer| {
            let died = peer.task.is_finished();
            if died {
                warn!(
                    server = server.0,
                    "the task that connects to server died; starting another"
                );
            }
            !died
        });
        let members: BTreeSet<ServerId> = machine.state().servers().keys().copied().collect();
        for &server in &members {
            self.refresh(server, machine);
        }
        for removed in self.members.difference(&members) {
            self.peers.remove(removed);
        }
        self.members = members;
    }

    /// Connects to a server, or updates the addresses that its task tries.
    fn refresh(&mut self, server: ServerId, machine: &ServerMachine) {
        let members = machine.replica().members();
        self.connect(server, self.addresses.of(server, members, machine.state()));
    }

    // The spawned future is large and is built on the stack. Keep it out of the hot path's stack frame.
    #[inline(never)]
    fn connect(&mut self, server: ServerId, addresses: Vec<Endpoint>) {
        if server == self.dial.ours.server || addresses.is_empty() {
            return;
        }
        if let Some(peer) = self.peers.get(&server) {
            peer.addresses
                .send_if_modified(|known| std::mem::replace(known, addresses) != *known);
            return;
        }
        let (addresses, at) = watch::channel(addresses);
        let (first, _) = Outbox::new(PeerQueue::default());
        let (newest, outbox) = watch::channel(first);
        let task = tokio::spawn(dial::keep_connected(self.dial.clone(), server, at, newest));
        self.peers.insert(
            server,
            Peer {
                outbox,
                addresses,
                task,
            },
        );
    }

    /// Sends a message to a server; it is lost if the server cannot be reached.
    pub(super) fn send(&mut self, to: ServerId, message: PeerMessage, machine: &ServerMachine) {
        if !self.peers.contains_key(&to) {
            self.refresh(to, machine);
        }
        if let Some(peer) = self.peers.get(&to) {
            peer.outbox.borrow().put(|queue| queue.push(message));
        }
    }
}
