//! Wraps the lock server's dialled and accepted connections in *gates*: socket wrappers that block, delay or drop bytes
//! while a network fault is injected.

use std::io;

use dlm_core::ServerId;
use glockwork_net::tls::Credentials;
use glockwork_net::{Incoming, Listener, Port};
use glockwork_proto::fault_injection::Member;
use tokio::net::{TcpListener, TcpStream};

use super::{Gated, Gates};

impl Gates {
    /// Connects to server `to`. During an injected partition, the call hangs as if packets were lost, so the caller
    /// needs a timeout.
    pub(crate) async fn dial(
        self,
        to: ServerId,
        host: &str,
        port: u16,
    ) -> io::Result<Gated<TcpStream>> {
        let link = self.link(Some(Member::Server(to)));
        if let Some(link) = &link {
            link.until(|link| link.connects()).await;
        }
        let socket = glockwork_net::address::connect(host, port).await?;
        let remote = socket.peer_addr().ok();
        Ok(Gated::new(socket, link, remote))
    }

    /// Returns the connections that `listener` accepts. [`Caller::is`](super::Caller::is) identifies each one's peer.
    pub(crate) fn incoming(
        &self,
        listener: TcpListener,
        tls: Option<Credentials>,
    ) -> Incoming<Gated<TcpStream>> {
        let (listener, gates) = (Listener::new(listener, Port::Locks), self.clone());
        Incoming::new(listener, tls, move |socket| gates.accepted(socket))
    }

    /// Puts an accepted socket behind a gate.
    pub(super) fn accepted(&self, socket: TcpStream) -> Gated<TcpStream> {
        let remote = socket.peer_addr().ok();
        Gated::new(socket, self.link(None), remote)
    }
}
