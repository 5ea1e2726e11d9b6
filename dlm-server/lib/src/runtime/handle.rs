//! The `Handle` through which other tasks send their inputs to the event loop. `server_loop/inputs.rs` defines the inputs.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use dlm_core::call::{Call, CallAnswer};
use dlm_core::link::Hello;
use dlm_core::{ServerId, SessionId, Tick};
use glockwork_proto::glocks::{GlocksQuery, GlocksReport};
use glockwork_proto::holders::HoldersReport;
use glockwork_proto::internal::backup::BackupMessage;
use glockwork_proto::link::ToServerFrame;
use glockwork_proto::peer::PeerHello;
use glockwork_proto::wire::VolumeTable;
use tokio::sync::{Mutex, oneshot};

use super::server_loop::ServerLoop;
use super::server_loop::inputs::{
    self, COMMANDS, Cell, Command, FromPeer, Look, LoopQueues, LoopReceiver, Order, PEERS,
};
use super::sessions::SessionOutbox;
use crate::error::Stopping;
use crate::machine::FenceRule;
use crate::machine::JoinTerms;
use crate::machine::{Ordered, PeerMessage, ServerMachine, StreamId};
use crate::storage::StorageError;

struct Shared {
    cell: Arc<Cell<ServerLoop>>,
    /// The next stream id.
    streams: AtomicU64,
    /// The loop time that inspection queries have used since their last pause. Only the mutex's holder may run a query.
    looked: Arc<Mutex<Duration>>,
}

/// Sends commands to the loop.
#[derive(Clone)]
pub(crate) struct Handle(Arc<Shared>);

impl fmt::Debug for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").finish_non_exhaustive()
    }
}

/// After inspection queries have used this much loop time, all of them pause for [`LOOKS_PAUSE`].
const LOOKS_AT_ONCE: Duration = Duration::from_millis(2);
const LOOKS_PAUSE: Duration = Duration::from_millis(1);

impl Handle {
    pub(super) fn new() -> (Self, LoopReceiver<ServerLoop>) {
        let receiver = LoopReceiver::new();
        let shared = Arc::new(Shared {
            cell: Arc::clone(receiver.cell()),
            streams: AtomicU64::default(),
            looked: Arc::default(),
        });
        (Self(shared), receiver)
    }

    pub(super) fn cell(&self) -> Arc<Cell<ServerLoop>> {
        Arc::clone(&self.0.cell)
    }

    /// Makes a call to the cluster. It gets no reply while there is no quorum.
    pub(crate) async fn call(&self, asked: Call, terms: JoinTerms) -> Result<CallAnswer, Stopping> {
        let (answer, answered) = oneshot::channel();
        let call = Command::Call {
            asked,
            terms,
            answer,
        };
        self.send(call).await?;
        answered.await.map_err(|_| Stopping)
    }

    /// See [`ServerMachine::propose_volumes`].
    pub(crate) async fn propose_volumes(&self, table: VolumeTable) -> Result<CallAnswer, Stopping> {
        let ((answer, answered), table) = (oneshot::channel(), Box::new(table));
        self.send(Command::Volumes { table, answer }).await?;
        answered.await.map_err(|_| Stopping)
    }

