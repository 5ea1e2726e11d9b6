//! Network fault injection, as one connection of a lock server sees it: which two *members* (servers or sessions) it
//! joins, and which of the injected faults apply to it now.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use glockwork_proto::fault_injection::Member;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio_stream::wrappers::WatchStream;

use super::table::{Faults, Passage};

/// A connection between this server and another member.
#[derive(Debug)]
pub(super) struct Link {
    me: Member,
    /// Unset until the peer is identified.
    peer: OnceLock<Member>,
    faults: watch::Receiver<Faults>,
    /// Whether bytes were dropped, so that the connection cannot continue.
    lost: AtomicBool,
    /// The permits for `try_linger`, shared by all of the server's connections.
    linger_permits: Arc<Semaphore>,
}

impl Link {
    pub(super) fn new(
        me: Member,
        peer: Option<Member>,
        faults: watch::Receiver<Faults>,
        linger_permits: Arc<Semaphore>,
    ) -> Self {
        Self {
            me,
            peer: peer.map_or_else(OnceLock::new, OnceLock::from),
            faults,
            lost: AtomicBool::new(false),
            linger_permits,
        }
    }

    /// Identifies the peer. Only the first call has an effect.
    pub(super) fn set_peer(&self, peer: Member) {
        let _ = self.peer.set(peer);
    }

    /// Returns how the faults affect outgoing bytes.
    pub(super) fn outgoing(&self) -> Passage {
        self.peer.get().map_or(Passage::Free, |peer| {
            self.faults.borrow().passage(&self.me, peer)
        })
    }

    /// Returns how the faults affect incoming bytes.
    pub(super) fn arriving(&self) -> Passage {
        let Some(peer) = self.peer.get() else {
            return Passage::Free;
        };
        match self.faults.borrow().passage(peer, &self.me) {
            // The sending server has already delayed them.
            Passage::Late { .. } if matches!(peer, Member::Server(_)) => Passage::Free,
            passage => passage,
        }
    }

    /// Returns whether a connection can be established. The handshake needs both directions.
    pub(super) fn connects(&self) -> bool {
        self.outgoing().connects() && self.arriving().connects()
    }

    /// Records that a fault has dropped bytes of this connection.
    pub(super) fn mark_lost(&self) {
        self.lost.store(true, Ordering::Relaxed);
    }

    /// Returns whether reads and writes must fail. A connection that has lost bytes cannot continue. But while the
    /// fault lasts, its ends must notice only that no data arrives, as on a real network. The connection therefore
    /// breaks when the fault ends.
    pub(super) fn is_broken(&self) -> bool {
        let lost = self.lost.load(Ordering::Relaxed);
        lost && self.outgoing() != Passage::Lost && self.arriving() != Passage::Lost
    }

    /// Returns a stream of changes to the faults. It ends when the server drops its fault table.
    pub(super) fn changes(&self) -> WatchStream<Faults> {
        WatchStream::from_changes(self.faults.clone())
    }

    /// Waits until `condition` holds, and rechecks it after each change of the faults. Waits forever if the
    /// fault table is dropped first.
    pub(super) async fn until(&self, condition: impl Fn(&Self) -> bool) {
        let mut faults = self.faults.clone();
        loop {
            faults.mark_unchanged();
            if condition(self) {
                return;
            }
            if faults.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Tries to get a permit to keep the socket open after the server has dropped it. Closing it during a fault would
    /// tell the peer something that a real partition would hide. The permits limit the number of such sockets.
    pub(super) fn try_linger(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.linger_permits).try_acquire_owned().ok()
    }
}
