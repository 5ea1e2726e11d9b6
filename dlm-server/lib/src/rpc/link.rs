//! The server's end of a *link*: the stream of a session's lock operations and replies, in frames (batches). It runs
//! over gRPC, or as a faster *plain link* without HTTP/2. One task passes the client's frames to the server's event
//! loop, which queues its replies in the stream's outbox.

use std::error::Error;
use std::sync::Arc;

use dlm_core::link::ToServer;
use glockwork_net::outbox::{Outbox, OutboxStream};
use glockwork_net::{Accepted, Paced, Turns};
use glockwork_proto::WireError;
use glockwork_proto::frames::link_server::Link;
use glockwork_proto::link::ToServerFrame;
use glockwork_proto::plain::{self, Probes};
use tokio::time::timeout;
use tonic::transport::server::Connected;
use tonic::{Code, Request, Response, Status, Streaming};

use super::context::ServiceContext;
use super::relay::RelayedBy;
use crate::access::Caller;
use crate::error::LinkError;
use crate::gate;
use crate::limits::{HELLO_WAIT_MAX, PROBE_INTERVAL, PROBE_WAIT_MAX};
use crate::machine::StreamId;
use crate::runtime::{Handle, SessionOutbox, SessionQueue};

/// How long a plain link may be idle before it pings its client, and how long it waits for the reply.
const PROBES: Probes = Probes {
    silence: PROBE_INTERVAL,
    answer: PROBE_WAIT_MAX,
};

type Outgoing = Paced<OutboxStream<SessionQueue>>;
type PlainLink = plain::Link<Accepted<gate::Caller>, ToServerFrame, Outgoing>;

/// `glockwork.v1.Link`, and the plain link.
#[derive(Clone, Debug)]
pub(crate) struct LinkService {
    context: Arc<ServiceContext>,
    turns: Turns,
}

impl LinkService {
    pub(crate) fn new(context: Arc<ServiceContext>) -> Self {
        let turns = Turns::default();
        Self { context, turns }
    }

    fn outbox(&self) -> (Arc<SessionOutbox>, Outgoing) {
        let sent = self.context.metrics.frames.sent.clone();
        let (outbox, stream) = Outbox::new(SessionQueue::new(sent));
        (outbox, self.turns.pace(stream))
    }

    /// Checks the caller. Its permissions in a lockspace are checked when its session opens the lockspace.
    fn reader<T>(
        &self,
        request: &Request<T>,
        outbox: Arc<SessionOutbox>,
    ) -> Result<Reader, Status> {
        Ok(Reader {
            caller: self.context.session_caller(request)?,
            handle: self.context.handle()?,
            sender: gate::Caller::of(request),
            relay: request.extensions().get().copied(),
            context: Arc::clone(&self.context),
            outbox,
        })
    }

    /// Serves a plain link until it has ended.
    pub(crate) async fn serve_plain(self, connection: Accepted<gate::Caller>) {
        let mut request = Request::new(());
        request.extensions_mut().insert(connection.connect_info());
        let (outbox, outgoing) = self.outbox();
        let mut link = PlainLink::new(connection, outgoing, PROBES);
        match self.reader(&request, Arc::clone(&outbox)) {
            Ok(reader) => reader.run(&mut link).await,
            Err(refusal) => outbox.put(|queue| queue.fail(refusal)),
        }
        link.close().await;
    }
}

#[tonic::async_trait]
impl Link for LinkService {
    type StreamStream = Outgoing;

    async fn stream(
        &self,
        request: Request<Streaming<ToServerFrame>>,
    ) -> Result<Response<Self::StreamStream>, Status> {
        let (outbox, outgoing) = self.outbox();
        let reader = self.reader(&request, outbox)?;
        let mut frames = request.into_inner();
        // Send the response headers without waiting for the hello, because a client may wait for them first.
        tokio::spawn(async move { reader.run(&mut frames).await });
        Ok(Response::new(outgoing))
    }
}

/// The client's frames, over either transport.
trait Frames: Send {
    fn next(&mut self) -> impl Future<Output = Result<Option<ToServerFrame>, Status>> + Send;
}

impl Frames for Streaming<ToServerFrame> {
    async fn next(&mut self) -> Result<Option<ToServerFrame>, Status> {
        self.message().await
    }
}

impl Frames for PlainLink {
    async fn next(&mut self) -> Result<Option<ToServerFrame>, Status> {
        self.message().await
    }
}

struct Reader {
    context: Arc<ServiceContext>,
    handle: Handle,
    caller: Caller,
    sender: gate::Caller,
    relay: Option<RelayedBy>,
    outbox: Arc<SessionOutbox>,
}

impl Drop for Reader {
    /// Ends the stream, also after a panic: the client opens another one only if this one ends.
    fn drop(&mut self) {
        self.outbox.end();
    }
}

impl Reader {
    async fn run(self, frames: &mut impl Frames) {
        let ended = match self.open(frames).await {
            Ok(stream) => {
                let ended = self.read(stream, frames).await;
                // This fails only if the loop has ended, and all streams with it.
                let _ = self.handle.closed(stream).await;
                ended
            }
            Err(error) => Err(error),
        };
        if let Err(error) = ended {
            self.outbox.put(|queue| queue.fail(error.into()));
        }
    }

    async fn open(&self, frames: &mut impl Frames) -> Result<StreamId, LinkError> {
        let first = timeout(HELLO_WAIT_MAX, frames.next()).await;
        let first = first.map_err(|_| LinkError::HelloLate)?;
        let first = first.map_err(unreadable)?.unwrap_or_default();
        let mut messages = first.messages;
        let Some(ToServer::Hello(mut hello)) = messages.pop() else {
            return Err(LinkError::HelloMissing);
        };
        hello.nonce = self.caller.nonce(hello.nonce);
        let tied = self
            .context
            .tie_to_session(&self.sender, hello.session)
            .await;
        tied.map_err(|_| LinkError::Lost)?;
        let outbox = Arc::clone(&self.outbox);
        let stream = self.handle.opened(*hello, outbox).await?;
        if let Some(RelayedBy(relay)) = self.relay {
            self.handle
                .tell(move |machine, _| machine.note_relay(stream, relay))
                .await?;
        } else if self.sender.is_on_this_host() {
            self.handle
                .tell(move |machine, _| machine.note_local(stream))
                .await?;
        }
        Ok(stream)
    }

    /// Passes frames to the loop until the client or the loop ends the stream.
    async fn read(&self, stream: StreamId, frames: &mut impl Frames) -> Result<(), LinkError> {
        loop {
            let frame = tokio::select! {
                frame = frames.next() => frame.map_err(unreadable)?,
                () = self.outbox.ended() => return Ok(()),
            };
            let Some(frame) = frame else {
                return Ok(());
            };
            // A hello is always alone in its frame, so checking the first message is enough.
            if let Some(ToServer::Hello(_)) = frame.messages.first() {
                return Err(LinkError::HelloAgain);
            }
            self.handle.frame(stream, frame).await?;
        }
    }
}

/// Classifies a read error from the transport or the frame decoder.
fn unreadable(status: Status) -> LinkError {
    if let Some(error) = status.source().and_then(|source| source.downcast_ref()) {
        return LinkError::Wire(WireError::clone(error));
    }
    match status.code() {
        Code::OutOfRange | Code::ResourceExhausted => LinkError::FrameTooLong,
        // The decoder's own errors have no source.
        Code::Internal if status.source().is_none() => {
            LinkError::FrameGarbled(status.message().into())
        }
        _ => LinkError::Connection(status.message().into()),
    }
}
