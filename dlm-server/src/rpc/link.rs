//! Session streams. One task reads the client's frames, and the outbox's stream writes the server's.

use std::error::Error;
use std::sync::Arc;

use dlm_core::link::ToServer;
use glockwork_net::{Paced, Turns};
use glockwork_proto::WireError;
use glockwork_proto::frames::link_server::Link;
use glockwork_proto::link::ToServerFrame;
use glockwork_proto::outbox::{Outbox, OutboxStream};
use tokio::time::timeout;
use tonic::{Code, Request, Response, Status, Streaming};

use super::context::ServiceContext;
use crate::access::Caller;
use crate::error::LinkError;
use crate::gate;
use crate::limits::HELLO_WAIT_MAX;
use crate::machine::StreamId;
use crate::runtime::{Handle, SessionOutbox, SessionQueue};

/// `glockwork.v1.Link`.
#[derive(Debug)]
pub(crate) struct LinkService {
    context: Arc<ServiceContext>,
    turns: Turns,
}

impl LinkService {
    pub(crate) fn new(context: Arc<ServiceContext>) -> Self {
        let turns = Turns::default();
        Self { context, turns }
    }
}

#[tonic::async_trait]
impl Link for LinkService {
    type StreamStream = Paced<OutboxStream<SessionQueue>>;

    async fn stream(
        &self,
        request: Request<Streaming<ToServerFrame>>,
    ) -> Result<Response<Self::StreamStream>, Status> {
        // Lockspace rights are checked when the session opens a lockspace.
        let caller = self.context.member(&request)?;
        let handle = self.context.handle()?;
        let sender = gate::Caller::of(&request);
        let (outbox, stream) =
            Outbox::new(SessionQueue::new(self.context.metrics.frames.sent.clone()));
        let reader = Reader {
            frames: request.into_inner(),
            context: Arc::clone(&self.context),
            handle,
            caller,
            sender,
            outbox,
        };
        // Send the response headers without waiting for the hello, because a client may wait for them first.
        tokio::spawn(reader.run());
        Ok(Response::new(self.turns.pace(stream)))
    }
}

struct Reader {
    frames: Streaming<ToServerFrame>,
    context: Arc<ServiceContext>,
    handle: Handle,
    caller: Caller,
    sender: gate::Caller,
    outbox: Arc<SessionOutbox>,
}

impl Drop for Reader {
    /// Ends the stream, also after a panic: the client opens another one only if this one ends.
    fn drop(&mut self) {
        self.outbox.end();
    }
}

impl Reader {
    async fn run(mut self) {
        let ended = match self.open().await {
            Ok(stream) => {
                let ended = self.read(stream).await;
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

    async fn open(&mut self) -> Result<StreamId, LinkError> {
        let first = timeout(HELLO_WAIT_MAX, self.frames.message()).await;
        let first = first.map_err(|_| LinkError::HelloLate)?;
        let first = first.map_err(unreadable)?.unwrap_or_default();
        let mut messages = first.messages;
        let Some(ToServer::Hello(mut hello)) = messages.pop() else {
            return Err(LinkError::HelloMissing);
        };
        hello.nonce = self.caller.nonce(hello.nonce);
        let heard = self.context.heard_from(&self.sender, hello.session).await;
        heard.map_err(|_| LinkError::Lost)?;
        let outbox = Arc::clone(&self.outbox);
        Ok(self.handle.opened(*hello, outbox).await?)
    }

    /// Passes frames to the loop until the client or the loop ends the stream.
    async fn read(&mut self, stream: StreamId) -> Result<(), LinkError> {
        loop {
            let frame = tokio::select! {
                frame = self.frames.message() => frame.map_err(unreadable)?,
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
