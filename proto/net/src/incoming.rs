//! Accepts the connections of a gRPC port. It checks each connection's protocol and certificate, and tells a refused
//! caller the reason. The port may also accept *plain links*, which carry a lock session's messages without HTTP/2.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_stream::Stream;
use tonic::transport::server::Connected;

use crate::files::{self, Permit, Share};
use crate::greeting::{self, LINK_PREFACE, Protocol, SERVER_LINK_PREFACE};
use crate::listener::{Arrival, Listener, OPENING_MAX, Port};
use crate::pacing::Turns;
use crate::socket::{Io, Socket, dismiss};
use crate::tls::{Credentials, cause};
use crate::user::UntrustedUser;

/// How many new connections proceed in one iteration of the event loop. The number is small, so that established
/// clients have priority.
const OPENINGS_AT_ONCE: usize = 2;

/// How long a caller over its connection limit may take to send its preface. Short, because it occupies a spare file
/// descriptor that another lock server may need.
const OPENING_IF_FULL_MAX: Duration = Duration::from_millis(500);

/// Information about a connection, stored in the extensions of its requests.
#[derive(Clone, Debug)]
pub struct ConnectInfo<T> {
    /// The connection information of the socket below TLS.
    pub socket: T,
    /// The caller's verified certificate, if the port has TLS.
    pub certificate: Option<Arc<CertificateDer<'static>>>,
    /// Set if the port has no TLS, and the caller is an untrusted user on loopback.
    pub untrusted_user: Option<UntrustedUser>,
}

/// A connection that is ready for HTTP/2.
pub type Accepted<T> = Socket<(ConnectInfo<T>, Permit)>;

impl<T: Clone + Send + Sync + 'static> Connected for Accepted<T> {
    type ConnectInfo = ConnectInfo<T>;

    fn connect_info(&self) -> ConnectInfo<T> {
        self.attached.0.clone()
    }
}

type Links<T> = Arc<dyn Fn(Accepted<T>) + Send + Sync>;

/// An endless stream of connections for tonic's `serve_with_incoming`.
pub struct Incoming<S: Connected> {
    listener: Listener,
    tls: Option<Credentials>,
    wrap: Box<dyn Fn(TcpStream) -> S + Send>,
    /// The handler for connections that open a plain link. Without a handler, they fail as invalid HTTP/2.
    links: Option<Links<S::ConnectInfo>>,
    /// The handler for plain links from other lock servers.
    server_links: Option<Links<S::ConnectInfo>>,
    /// A task for each connection that is still in its handshake or preface.
    opening: JoinSet<Option<Accepted<S::ConnectInfo>>>,
    /// `openings` throttles new connections, and `reads` the reads of clients, so that other servers can overtake them.
    openings: Turns,
    reads: Turns,
}

impl<S: Connected> Incoming<S> {
    /// Accepts from `listener`. `wrap` can put a layer between each socket and TLS.
    pub fn new(
        mut listener: Listener,
        tls: Option<Credentials>,
        wrap: impl Fn(TcpStream) -> S + Send + 'static,
    ) -> Self {
        listener.has_tls = tls.is_some();
        Self {
            listener,
            tls,
            wrap: Box::new(wrap),
            links: None,
            server_links: None,
            opening: JoinSet::new(),
            openings: Turns::new(OPENINGS_AT_ONCE),
            reads: Turns::default(),
        }
    }

    /// Passes connections that open a plain link to `serve`, after the preface, instead of returning them.
    #[must_use]
    pub fn with_links(
        mut self,
        serve: impl Fn(Accepted<S::ConnectInfo>) + Send + Sync + 'static,
    ) -> Self {
        self.links = Some(Arc::new(serve));
        self
    }

    /// Works like [`with_links`](Self::with_links), for the plain links that other lock servers open.
    #[must_use]
    pub fn with_server_links(
        mut self,
        serve: impl Fn(Accepted<S::ConnectInfo>) + Send + Sync + 'static,
    ) -> Self {
        self.server_links = Some(Arc::new(serve));
        self
    }
}

impl<S: Connected<ConnectInfo: Unpin> + Io> Incoming<S> {
    /// Spawns the task that opens a new connection. It yields the connection, unless that fails or is a plain link.
    fn begin(&mut self, arrival: Arrival) {
        let untrusted_user = arrival.untrusted_user();
        let Arrival {
            socket,
            remote,
            permit,
            port,
            log,
        } = arrival;
        let (socket, tls) = ((self.wrap)(socket), self.tls.clone());
        let (openings, reads) = (self.openings.clone(), self.reads.clone());
        let (links, server_links) = (self.links.clone(), self.server_links.clone());
        self.opening.spawn(async move {
            // Throttle all TLS handshakes: they are expensive, and it is not yet known which callers are servers.
            if tls.is_some() {
                openings.wait().await;
            }
            let (within, late) = match permit.share {
                Share::Unidentified => (
                    OPENING_IF_FULL_MAX,
                    files::too_many_connections(permit.party),
                ),
                _ => (OPENING_MAX, "the caller did not begin gRPC in time".into()),
            };
            let mut permit = permit;
            let opened = timeout(within, open(socket, tls, port, &mut permit)).await;
            match opened {
                Ok(Ok((io, read_ahead, mut info))) => {
                    if info.certificate.is_none() {
                        info.untrusted_user = untrusted_user.await;
                    }
                    let mut accepted = Socket::new(io, (info, permit));
                    if !is_from_server(&read_ahead) {
                        openings.wait().await;
                        accepted.paced = Some(reads.pace(()));
                    }
                    let links = links.filter(|_| read_ahead == LINK_PREFACE);
                    let server_links = server_links.filter(|_| read_ahead == SERVER_LINK_PREFACE);
                    if let Some(serve) = links.or(server_links) {
                        accepted.write_all(&read_ahead).await.ok()?;
                        accepted.flush().await.ok()?;
                        serve(accepted);
                        return None;
                    }
                    accepted.read_ahead = read_ahead;
                    return Some(accepted);
                }
                Ok(Err(Failure::Left)) => {}
                Ok(Err(Failure::Refused {
                    why,
                    mut io,
                    answer,
                })) => {
                    log.refused(remote, &why);
                    dismiss(&mut io, &answer).await;
                }
                Err(_) => log.refused(remote, &late),
            }
            None
        });
    }
}

