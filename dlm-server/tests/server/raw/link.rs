//! The transport of the lock server's test client: a gRPC stream on which a test sends and reads single frames, and a
//! session's unary calls.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use dlm_core::link::{FromServer, StreamRefusal};
use dlm_core::{LockspaceId, SessionId};
use dlm_server::embedded::Server;
use glockwork_proto::cluster::{Alive, CallOutcome, Opened};
use glockwork_proto::link::FromServerFrame;
use glockwork_proto::wire::cluster_client::ClusterClient;
use glockwork_proto::wire::link_client::LinkClient;
use glockwork_proto::wire::peer_client::PeerClient;
use glockwork_proto::{convert, render, wire};
use glockwork_testing::server_settings;
pub(crate) use glockwork_testing::wait::PATIENCE;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Response, Status, Streaming};

/// The interval between keepalives.
const KEEPALIVE: Duration = Duration::from_millis(500);

/// Lets the kernel pick a free port.
pub(crate) const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Starts a server on a free port.
pub(crate) async fn serve() -> Server {
    Server::start_with(&server_settings!()).await.unwrap()
}

/// Connects to the server.
pub(crate) async fn channel(server: &Server) -> Channel {
    connect(server.addr()).await
}

/// Connects to the server at `addr`.
pub(crate) async fn connect(addr: SocketAddr) -> Channel {
    let endpoint = Channel::from_shared(format!("http://{addr}")).unwrap();
    endpoint.connect().await.unwrap()
}

/// Opens a stream to the server as another server would, and returns the server's welcome.
pub(crate) async fn greet(
    channel: &Channel,
    hello: Option<wire::PeerHello>,
) -> Result<wire::PeerWelcome, Status> {
    let items = Vec::new();
    let frames = tokio_stream::iter([wire::PeerFrame { hello, items }]);
    let replies = PeerClient::new(channel.clone()).stream(frames).await?;
    Ok(replies.into_inner().message().await?.expect("a welcome"))
}

/// Asserts that a call failed with this code, and with one line that contains `has`.
#[track_caller]
pub(crate) fn fails_with<T: std::fmt::Debug>(reply: Result<T, Status>, code: Code, has: &str) {
    let status = reply.unwrap_err();
    let message = status.message();
    assert_eq!(status.code(), code, "{status}");
    assert!(message.contains(has) && !message.contains('\n'), "{status}");
}

/// Returns the answer to a call that has no result.
pub(crate) fn plain(reply: Result<Response<wire::PlainReply>, Status>) -> CallOutcome<()> {
    convert::plain_reply(reply.unwrap().into_inner()).unwrap()
}

/// Makes calls in a session's name. The nonce is the session's secret; a test may give a wrong one.
pub(crate) struct SessionCalls {
    client: ClusterClient<Channel>,
    session: u64,
    nonce: u128,
}

impl SessionCalls {
    pub(crate) fn new(channel: &Channel, session: SessionId, nonce: u128) -> Self {
        Self {
            client: ClusterClient::new(channel.clone()),
            session: session.0,
            nonce,
        }
    }

    pub(crate) async fn keep_alive(&mut self) -> CallOutcome<Alive> {
        let (session, nonce) = (self.session, render::identity(self.nonce));
        let request = wire::KeepAliveRequest { session, nonce };
        let reply = self.client.keep_alive(request).await.unwrap();
        convert::keepalive_reply(reply.into_inner()).unwrap()
    }

    pub(crate) async fn open(
        &mut self,
        name: &str,
        options: Option<wire::ClusterOptions>,
    ) -> Result<CallOutcome<Opened>, Status> {
        let request = wire::OpenLockspaceRequest {
            session: self.session,
            nonce: render::identity(self.nonce),
            name: name.into(),
            options,
        };
        let reply = self.client.open_lockspace(request).await?;
        Ok(convert::open_lockspace_reply(reply.into_inner()).unwrap())
    }

    pub(crate) async fn leave(&mut self, lockspace: LockspaceId) -> CallOutcome<()> {
        let request = wire::LeaveLockspaceRequest {
            session: self.session,
            nonce: render::identity(self.nonce),
            lockspace: lockspace.0,
        };
        plain(self.client.leave_lockspace(request).await)
    }

    /// Reports that this session has replayed the journal of the session `dead`.
    pub(crate) async fn replayed(&mut self, dead: u64, lockspace: LockspaceId) -> CallOutcome<()> {
        let request = wire::ReplayedRequest {
            dead,
            lockspace: lockspace.0,
            by: self.session,
            nonce: render::identity(self.nonce),
        };
        plain(self.client.replayed(request).await)
    }

