//! The inputs of the event loop that owns the lock server's state machine, and their queues.
//! The code uses these terms for the inputs:
//!
//! - A *call* is a client's RPC, such as `Join`.
//! - A *frame* is a batch of a client's lock operations.
//! - A *look* is a read-only query of the state machine.
//! - An *order* is an administrative command, such as a purge.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};

use dlm_core::call::{Call, CallAnswer};
use dlm_core::cluster::FenceOutcome;
use dlm_core::link::Hello;
use dlm_core::{ServerId, SessionId, Tick};
use glockwork_net::loop_cell::{LoopCell, Queues};
use glockwork_proto::glocks::{GlocksQuery, GlocksReport};
use glockwork_proto::holders::HoldersReport;
use glockwork_proto::internal::backup::BackupMessage;
use glockwork_proto::link::ToServerFrame;
use glockwork_proto::peer::PeerHello;
use glockwork_proto::wire::VolumeTable;
use tokio::sync::oneshot;

use crate::error::Stopping;
use crate::limits::FRAMES_QUEUED_MAX;
use crate::machine::JoinTerms;
use crate::machine::{Input, OrderId, Ordered, PeerMessage, ServerMachine, StreamId};
use crate::runtime::sessions::SessionOutbox;
use crate::storage::StorageError;

pub(in crate::runtime) enum Command {
    Call {
        asked: Call,
        terms: JoinTerms,
        answer: oneshot::Sender<CallAnswer>,
    },
    Volumes {
        table: Box<VolumeTable>,
        answer: oneshot::Sender<CallAnswer>,
    },
    Opened {
        stream: StreamId,
        hello: Hello,
        outbox: Arc<SessionOutbox>,
    },
    Frame {
        stream: StreamId,
        frame: ToServerFrame,
    },
    Closed {
        stream: StreamId,
    },
    /// Asks a session for the local holders of its locks.
    AskHolders {
        session: SessionId,
        answer: oneshot::Sender<HoldersReport>,
    },
    /// Asks a session for its glocks, the locks that its filesystem node caches.
    AskGlocks {
        session: SessionId,
        after: GlocksQuery,
        answer: oneshot::Sender<GlocksReport>,
    },
    /// The fence command ended.
    Fenced {
        session: SessionId,
        outcome: FenceOutcome,
    },
    HandOver(ServerId),
    Look(Look),
    Order {
        order: Order,
        answer: oneshot::Sender<Ordered>,
    },
    Stop,
}

/// A function that runs on the state machine inside the loop.
pub(in crate::runtime) type Look = Box<dyn FnOnce(&mut ServerMachine, Tick) + Send>;

/// Builds the input for an administrative command from the id that the loop assigns.
pub(in crate::runtime) type Order = Box<dyn FnOnce(OrderId) -> Input + Send>;

/// Input from another server.
#[derive(Debug)]
pub(in crate::runtime) enum FromPeer {
    /// Its identity and address, at the start of its stream.
    Hello(Box<PeerHello>),
    Backup(ServerId, Box<BackupMessage>),
    Messages {
        from: ServerId,
        messages: Vec<PeerMessage>,
    },
}

/// The loop's next input.
pub(in crate::runtime) enum Next {
    /// The disk has done all writes up to this number, or has failed.
    Written(Result<u64, StorageError>),
    Peer(FromPeer),
    Tick,
    Command(Command),
}

#[derive(Default)]
pub(in crate::runtime) struct LoopQueues {
    pub(in crate::runtime) written: VecDeque<Result<u64, StorageError>>,
    pub(in crate::runtime) peers: VecDeque<FromPeer>,
    pub(in crate::runtime) commands: VecDeque<Command>,
}

impl Queues for LoopQueues {
    fn is_empty(&self) -> bool {
        self.written.is_empty() && self.peers.is_empty() && self.commands.is_empty()
    }
}

impl LoopQueues {
    /// Takes an input that leases depend on.
    fn urgent(&mut self) -> Option<Next> {
        let written = self.written.pop_front().map(Next::Written);
        written.or_else(|| self.peers.pop_front().map(Next::Peer))
    }

    fn next(&mut self) -> Option<Next> {
        let urgent = self.urgent();
        urgent.or_else(|| self.commands.pop_front().map(Next::Command))
    }
}

/// The indexes of the two bounded queues in the [`LoopCell`].
pub(in crate::runtime) const COMMANDS: usize = 0;
pub(in crate::runtime) const PEERS: usize = 1;

/// The queues, and the loop `L` that takes from them.
pub(in crate::runtime) type Cell<L> = LoopCell<LoopQueues, L, 2>;

/// Queues a command, and waits for room if necessary.
pub(in crate::runtime) async fn send<L: Send>(
    cell: &Cell<L>,
    command: Command,
) -> Result<(), Stopping> {
    let push = |queues: &mut LoopQueues, it| queues.commands.push_back(it);
    let sent = cell.send(COMMANDS, command, push).await;
    sent.map_err(|_| Stopping)
}

/// The loop's end of the queues. Dropping it fails all further commands.
pub(in crate::runtime) struct LoopReceiver<L>(Arc<Cell<L>>);

impl<L> LoopReceiver<L> {
    pub(in crate::runtime) fn new() -> Self {
        Self(Arc::new(LoopCell::new([
            FRAMES_QUEUED_MAX,
            PEER_FRAMES_QUEUED_MAX,
        ])))
    }

    pub(in crate::runtime) fn cell(&self) -> &Arc<Cell<L>> {
        &self.0
    }

    /// Takes an input that leases depend on, if there is one.
    pub(in crate::runtime) fn urgent(&self) -> Option<Next> {
        let next = self.0.take(LoopQueues::urgent);
        self.make_room(next.as_ref());
        next
    }

    /// Takes the next queued input, or arranges a wakeup for it.
    pub(in crate::runtime) fn poll_next(&self, context: &mut Context<'_>) -> Poll<Next> {
        let next = self.0.poll_take(context, LoopQueues::next);
        if let Poll::Ready(next) = &next {
            self.make_room(Some(next));
        }
        next
    }

    fn make_room(&self, taken: Option<&Next>) {
        match taken {
            Some(Next::Command(_)) => self.0.make_room(COMMANDS),
            Some(Next::Peer(_)) => self.0.make_room(PEERS),
            Some(Next::Written(_) | Next::Tick) | None => {}
        }
    }
}

impl<L> Drop for LoopReceiver<L> {
    fn drop(&mut self) {
        // Dropping the queued commands fails the callers that wait for their replies.
        drop(self.0.close());
    }
}

/// The maximum number of frames from other servers that are read but not yet handled.
const PEER_FRAMES_QUEUED_MAX: usize = 64;