impl<S: Connected<ConnectInfo: Unpin> + Io> Stream for Incoming<S> {
    type Item = Result<Accepted<S::ConnectInfo>, Infallible>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            while let Poll::Ready(Some(opened)) = self.opening.poll_join_next(context) {
                if let Ok(Some(accepted)) = opened {
                    return Poll::Ready(Some(Ok(accepted)));
                }
            }
            let arrival = ready!(self.listener.poll_accept(context));
            self.begin(arrival);
        }
    }
}

/// Returns whether a connection's first bytes say that the caller is a lock server.
fn is_from_server(opening: &[u8]) -> bool {
    opening == greeting::opening(true) || opening == SERVER_LINK_PREFACE
}

enum Failure {
    /// The caller closed the connection before opening a protocol, as a port check does. This is not logged.
    Left,
    Refused {
        why: String,
        io: Box<dyn Io>,
        /// The response that tells the caller the cause.
        answer: Vec<u8>,
    },
}

/// Runs the TLS handshake if there is one, and reads the preface. Returns the connection and the bytes read ahead.
async fn open<S: Connected + Io>(
    socket: S,
    tls: Option<Credentials>,
    port: Port,
    permit: &mut Permit,
) -> Result<(Box<dyn Io>, Vec<u8>, ConnectInfo<S::ConnectInfo>), Failure> {
    let mut info = ConnectInfo {
        socket: socket.connect_info(),
        certificate: None,
        untrusted_user: None,
    };
    let mut io: Box<dyn Io> = Box::new(socket);
    if let Some(tls) = tls {
        let (plain, first) = expect(io, Protocol::Tls).await?;
        let mut plain = Socket::new(plain, ());
        plain.read_ahead = first;
        let config = tls.fresh().await.server.clone().ok_or(Failure::Left)?;
        let handshake = TlsAcceptor::from(config).accept(plain).into_fallible();
        let secured = handshake.await.map_err(|(error, plain)| Failure::Refused {
            why: cause::for_listener(&error),
            io: Box::new(plain),
            // rustls has sent its alert.
            answer: Vec::new(),
        })?;
        let chain = secured.get_ref().1.peer_certificates().unwrap_or_default();
        info.certificate = chain.first().cloned().map(Arc::new);
        io = Box::new(secured);
    }
    let (mut io, mut read) = expect(io, Protocol::Http2).await?;
    let of_server = greeting::opening(true);
    // Try the shorter openings first, so that no byte of a link's first record is read here.
    let openings = [LINK_PREFACE, SERVER_LINK_PREFACE, &of_server];
    while let Some(opening) = openings
        .iter()
        .find(|it| it.len() > read.len() && it.starts_with(&read))
    {
        let mut more = vec![0; opening.len() - read.len()];
        match io.read(&mut more).await {
            Ok(0) | Err(_) => return Err(Failure::Left),
            Ok(bytes) => read.extend(&more[..bytes]),
        }
    }
    // The caller was over its connection limit, and has only a temporary permit. It may stay if there is room by now,
    // or if it is another lock server, for which descriptors are reserved.
    if permit.share == Share::Unidentified {
        let party = permit.party;
        let freed = port
            .permit(party)
            .filter(|one| one.share != Share::Unidentified);
        let kept = || Share::Servers.take(party).filter(|_| is_from_server(&read));
        let Some(lasting) = freed.or_else(kept) else {
            let why = files::too_many_connections(party);
            let answer = greeting::overloaded(&why);
            return Err(Failure::Refused { why, io, answer });
        };
        *permit = lasting;
    }
    Ok((io, read, info))
}

/// Reads the first bytes, and refuses a caller that speaks anything but `wanted`.
async fn expect(mut io: Box<dyn Io>, wanted: Protocol) -> Result<(Box<dyn Io>, Vec<u8>), Failure> {
    let mut first = vec![0; Protocol::BYTES];
    io.read_exact(&mut first).await.map_err(|_| Failure::Left)?;
    let spoken = Protocol::of(&first);
    if spoken == wanted {
        return Ok((io, first));
    }
    let takes = match (wanted, spoken) {
        (Protocol::Tls, _) => "gRPC over TLS",
        (_, Protocol::Tls) => wanted.name(),
        _ => "gRPC",
    };
    let why = format!(
        "the caller speaks {}, and this port takes {takes}",
        spoken.name()
    );
    let answer = match (wanted, spoken) {
        (_, Protocol::Http1) => greeting::bad_request(&why),
        (Protocol::Tls, _) => greeting::TLS_ALERT.into(),
        _ => greeting::frame(greeting::SETTINGS, &[]),
    };
    Err(Failure::Refused { why, io, answer })
}
