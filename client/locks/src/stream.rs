//! A session's message stream to one lock server.
//!
//! The stream uses the *plain link*, which carries frames directly without HTTP/2, if the server supports it.
//! Otherwise, it uses gRPC. Messages that are queued while the transport is busy are sent together in the next frame.
//!
//! The session's event loop (`driver.rs`) owns the stream, and `reports.rs` replies to the server's queries.

use std::collections::VecDeque;
use std::sync::Arc;

use dlm_core::cluster::Endpoint;
use dlm_core::link::{Event, FromServer, Hello, StreamRefusal, ToServer};
use glock_core::session::StreamId;
use glockwork_net::outbox::{Outbox, OutboxStream, Queue};
use glockwork_proto::FRAME_BYTES_MAX;
use glockwork_proto::frames::link_client::LinkClient;
use glockwork_proto::link::{FromServerFrame, ToServerFrame};
use glockwork_proto::plain::{Link, Probes};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio_stream::StreamExt;
use tonic::Status;

use crate::channels::Connection;
use crate::error::{ConnectError, denial, rpc_failure};
use crate::limits::{GLOCKS_QUERIES_MAX, SESSION_SILENCE_MAX, SIGN_OF_LIFE_MAX};
use crate::mailbox::{StreamEvent, TaskSender};
use crate::reports::{self, Query};
use crate::session::{AtomicCounters, Shared};

/// A longer batch is flushed early, so that the transport can start on it.
const BATCH_MAX: usize = 64;

/// The driver's end of a stream. Dropping it closes the stream and discards unsent messages.
pub(crate) struct Stream {
    outbox: Arc<Outbox<Outgoing>>,
    reader: AbortHandle,
    /// Messages that are not in the outbox yet.
    batch: VecDeque<ToServer>,
    /// Whether `batch` holds a message that must not be delayed.
    pub(crate) is_urgent: bool,
}

#[derive(Default)]
struct Outgoing {
    messages: VecDeque<ToServer>,
    /// Replies to the server's queries, one frame each.
    reports: VecDeque<ToServerFrame>,
}

impl Queue for Outgoing {
    type Item = ToServerFrame;

    fn take(&mut self) -> Option<ToServerFrame> {
        let mut frame = ToServerFrame::of_queue(&mut self.messages);
        let Some(report) = self.reports.pop_front() else {
            return (!frame.messages.is_empty()).then_some(frame);
        };
        (frame.holders, frame.glocks) = (report.holders, report.glocks);
        Some(frame)
    }
}

impl Stream {
    /// Starts opening a stream, which is relayed if it has a `target`. A failure arrives as [`StreamEvent::Closed`].
    pub(crate) fn open(
        stream: StreamId,
        connection: Result<Arc<Connection>, ConnectError>,
        target: Option<Endpoint>,
        hello: Hello,
        shared: Arc<Shared>,
        sender: TaskSender,
    ) -> Self {
        let outgoing = Outgoing {
            messages: [ToServer::Hello(Box::new(hello))].into(),
            ..Outgoing::default()
        };
        let (outbox, frames) = Outbox::new(outgoing);
        let reader = Reader {
            outbox: Arc::clone(&outbox),
            shared,
            stream,
            target,
            sender,
        };
        let reader = tokio::spawn(reader.run(connection, frames)).abort_handle();
        let batch = VecDeque::new();
        Self {
            outbox,
            reader,
            batch,
            is_urgent: false,
        }
    }

    /// Adds a message to the batch for the next [`Self::flush`]. The session's state machine limits the number of
    /// messages.
    pub(crate) fn send(&mut self, message: ToServer) {
        self.batch.push_back(message);
        if self.batch.len() >= BATCH_MAX {
            self.flush();
        }
    }

    pub(crate) fn has_batch(&self) -> bool {
        !self.batch.is_empty()
    }

    /// Hands the batch to the transport. If the stream has ended, its reader reports that.
    pub(crate) fn flush(&mut self) {
        self.is_urgent = false;
        if self.batch.is_empty() {
            return;
        }
        let batch = &mut self.batch;
        self.outbox.put(|outgoing| {
            if outgoing.messages.is_empty() {
                std::mem::swap(&mut outgoing.messages, batch);
            } else {
                outgoing.messages.append(batch);
            }
        });
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.outbox.put(|outgoing| *outgoing = Outgoing::default());
        self.outbox.end();
        self.reader.abort();
    }
}

/// The state of the task that opens a stream and reads it.
struct Reader {
    outbox: Arc<Outbox<Outgoing>>,
    shared: Arc<Shared>,
    stream: StreamId,
    target: Option<Endpoint>,
    sender: TaskSender,
}

