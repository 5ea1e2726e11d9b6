//! Gates for incoming connections.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use glockwork_net::{Listener, Port};
use tokio::net::{TcpListener, TcpStream};
use tokio_stream::Stream;

use super::{Gated, Gates};

/// A listener's connections, each behind a gate; for tonic's `serve_with_incoming`, with TLS or without.
#[derive(Debug)]
pub struct Incoming {
    sockets: Listener,
    gates: Gates,
}

impl Gates {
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

impl Stream for Incoming {
    type Item = io::Result<Gated<TcpStream>>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = self.sockets.poll_accept(context);
        next.map(|arrival| Some(Ok(self.gates.accepted(arrival.socket))))
    }
}
