//! The gRPC services between lock servers. `Founding` exchanges introductions (identities), by which new servers form a
//! cluster. `Peer` passes another server's messages, such as Raft's, to this server's event loop.

use std::sync::Arc;

use glockwork_proto::fault_injection::Member;
use glockwork_proto::internal::NOT_A_SERVER;
use glockwork_proto::peer::{PeerHello, PeerWelcome};
use glockwork_proto::{VersionRange, convert, render, wire};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use tracing::{info, warn};

use super::context::{Running, ServiceContext, invalid_argument};
use crate::gate;
use crate::limits::HELLO_WAIT_MAX;
use crate::runtime::{Handle, reason};

/// `glockwork.v1.Founding`.
#[derive(Debug)]
pub(crate) struct FoundingService(pub(crate) Arc<ServiceContext>);

#[tonic::async_trait]
impl wire::founding_server::Founding for FoundingService {
    async fn introduce(
        &self,
        request: Request<wire::Introduction>,
    ) -> Result<Response<wire::Introduction>, Status> {
        let caller = self.0.caller(&request)?;
        if request.get_ref().server == NOT_A_SERVER {
            caller.check_look()?;
            return self.introduce_to_client().map(Response::new);
        }
        caller.server()?;
        let theirs = convert::introduction(request.into_inner()).map_err(invalid_argument)?;
        let ours = self.0.greet(theirs).await?;
        Ok(Response::new(render::introduction(&ours)))
    }
}

impl FoundingService {
    /// Tells a client only the server's number and its cluster's id.
    fn introduce_to_client(&self) -> Result<wire::Introduction, Status> {
        let cluster = self.0.running()?.identity.cluster;
        Ok(wire::Introduction {
            server: self.0.server.0,
            identity: render::identity(0),
            cluster: Some(render::identity(cluster.0)),
            ..wire::Introduction::default()
        })
    }
}

/// `glockwork.v1.Peer`.
#[derive(Debug)]
pub(crate) struct PeerService(pub(crate) Arc<ServiceContext>);

impl PeerService {
    fn greet(&self, running: &Running, hello: &PeerHello) -> Result<PeerWelcome, Status> {
        if hello.cluster != running.identity.cluster.0 {
            return Err(Status::failed_precondition(format!(
                "server {} belongs to cluster {:032x}, and the caller to {:032x}; correct the address",
                self.0.server.0, running.identity.cluster.0, hello.cluster
            )));
        }
        let version = VersionRange::OURS
            .newest_common(hello.versions)
            .map_err(|_| {
                Status::failed_precondition(format!(
                    "no common protocol version: server {} speaks {}, and server {} speaks {}; upgrade the \
                     older of the two",
                    self.0.server.0,
                    VersionRange::OURS,
                    hello.server.0,
                    hello.versions
                ))
            })?;
        Ok(PeerWelcome {
            cluster: running.identity.cluster.0,
            server: self.0.server,
            identity: running.identity.server_identity.0,
            version,
        })
    }
}

type Replies = ReceiverStream<Result<wire::PeerWelcome, Status>>;

#[tonic::async_trait]
impl wire::peer_server::Peer for PeerService {
    type StreamStream = Replies;

    async fn stream(
        &self,
        request: Request<Streaming<wire::PeerFrame>>,
    ) -> Result<Response<Replies>, Status> {
        self.0.caller(&request)?.server()?;
        let running = self.0.running()?;
        let sender = gate::Caller::of(&request);
        let mut frames = request.into_inner();
        let first = timeout(HELLO_WAIT_MAX, frames.message()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("no hello came in time"))??;
        let first = convert::peer_frame(first.unwrap_or_default()).map_err(invalid_argument)?;
        let hello = first
            .hello
            .ok_or_else(|| Status::invalid_argument("the first frame has no hello"))?;
        sender.is(Member::Server(hello.server)).await?;
        let welcome = self.greet(&running, &hello)?;
        let handle = running.handle.clone();
        handle.peer_opened(hello.clone()).await?;
        info!(server = hello.server.0, endpoint = %hello.endpoint, "server connected");
        // The welcome is the only message in this direction. The stream stays open as long as the peer's does, which
        // shows each side that the other is alive.
        let (open, replies) = mpsc::channel(1);
        let welcome = Ok(render::peer_welcome(welcome));
        open.try_send(welcome)
            .expect("a new channel has room for one");
        tokio::spawn(async move {
            if let Err(status) = read(frames, &handle, &hello).await {
                let why = reason(&status);
                warn!(server = hello.server.0, "server's stream ended: {why}");
            }
            drop(open);
        });
        Ok(Response::new(ReceiverStream::new(replies)))
    }
}

async fn read(
    mut frames: Streaming<wire::PeerFrame>,
    handle: &Handle,
    hello: &PeerHello,
) -> Result<(), Status> {
    while let Some(frame) = frames.message().await? {
        let frame = convert::peer_frame(frame).map_err(invalid_argument)?;
        handle.peer_messages(hello.server, frame.messages).await?;
    }
    Ok(())
}