impl Reader {
    async fn run(
        self,
        connection: Result<Arc<Connection>, ConnectError>,
        frames: OutboxStream<Outgoing>,
    ) {
        let ended = match connection {
            Ok(connection) => self.read(&connection, frames).await,
            Err(error) => Err(Status::unavailable(error.to_string())),
        };
        if let Some(why) = ended.as_ref().err().and_then(denial) {
            self.sender.stream_event(StreamEvent::Denied(why)).await;
        }
        let why = ended.err().map(|status| rpc_failure(&status));
        let why = why.as_deref().unwrap_or("the server ended it");
        tracing::debug!(target: "dlm_client::stream", stream = self.stream.0, why, "a stream has ended");
        let stream = self.stream;
        // This fails only if the session is over.
        self.sender
            .stream_event(StreamEvent::Closed { stream })
            .await;
    }

    async fn read(
        &self,
        connection: &Connection,
        frames: OutboxStream<Outgoing>,
    ) -> Result<(), Status> {
        let shared = Arc::clone(&self.shared);
        let sender = self.sender.clone();
        let frames = frames.map(move |next| {
            // With gRPC, a task of the transport runs this. If it panics, it drops `sender`, which ends the session.
            let _sender = &sender;
            frame(&shared, next)
        });
        let link = match self.target {
            Some(_) => Ok(None),
            None => connection.link().await,
        };
        if let Some(io) = link.map_err(|error| Status::unavailable(error.to_string()))? {
            // A link can hang while its TCP connection still works. Time out early enough to switch to a relay before
            // the lease expires.
            let silence = SESSION_SILENCE_MAX.min(self.shared.usable_lease() / 2);
            let answer = SIGN_OF_LIFE_MAX;
            let mut link =
                Link::new(io, frames.map(Ok), Probes { silence, answer }).answered_by(has_reply);
            let mut reporter = None;
            while self
                .deliver(connection, link.message().await?, &mut reporter)
                .await
            {}
            return Ok(());
        }
        // The gRPC call's large future would otherwise be part of every stream's task.
        Box::pin(async {
            let origin = connection.origin(self.target.as_ref());
            let client = LinkClient::with_origin(connection.channel.clone(), origin);
            let answer = client
                .max_decoding_message_size(FRAME_BYTES_MAX)
                .stream(frames)
                .await;
            let (mut inbound, mut reporter) = (answer?.into_inner(), None);
            while self
                .deliver(connection, inbound.message().await?, &mut reporter)
                .await
            {}
            Ok(())
        })
        .await
    }

    /// Passes a frame on. Returns false if the stream or the session has ended.
    async fn deliver(
        &self,
        connection: &Connection,
        frame: Option<FromServerFrame>,
        reporter: &mut Option<mpsc::Sender<Query>>,
    ) -> bool {
        let Some(frame) = frame else { return false };
        // Another cluster may have a dead session with the same number.
        if frame.messages.last().is_some_and(declares_death)
            && Box::pin(connection.check()).await.is_err()
        {
            return false;
        }
        let Some(messages) = self.receive(frame, reporter) else {
            return true;
        };
        let stream = self.stream;
        self.sender
            .stream_event(StreamEvent::Frame { stream, messages })
            .await
    }

    /// Passes a frame's queries to the reporter and returns its messages, if it has any.
    fn receive(
        &self,
        frame: FromServerFrame,
        reporter: &mut Option<mpsc::Sender<Query>>,
    ) -> Option<Vec<FromServer>> {
        AtomicCounters::add(&self.shared.counters.frames_received, 1);
        if frame.holders_query.is_some() || frame.glocks_query.is_some() {
            let reporter = reporter.get_or_insert_with(|| self.reporter());
            let holders = frame.holders_query.map(Query::Holders);
            for query in holders
                .into_iter()
                .chain(frame.glocks_query.map(Query::Glocks))
            {
                // If the queue is full, drop the query: the server would time out before it got the reply.
                let _ = reporter.try_send(query);
            }
        }
        (!frame.messages.is_empty()).then_some(frame.messages)
    }

    #[cold]
    fn reporter(&self) -> mpsc::Sender<Query> {
        let outbox = Arc::clone(&self.outbox);
        reports::start(
            Arc::clone(&self.shared),
            self.sender.clone(),
            move |report| {
                outbox.put(|outgoing| {
                    outgoing.reports.truncate(2 * GLOCKS_QUERIES_MAX - 1);
                    outgoing.reports.push_back(report);
                });
            },
        )
    }
}

const fn declares_death(message: &FromServer) -> bool {
    matches!(
        message,
        FromServer::Refused {
            why: StreamRefusal::SessionDead
        }
    )
}

/// Returns whether a frame contains a reply to the session. Only a reply proves that the server receives our messages,
/// because it sends queries and callbacks in any case.
fn has_reply(frame: &FromServerFrame) -> bool {
    frame.messages.iter().any(|message| match message {
        FromServer::Event { event, .. } => matches!(
            event,
            Event::Done(_) | Event::Queued { .. } | Event::ClaimsTaken { .. }
        ),
        _ => false,
    })
}

fn frame(shared: &Shared, mut frame: ToServerFrame) -> ToServerFrame {
    frame.traces = shared.traces.for_messages(&frame.messages);
    AtomicCounters::add(&shared.counters.frames_sent, 1);
    frame
}