    pub(crate) async fn goodbye(&mut self) -> CallOutcome<()> {
        let (session, nonce) = (self.session, render::identity(self.nonce));
        let request = wire::GoodbyeRequest { session, nonce };
        plain(self.client.goodbye(request).await)
    }
}

/// How a server ended a stream.
#[derive(Debug)]
pub(crate) enum Ended {
    /// With a refusal message.
    Refused(StreamRefusal),
    /// With an error.
    Status(Status),
    /// Without a refusal or an error.
    Quietly,
}

impl Ended {
    /// Asserts that the stream ended with an error, as [`fails_with`] does for a call.
    #[track_caller]
    pub(crate) fn fails_with(self, code: Code, has: &str) {
        let Self::Status(status) = self else {
            panic!("expected an error: {self:?}");
        };
        fails_with::<()>(Err(status), code, has);
    }

    /// Returns the refusal, and panics if the stream ended in another way.
    pub(crate) fn refusal(self) -> StreamRefusal {
        let Self::Refused(why) = self else {
            panic!("expected a refusal: {self:?}");
        };
        why
    }
}

/// A stream, which need not belong to a session.
pub(crate) struct Link {
    frames: mpsc::Sender<wire::ToServerFrame>,
    incoming: Streaming<wire::FromServerFrame>,
    /// A frame that was read and put back.
    put_back: Option<FromServerFrame>,
    /// The numbers of frames sent and read.
    pub(crate) sent: usize,
    pub(crate) read: usize,
}

impl Link {
    /// Opens a stream, and sends its first frame at once.
    pub(crate) async fn open(channel: &Channel, first: wire::ToServerFrame) -> Self {
        let (frames, outgoing) = mpsc::channel(1);
        frames.send(first).await.unwrap();
        let mut client = LinkClient::new(channel.clone());
        let incoming = client.stream(ReceiverStream::new(outgoing)).await.unwrap();
        Self {
            frames,
            incoming: incoming.into_inner(),
            put_back: None,
            sent: 1,
            read: 0,
        }
    }

    /// Waits until there is room for the frame.
    pub(crate) async fn send(&mut self, frame: wire::ToServerFrame) {
        self.sent += 1;
        self.frames.send(frame).await.unwrap();
    }

    /// Returns a sender whose frames are not counted.
    pub(crate) fn sender(&self) -> mpsc::Sender<wire::ToServerFrame> {
        self.frames.clone()
    }

    /// Puts a frame back to be read next, unless it is empty.
    pub(crate) fn put_back(&mut self, frame: FromServerFrame) {
        self.put_back = Some(frame).filter(|frame| *frame != FromServerFrame::default());
    }

    /// Returns the next frame, or `None` at the end of the stream.
    pub(crate) async fn next(&mut self) -> Result<Option<FromServerFrame>, Status> {
        if let Some(frame) = self.put_back.take() {
            return Ok(Some(frame));
        }
        let next = timeout(PATIENCE, self.incoming.message()).await;
        let frame = next.expect("the server answers or ends the stream")?;
        self.read += 1;
        Ok(frame.map(|frame| convert::from_server_frame(frame).unwrap()))
    }

    /// Reads until the server ends the stream.
    pub(crate) async fn ended(&mut self) -> Ended {
        let mut last = None;
        loop {
            match self.next().await {
                Ok(Some(frame)) => last = frame.messages.into_iter().next_back().or(last),
                Ok(None) => {
                    return match last {
                        Some(FromServer::Refused { why }) => Ended::Refused(why),
                        _ => Ended::Quietly,
                    };
                }
                Err(status) => return Ended::Status(status),
            }
        }
    }
}

/// Renews a session's lease until it is dropped.
pub(crate) struct Keepalives(JoinHandle<()>);

impl Keepalives {
    pub(crate) fn start((session, nonce): (u64, u128), channel: &Channel) -> Self {
        let mut client = ClusterClient::new(channel.clone());
        let nonce = render::identity(nonce);
        let request = wire::KeepAliveRequest { session, nonce };
        Self(tokio::spawn(async move {
            loop {
                // If keepalives fail, the session learns of it on its stream.
                let _ = client.keep_alive(request.clone()).await;
                sleep(KEEPALIVE).await;
            }
        }))
    }
}

impl Drop for Keepalives {
    fn drop(&mut self) {
        self.0.abort();
    }
}
