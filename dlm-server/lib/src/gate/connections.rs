//! Wraps the lock server's dialled and accepted connections in *gates*: socket wrappers that block, delay or drop bytes
//! while a network fault is injected.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use dlm_core::ServerId;
use glockwork_net::{Listener, Port};
use glockwork_proto::fault_injection::Member;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio_stream::Stream;
use tonic::codegen::Service;
use tonic::transport::Uri;

use super::{Gated, Gates};

/// Dials another server for tonic's `Endpoint::connect_with_connector`, with or without TLS. During an injected
/// partition, a dial hangs as if packets were lost, so give the endpoint a `connect_timeout`.
#[derive(Clone, Debug)]
pub struct Connector {
    gates: Gates,
    to: ServerId,
}

/// A listener's connections, each behind a gate; for tonic's `serve_with_incoming`, with TLS or without.
#[derive(Debug)]
pub struct Incoming {
    sockets: Listener,
    gates: Gates,
}

impl Gates {
    /// Returns a connector for server `to`. The endpoint supplies the address.
    #[must_use]
    pub fn connector(&self, to: ServerId) -> Connector {
        let gates = self.clone();
        Connector { gates, to }
    }

    /// Returns the connections that `listener` accepts. [`Caller::is`](super::Caller::is) identifies each one's peer.
    #[must_use]
    pub fn incoming(&self, listener: TcpListener) -> Incoming {
        let sockets = Listener::new(listener, Port::Locks);
        let gates = self.clone();
        Incoming { sockets, gates }
    }

    /// Puts an accepted socket behind a gate.
    pub(crate) fn accepted(&self, socket: TcpStream) -> Gated<TcpStream> {
        let remote = socket.peer_addr().ok();
        Gated::new(socket, self.link(None), remote)
    }
}

impl Connector {
    /// Waits until no fault prevents a connection, then connects.
    pub async fn dial(self, host: &str, port: u16) -> io::Result<Gated<TcpStream>> {
        let link = self.gates.link(Some(Member::Server(self.to)));
        if let Some(link) = &link {
            link.until(|link| link.connects()).await;
        }
        let socket = glockwork_net::address::connect(host, port).await?;
        let remote = socket.peer_addr().ok();
        Ok(Gated::new(socket, link, remote))
    }
}

type Dialled = io::Result<TokioIo<Gated<TcpStream>>>;

impl Service<Uri> for Connector {
    type Response = TokioIo<Gated<TcpStream>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = Dialled> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move {
            let host = uri.host().unwrap_or_default();
            // A URI puts an IPv6 address in brackets.
            let host = host.trim_start_matches('[').trim_end_matches(']');
            let secure = uri.scheme_str() == Some("https");
            let port = uri.port_u16().unwrap_or(if secure { 443 } else { 80 });
            connector.dial(host, port).await.map(TokioIo::new)
        })
    }
}

impl Stream for Incoming {
    type Item = io::Result<Gated<TcpStream>>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = self.sockets.poll_accept(context);
        next.map(|arrival| Some(Ok(self.gates.accepted(arrival.socket))))
    }
}