    /// Runs `look` on the state machine inside the loop, which is blocked meanwhile.
    pub(crate) async fn look<T: Send + 'static>(
        &self,
        look: impl FnOnce(&ServerMachine, Tick) -> T + Send + 'static,
    ) -> Result<T, Stopping> {
        self.tell(|machine, now| look(machine, now)).await
    }

    /// Works like [`look`](Self::look), for methods that modify the state machine but have no outputs.
    pub(crate) async fn tell<T: Send + 'static>(
        &self,
        tell: impl FnOnce(&mut ServerMachine, Tick) -> T + Send + 'static,
    ) -> Result<T, Stopping> {
        let (answer, answered) = oneshot::channel();
        let look: Look = Box::new(move |machine, now| {
            // The caller may have gone.
            let _ = answer.send(tell(machine, now));
        });
        self.send(Command::Look(look)).await?;
        answered.await.map_err(|_| Stopping)
    }

    /// Works like [`look`](Self::look), but runs queries one at a time and with pauses. However many callers there are,
    /// a lock request waits for only a few queries.
    pub(crate) async fn look_in_turn<T: Send + 'static>(
        &self,
        look: impl FnOnce(&ServerMachine, Tick) -> T + Send + 'static,
    ) -> Result<T, Stopping> {
        let mut looked = Arc::clone(&self.0.looked).lock_owned().await;
        if *looked >= LOOKS_AT_ONCE {
            tokio::time::sleep(LOOKS_PAUSE).await;
            *looked = Duration::ZERO;
        }
        let timed = self.look(move |machine, now| {
            let began = Instant::now();
            let seen = look(machine, now);
            *looked += began.elapsed();
            seen
        });
        timed.await
    }

    /// Passes an administrative command to the state machine and waits for its outcome.
    pub(crate) async fn order(&self, order: Order) -> Result<Ordered, Stopping> {
        let (answer, answered) = oneshot::channel();
        self.send(Command::Order { order, answer }).await?;
        answered.await.map_err(|_| Stopping)
    }

    pub(crate) async fn opened(
        &self,
        hello: Hello,
        outbox: Arc<SessionOutbox>,
    ) -> Result<StreamId, Stopping> {
        let stream = StreamId(self.0.streams.fetch_add(1, Ordering::Relaxed));
        let opened = Command::Opened {
            stream,
            hello,
            outbox,
        };
        self.send(opened).await?;
        Ok(stream)
    }

    /// Handles a client's frame inline if the loop is idle, and queues it otherwise.
    pub(crate) async fn frame(
        &self,
        stream: StreamId,
        frame: ToServerFrame,
    ) -> Result<(), Stopping> {
        let sent = self.0.cell.run_or_send(
            COMMANDS,
            frame,
            |idle, frame| idle.run_inline(stream, frame),
            |queues, frame| queues.commands.push_back(Command::Frame { stream, frame }),
        );
        sent.await.map_err(|_| Stopping)
    }

    pub(crate) async fn closed(&self, stream: StreamId) -> Result<(), Stopping> {
        self.send(Command::Closed { stream }).await
    }

    /// Asks a session for the local holders of its locks. Returns `None` if it does not reply.
    pub(crate) async fn holders(
        &self,
        session: SessionId,
    ) -> Result<Option<HoldersReport>, Stopping> {
        let (answer, answered) = oneshot::channel();
        self.send(Command::AskHolders { session, answer }).await?;
        Ok(answered.await.ok())
    }

    /// Asks a session for a page of its glocks. Returns `None` if it does not reply.
    pub(crate) async fn glocks(
        &self,
        session: SessionId,
        after: GlocksQuery,
    ) -> Result<Option<GlocksReport>, Stopping> {
        let (answer, answered) = oneshot::channel();
        let ask = Command::AskGlocks {
            session,
            after,
            answer,
        };
        self.send(ask).await?;
        Ok(answered.await.ok())
    }

    /// Reports the start of another server's stream.
    pub(crate) async fn peer_opened(&self, hello: PeerHello) -> Result<(), Stopping> {
        self.peer(FromPeer::Hello(Box::new(hello))).await
    }

    pub(crate) async fn peer_messages(
        &self,
        from: ServerId,
        messages: Vec<PeerMessage>,
    ) -> Result<(), Stopping> {
        self.peer(FromPeer::Messages { from, messages }).await
    }

    pub(crate) async fn backup_message(
        &self,
        from: ServerId,
        message: BackupMessage,
    ) -> Result<(), Stopping> {
        self.peer(FromPeer::Backup(from, Box::new(message))).await
    }

    /// Offers Raft leadership to another voter.
    pub(crate) async fn hand_over(&self, to: ServerId) {
        // A loop that has ended does not lead.
        let _ = self.send(Command::HandOver(to)).await;
    }

    pub(crate) async fn set_fence_rule(&self, rule: FenceRule) -> Result<(), Stopping> {
        self.tell(move |machine, _| machine.set_fence_rule(rule))
            .await
    }

    pub(super) async fn stop(&self) {
        // If it has ended already there is nothing to stop.
        let _ = self.send(Command::Stop).await;
    }

    /// Reports the result of a write. Returns false if the loop has ended.
    pub(super) fn written(&self, written: Result<u64, StorageError>) -> bool {
        let push = |queues: &mut LoopQueues, it| queues.written.push_back(it);
        self.0.cell.put(written, push).is_ok()
    }

    async fn send(&self, command: Command) -> Result<(), Stopping> {
        inputs::send(&self.0.cell, command).await
    }

    async fn peer(&self, input: FromPeer) -> Result<(), Stopping> {
        let push = |queues: &mut LoopQueues, it| queues.peers.push_back(it);
        let sent = self.0.cell.send(PEERS, input, push).await;
        sent.map_err(|_| Stopping)
    }
}
