//! Accepts sockets without exhausting the process's file descriptors, and without spinning if they run out anyway.
//!
//! Each *party* (a local user or a remote host) has a limit on its connections. A connection over that limit is
//! accepted and closed at once, because in the kernel's queue it would block all callers behind it.

use std::future::poll_fn;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustix::net::{SendFlags, send};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::spawn_blocking;
use tokio::time::{Sleep, sleep, timeout};

use crate::files::{self, Permit, Share};
use crate::greeting::{self, Protocol};
use crate::log::Bounded;
use crate::places::{Party, Places};
use crate::socket::dismiss;
use crate::user::{self, UntrustedUser};

/// How long accepting pauses if there is no free file descriptor.
const PAUSE: Duration = Duration::from_millis(25);

/// How long a caller may take for the TLS handshake and the first bytes of its protocol.
pub(crate) const OPENING_MAX: Duration = Duration::from_secs(10);

/// The kind of service at a port, which decides how many file descriptors its connections get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// gRPC of a lock server.
    Locks,
    /// gRPC for node commands (such as `dlm node withdraw`), or for requests to the container fencer.
    Orders,
    /// A web page or metrics.
    Http,
}

impl Port {
    pub(crate) fn permit(self, party: Party) -> Option<Permit> {
        let (usual, spare) = match self {
            Self::Locks => (Share::Clients, Share::Unidentified),
            Self::Orders => (Share::Commands, Share::Unidentified),
            Self::Http => (Share::Clients, Share::Http),
        };
        usual.take(party).or_else(|| spare.take(party))
    }
}

/// A listening socket whose `accept` never fails: it logs at a bounded rate, pauses and tries again.
#[derive(Debug)]
pub struct Listener {
    socket: TcpListener,
    port: Port,
    /// Whether callers begin with TLS, and so cannot read a refusal in plain text.
    pub(crate) has_tls: bool,
    /// Whether the kernel can report the user id of a local caller.
    finds_users: bool,
    /// The port's own limit on connections, and the connections that count against it.
    bound: Option<(u64, Places)>,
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
        // Ask for the longest backlog that the kernel allows, because a caller that finds it full retries only after a
        // second. If this call fails, the backlog stays as it is.
        let _ = rustix::net::listen(&socket, i32::MAX);
        Self {
            finds_users: socket.local_addr().is_ok_and(user::can_find_quickly),
            socket,
            port,
            has_tls: false,
            bound: None,
            pause: None,
            log: Bounded::default(),
        }
    }

    /// Limits an HTTP port to `connections` at once, and to an eighth of the process's file descriptors.
    #[must_use]
    pub fn at_most(mut self, connections: u64) -> Self {
        self.bound = Some((connections, Places::default()));
        self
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
            match ready!(self.socket.poll_accept(context)) {
                Ok((socket, remote)) => {
                    let permit = match self.admit(self.party(&socket, remote)) {
                        Ok(permit) => permit,
                        Err(why) => {
                            self.turn_away(&socket, remote, &why);
                            continue;
                        }
                    };
                    // With Nagle's algorithm, a reply can wait 40 ms for the acknowledgement of the previous reply.
                    // This call fails only on a dead socket, which the first read reports.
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

    fn party(&self, socket: &TcpStream, remote: SocketAddr) -> Party {
        let (ip, local) = (remote.ip().to_canonical(), socket.local_addr());
        let Ok(local) = local else {
            return Party::Unnamed;
        };
        if !user::is_on_loopback(local, remote) && local.ip() != remote.ip() {
            return Party::Host(ip);
        }
        let found = self.finds_users.then(|| user::find_quickly(local, remote));
        match found.flatten() {
            Some(user) if user::is_trusted(user) => Party::Trusted(ip),
            Some(user) => Party::User(user),
            None => Party::Unnamed,
        }
    }

    fn admit(&self, party: Party) -> Result<Permit, String> {
        let permit = self.port.permit(party);
        let permit = permit.ok_or_else(|| files::too_many_connections(party))?;
        let Some((most, places)) = &self.bound else {
            return Ok(permit);
        };
        match places.take(party, (files::limit() / 8).min(*most)) {
            Some(place) => Ok(permit.with_port_place(place)),
            None => Err(format!(
                "too many connections from {party} to this port; close some"
            )),
        }
    }

    /// Sends the reason for closing the connection to the caller and to the log, without blocking.
    fn turn_away(&self, socket: &TcpStream, remote: SocketAddr, why: &str) {
        self.log.refused(remote, why);
        let words = match self.port {
            Port::Http => greeting::unavailable(why),
            _ if self.has_tls => return,
            Port::Locks | Port::Orders => greeting::overloaded(why),
        };
        // The connection ends either way.
        let _ = send(socket, &words, SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
    }

    fn back_off(&mut self, why: &str) {
        let port = self.socket.local_addr().map_or(0, |at| at.port());
        let what = format!("cannot accept connections on port {port}");
        self.log.warn(None, &what, why);
        self.pause = Some(Box::pin(sleep(PAUSE)));
    }
}

impl Arrival {
    /// Finds out whether the caller is an untrusted user on loopback. Await the result only after the caller has sent
    /// something, because the search for a closed socket reads the list of all sockets.
    pub fn untrusted_user(&self) -> impl Future<Output = Option<UntrustedUser>> + use<> {
        let (local, remote, party) = (self.socket.local_addr(), self.remote, self.permit.party);
        async move {
            let found = match (local, party) {
                (Ok(local), _) if !user::is_on_loopback(local, remote) => return None,
                (_, Party::Trusted(_)) => return None,
                (_, Party::User(user)) => Some(user),
                (Ok(local), _) => {
                    let search = spawn_blocking(move || user::find(local, remote));
                    search.await.unwrap_or(None)
                }
                (Err(_), _) => None,
            };
            match found {
                Some(user) if user::is_trusted(user) => None,
                _ => Some(UntrustedUser(found)),
            }
        }
    }

    /// Returns the socket, unless the caller sends nothing or uses a protocol other than HTTP. In that case, reports
    /// the reason to the caller and the log. Keep the permit as long as the socket.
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
