//! The gRPC echo, a baseline of the benchmark. It uses the same stream and frames as a lock session, but the server
//! ignores their contents and always replies with a grant.

use std::io;
use std::pin::Pin;

use dlm_core::link::{Done, Event, FromServer, OperationKind, ToServer};
use dlm_core::{
    Epoch, LockId, LockspaceId, Mode, OpId, Owner, RequestFlags, ResourceName, SlotId, Status,
    StatusFlags, Token,
};
use glockwork_proto::link::{FromServerFrame, ToServerFrame};
use glockwork_proto::wire::link_client::LinkClient;
use glockwork_proto::wire::link_server::{Link, LinkServer};
use glockwork_proto::{render, wire};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tokio_stream::{Stream, StreamExt};
use tonic::transport::{Endpoint, Server};
use tonic::{Request, Response, Streaming};

use crate::clients::LockClient;

/// The capacity of the send queue, in frames.
const WAITING_MAX: usize = 4;

/// Replies to every frame.
pub(crate) async fn serve(listener: TcpListener) -> io::Result<()> {
    let serving = Server::builder()
        .tcp_nodelay(true)
        .add_service(LinkServer::new(Replies))
        .serve_with_incoming(TcpListenerStream::new(listener));
    serving.await.map_err(io::Error::other)
}

struct Replies;

#[tonic::async_trait]
impl Link for Replies {
    type StreamStream =
        Pin<Box<dyn Stream<Item = Result<wire::FromServerFrame, tonic::Status>> + Send>>;

    async fn stream(
        &self,
        request: Request<Streaming<wire::ToServerFrame>>,
    ) -> Result<Response<Self::StreamStream>, tonic::Status> {
        let answer = answer();
        let answers = request
            .into_inner()
            .map(move |frame| frame.map(|_| answer.clone()));
        Ok(Response::new(Box::pin(answers)))
    }
}

/// Builds a typical frame that grants a lock.
pub(crate) fn answer() -> wire::FromServerFrame {
    let done = Done {
        op: OpId(1 << 20),
        lock: LockId(1 << 20),
        status: Status::Granted,
        mode: Some(Mode::Ex),
        token: Token(1 << 41),
        flags: StatusFlags::empty(),
        value: None,
        value_sequence: 0,
    };
    render::from_server_frame(FromServerFrame {
        messages: vec![FromServer::Event {
            sequence: 1 << 20,
            slot: Some((SlotId::new(1).expect("a slot"), Epoch(1))),
            event: Event::Done(done),
        }],
        ..FromServerFrame::default()
    })
}

/// Builds a typical frame that requests a lock.
pub(crate) fn request() -> wire::ToServerFrame {
    render::to_server_frame(ToServerFrame {
        messages: vec![ToServer::Operation {
            number: 1 << 20,
            op: OpId(1 << 20),
            slot: SlotId::new(1).expect("a slot"),
            epoch: Epoch(1),
            kind: OperationKind::Request {
                lockspace: LockspaceId(1 << 20),
                lock: LockId(1 << 20),
                name: ResourceName::new(b"lock 63").expect("a name"),
                mode: Mode::Ex,
                flags: RequestFlags::empty(),
                owner: Owner(0),
            },
        }],
        ..ToServerFrame::default()
    })
}

pub(crate) struct EchoClient {
    request: wire::ToServerFrame,
    requests: mpsc::Sender<wire::ToServerFrame>,
    answers: Streaming<wire::FromServerFrame>,
}

impl EchoClient {
    pub(crate) async fn open(address: &str) -> io::Result<Self> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"));
        let endpoint = endpoint.map_err(io::Error::other)?;
        let channel = endpoint.connect().await.map_err(io::Error::other)?;
        let mut client = LinkClient::new(channel);
        let (requests, queue) = mpsc::channel(WAITING_MAX);
        let opened = client.stream(ReceiverStream::new(queue)).await;
        Ok(Self {
            request: request(),
            requests,
            answers: opened.map_err(io::Error::other)?.into_inner(),
        })
    }

    async fn round_trip(&mut self) -> io::Result<()> {
        let sent = self.requests.send(self.request.clone()).await;
        sent.map_err(io::Error::other)?;
        let answer = self.answers.message().await.map_err(io::Error::other)?;
        answer.ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(())
    }
}

impl LockClient for EchoClient {
    type Handle = ();

    async fn lock(&mut self, _name: u32, _mode: Mode) -> io::Result<()> {
        self.round_trip().await
    }

    async fn unlock(&mut self, (): ()) -> io::Result<()> {
        self.round_trip().await
    }
}
