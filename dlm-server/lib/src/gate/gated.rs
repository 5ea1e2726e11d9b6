//! A lock server's socket behind a *gate*, a wrapper that applies injected network faults. Delayed writes are queued,
//! and a background task, the *pump*, sends them.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, ReadHalf, split};
use tokio::net::TcpStream;
use tonic::transport::server::Connected;

use super::arriving::Arriving;
use super::caller::Caller;
use super::link::Link;
use super::outgoing::{Outgoing, pump};

/// A socket whose bytes are blocked, delayed or dropped by injected faults.
///
/// Writes behave as on a socket with a large buffer: bytes that cannot be sent yet are accepted while there is room,
/// and sent in the background. If this is dropped during a partition, the socket stays open until the partition ends,
/// so the peer sees no early close.
#[derive(Debug)]
pub struct Gated<S: AsyncRead + AsyncWrite + Send + Unpin + 'static>(Kind<S>);

#[derive(Debug)]
enum Kind<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> {
    /// Fault injection is disabled.
    Plain(S),
    Gate(Box<Gate<S>>),
}

#[derive(Debug)]
struct Gate<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> {
    link: Arc<Link>,
    read: ReadHalf<S>,
    arriving: Arriving,
    outgoing: Arc<Mutex<Outgoing<S>>>,
    remote: Option<SocketAddr>,
}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Gated<S> {
    pub(super) fn new(socket: S, link: Option<Arc<Link>>, remote: Option<SocketAddr>) -> Self {
        let Some(link) = link else {
            return Self(Kind::Plain(socket));
        };
        let (read, write) = split(socket);
        Self(Kind::Gate(Box::new(Gate {
            read,
            arriving: Arriving::new(&link),
            outgoing: Arc::new(Mutex::new(Outgoing::new(write, Arc::clone(&link)))),
            link,
            remote,
        })))
    }
}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Gate<S> {
    /// Runs `act` on the write side, then starts the pump if needed.
    fn outgoing<T>(&self, act: impl FnOnce(&mut Outgoing<S>) -> T) -> T {
        let mut outgoing = self.outgoing.lock();
        let result = act(&mut outgoing);
        if outgoing.wants_pump() {
            tokio::spawn(pump(Arc::clone(&self.outgoing), self.link.changes()));
        }
        result
    }
}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Drop for Gate<S> {
    fn drop(&mut self) {
        // Without a runtime the pump cannot start, so the close is not deferred.
        if tokio::runtime::Handle::try_current().is_ok() {
            self.outgoing(Outgoing::on_drop);
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> AsyncRead for Gated<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut self.0 {
            Kind::Plain(socket) => Pin::new(socket).poll_read(context, buffer),
            Kind::Gate(gate) => {
                let Gate {
                    link,
                    read,
                    arriving,
                    ..
                } = &mut **gate;
                arriving.poll_read(link, read, context, buffer)
            }
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> AsyncWrite for Gated<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut self.0 {
            Kind::Plain(socket) => Pin::new(socket).poll_write(context, bytes),
            Kind::Gate(gate) => gate.outgoing(|outgoing| outgoing.poll_write(context, bytes)),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut self.0 {
            Kind::Plain(socket) => Pin::new(socket).poll_write_vectored(context, slices),
            Kind::Gate(gate) => {
                let first = slices.iter().find(|slice| !slice.is_empty());
                let bytes = first.map_or(&[][..], |slice| slice);
                gate.outgoing(|outgoing| outgoing.poll_write(context, bytes))
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        match &self.0 {
            Kind::Plain(socket) => socket.is_write_vectored(),
            Kind::Gate(_) => false,
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.0 {
            Kind::Plain(socket) => Pin::new(socket).poll_flush(context),
            Kind::Gate(gate) => gate.outgoing(|outgoing| outgoing.poll_flush(context)),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.0 {
            Kind::Plain(socket) => Pin::new(socket).poll_shutdown(context),
            Kind::Gate(gate) => gate.outgoing(|outgoing| outgoing.poll_shutdown(context)),
        }
    }
}

impl Connected for Gated<TcpStream> {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        match &self.0 {
            Kind::Plain(socket) => Caller::new(None, socket.peer_addr().ok()),
            Kind::Gate(gate) => Caller::new(Some(Arc::clone(&gate.link)), gate.remote),
        }
    }
}
