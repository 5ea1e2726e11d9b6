//! Serves the `Hold` stream, through which a client holds one lock, over gRPC.
//!
//! The agent runs hyper's HTTP/2 server itself, because tonic's server hides two things that matter for a lock. It does
//! not say why a connection has ended, and it reports a cancelled call as if the client had closed its side of the
//! stream, which releases the lock.

use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use glockwork_net::log::warn;
use glockwork_proto::wire::agent_server::{Agent, AgentServer};
use glockwork_proto::wire::{HoldReply, HoldRequest};
use http_body_util::BodyExt as _;
use hyper::body::{Body, Bytes, Frame, Incoming};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::Service as _;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::hold::{CANCELLED, Purpose, Service};
use crate::hold_client::{HoldClient, Peer, Replies};

/// The limit on gRPC reflection calls for one connection. No quota counts these calls while they run.
const REFLECTIONS_MAX: usize = 64;

/// The size of the largest request message.
const MESSAGE_BYTES_MAX: usize = 4096;

/// How many bytes of one call's requests the agent buffers.
const STREAM_WINDOW_BYTES: u32 = 1024;

/// The HTTP/2 library drops a connection that has more unread messages than its window has multiples of 512 bytes. This
/// window allows a message for each of the 16,384 streams that the agent can have.
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;

/// How many calls a client may cancel before the agent has begun to serve them.
const EARLY_CANCELS_MAX: usize = 16_384;

/// How many messages a client may send, over the life of its connection, on calls that have already ended.
const LATE_MESSAGES_MAX: usize = 65_536;

#[tonic::async_trait]
impl Agent for Service {
    type HoldStream = ReceiverStream<Result<HoldReply, Status>>;

    async fn hold(
        &self,
        request: Request<Streaming<HoldRequest>>,
    ) -> Result<Response<Self::HoldStream>, Status> {
        let peer = request.extensions().get::<Peer>().cloned();
        let peer = peer.ok_or_else(|| Status::unauthenticated("the caller's user is unknown"))?;
        let permit = self.admit(&peer)?;
        let (sender, replies) = mpsc::channel(2);
        let requests = Box::pin(request.into_inner());
        let client = HoldClient::new(peer, requests, Replies::Grpc(sender), permit);
        self.start(client, Purpose::default());
        Ok(Response::new(ReceiverStream::new(replies)))
    }
}

/// Returns the `Agent` service and gRPC reflection.
pub(crate) fn routes(service: Service) -> Routes {
    let reflection = || {
        let builder = tonic_reflection::server::Builder::configure();
        builder.register_encoded_file_descriptor_set(glockwork_proto::AGENT_DESCRIPTORS)
    };
    let agent = AgentServer::new(service).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let mut routes = Routes::new(agent);
    if let (Ok(new), Ok(old)) = (reflection().build_v1(), reflection().build_v1alpha()) {
        routes = routes
            .add_service(InterceptedService::new(new, reflect))
            .add_service(InterceptedService::new(old, reflect));
    }
    routes.prepare()
}

/// Admits a gRPC reflection call, unless the connection has reached its limit.
fn reflect(request: Request<()>) -> Result<Request<()>, Status> {
    let peer = request.extensions().get::<Peer>();
    if peer.is_some_and(|it| it.reflections.fetch_add(1, Ordering::Relaxed) < REFLECTIONS_MAX) {
        return Ok(request);
    }
    Err(Status::resource_exhausted(
        "this connection has used reflection too often; connect again",
    ))
}

/// Serves a connection until it ends.
pub(crate) async fn serve(connection: UnixStream, peer: Peer, routes: Routes) {
    let call = |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(peer.clone());
        routes
            .clone()
            .call(request.map(|body| RequestBody(body).boxed_unsync()))
    };
    let ended = http2::Builder::new(TokioExecutor::new())
        .max_concurrent_streams(None)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_pending_accept_reset_streams(EARLY_CANCELS_MAX)
        .max_local_error_reset_streams(LATE_MESSAGES_MAX)
        .serve_connection(TokioIo::new(connection), service_fn(call))
        .await;
    let cause = ended.as_ref().err().map(|error| innermost(error));
    match cause.filter(|cause| !cause.is::<io::Error>()) {
        Some(cause) => warn(&format!(
            "dropped the gRPC connection of {}: {cause}; its locks stay held for the time that was promised",
            peer.name()
        )),
        None => _ = peer.has_closed.send_replace(true),
    }
}

fn innermost<'a>(mut error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    while let Some(source) = error.source() {
        error = source;
    }
    error
}

/// A call's request stream, which ends without an error only if the client has closed its side.
struct RequestBody(Incoming);

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        // tonic would turn the code `Cancelled` into the end of the stream.
        let cancelled = || Some(Err(Status::aborted(CANCELLED)));
        Poll::Ready(match ready!(Pin::new(&mut self.0).poll_frame(context)) {
            Some(Ok(frame)) => Some(Ok(frame)),
            Some(Err(error)) => match Status::from_error(error.into()) {
                status if status.code() == Code::Cancelled => cancelled(),
                status => Some(Err(status)),
            },
            None if self.0.is_end_stream() => None,
            // hyper reports a reset with the code `NO_ERROR` as the end of the stream.
            None => cancelled(),
        })
    }
}
