//! Accepting sockets without using up the process's files, and without spinning if they run out anyway.

use std::future::poll_fn;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Sleep, sleep, timeout};

use crate::files::{self, Permit, Share};
use crate::greeting::{self, Protocol};
use crate::log::Bounded;
use crate::socket::dismiss;

/// How long nothing is accepted when there is no file for it.
const PAUSE: Duration = Duration::from_millis(25);

/// How long a caller may take to open its protocol.
pub(crate) const OPENING_MAX: Duration = Duration::from_secs(10);

/// What is served at a port, which decides how many files its connections get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// gRPC of a lock server.
    Locks,
    /// gRPC of a node or a fence agent.
    Orders,
    /// A page or metrics.
    Http,
}

impl Port {
    pub(crate) fn permit(self) -> Option<Permit> {
        let (usual, spare) = match self {
            Self::Locks => (Share::Clients, Share::Unknown),
            Self::Orders => (Share::Orders, Share::Unknown),
            Self::Http => (Share::Clients, Share::Http),
        };
        usual.take().or_else(|| spare.take())
    }
}

/// A listening socket whose `accept` never fails: it logs at a bounded rate, pauses and tries again.
#[derive(Debug)]
pub struct Listener {
    socket: TcpListener,
    port: Port,
    pause: Option<Pin<Box<Sleep>>>,
    log: Bounded,
}

/// A socket that was just accepted.
#[derive(Debug)]
pub struct Arrival {
    /// Nothing has been read from it.
    pub socket: TcpStream,
    /// The caller's address.
    pub remote: SocketAddr,
    pub(crate) permit: Permit,
    pub(crate) port: Port,
    pub(crate) log: Bounded,
}

impl Listener {
    /// Takes over a socket that listens.
    #[must_use]
    pub fn new(socket: TcpListener, port: Port) -> Self {
        // Asks for the longest backlog that the kernel allows: a caller that finds it full tries again only after a
        // second. If this fails, the backlog stays as it is.
        let _ = rustix::net::listen(&socket, i32::MAX);
        Self {
            socket,
            port,
            pause: None,
            log: Bounded::default(),
        }
    }

    /// Waits for the next caller.
    pub async fn accept(&mut self) -> Arrival {
        poll_fn(|context| self.poll_accept(context)).await
    }

    /// Polls for the next caller.
    pub fn poll_accept(&mut self, context: &mut Context<'_>) -> Poll<Arrival> {
        loop {
            if let Some(pause) = &mut self.pause {
                ready!(pause.as_mut().poll(context));
                self.pause = None;
            }
            let Some(permit) = self.port.permit() else {
                self.back_off(&files::shortage());
                continue;
            };
            match ready!(self.socket.poll_accept(context)) {
                Ok((socket, remote)) => {
                    // Otherwise an answer can wait 40 ms for the acknowledgement of the one before. It only fails
                    // on a dead socket, which the first read reports.
                    let _ = socket.set_nodelay(true);
                    let (port, log) = (self.port, self.log.clone());
                    return Poll::Ready(Arrival {
                        socket,
                        remote,
                        permit,
                        port,
                        log,
                    });
                }
                Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
                Err(error) => self.back_off(&format!(
                    "{error}; check the limit of {} open files (LimitNOFILE, ulimit -n)",
                    files::limit()
                )),
            }
        }
    }

    fn back_off(&mut self, why: &str) {
        let port = self.socket.local_addr().map_or(0, |at| at.port());
        let what = format!("cannot accept connections on port {port}");
        self.log.warn(None, &what, why);
        self.pause = Some(Box::pin(sleep(PAUSE)));
    }
}

impl Arrival {
    /// Returns the socket unless the caller is silent or has mistaken an HTTP port for another; then both the caller
    /// and the log are told. Keep the permit as long as the socket.
    pub async fn http(mut self) -> Option<(TcpStream, Permit)> {
        let mut first = [0; Protocol::BYTES];
        let peeked = timeout(OPENING_MAX, self.socket.peek(&mut first)).await;
        let bytes = peeked.ok()?.ok()?;
        let spoken = Protocol::of(&first[..bytes]);
        if matches!(spoken, Protocol::Http1 | Protocol::Unknown) {
            return Some((self.socket, self.permit));
        }
        let why = format!(
            "the caller speaks {}, and this is the HTTP port",
            spoken.name()
        );
        self.log.refused(self.remote, &why);
        dismiss(&mut self.socket, &greeting::bad_request(&why)).await;
        None
    }
}
