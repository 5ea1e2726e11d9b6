//! Opens connections for gRPC, and reports the cause if the peer has the wrong protocol or rejects a certificate. Also
//! opens *plain links*: connections to the same port that carry a lock session's messages without HTTP/2.
//!
//! In TLS 1.3, a client learns that its certificate was refused only when it reads. Once hyper has the connection,
//! calls fail with whichever error comes first, which may hide the cause. So the dialer sends the HTTP/2 preface itself
//! and waits for the response. This costs a round trip per connection, but is the only reliable way to learn the cause.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use rustix::net::sockopt;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::codegen::Service;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::greeting::{self, ACK, GOAWAY, HEADER_BYTES, OVERLOADED, PREFACE, Protocol, SETTINGS};
use crate::greeting::{LINK_ALPN, LINK_PREFACE, SERVER_LINK_PREFACE};
use crate::socket::{Io, Socket};
use crate::tls::any_name::AnyName;
use crate::tls::{Credentials, cause};
use crate::{address, resolver};

/// The maximum number of bytes that a server may send before it acknowledges our settings. About fifty are usual.
const OPENING_BYTES_MAX: usize = 16 << 10;

/// The maximum length of a server's own error text that a message quotes.
const REASON_CHARS_MAX: usize = 200;

/// The interval of TCP keepalive probes: the shortest that Linux allows.
const TCP_PROBE_INTERVAL: Duration = Duration::from_secs(1);

type Pending<T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send>>;
type Open = dyn Fn(String, u16) -> Pending<Box<dyn Io>> + Send + Sync;

/// The settings for connecting to one address.
#[derive(Clone)]
pub struct Dialer {
    host: String,
    port: u16,
    target: Endpoint,
    tls: Option<(Credentials, ServerName<'static>)>,
    open: Arc<Open>,
    from_server: bool,
    checks_name: bool,
    connect_max: Duration,
    answer_max: Duration,
}

impl Dialer {
    /// Prepares connections to `HOST:PORT`, without time limits.
    ///
    /// # Errors
    /// A description of why `endpoint` is not a valid address.
    pub fn new(endpoint: &str, tls: Option<&Credentials>) -> Result<Self, String> {
        let (host, port) = address::split(endpoint).ok_or("a host and a port are needed")?;
        let authority = match (endpoint.starts_with('['), address::ipv6(host)) {
            (true, Some((ip, _))) => format!("[{ip}]:{port}"),
            (true, None) => return Err("there is no IPv6 address in the brackets".into()),
            (false, _) => endpoint.to_owned(),
        };
        let uri = |scheme| {
            let uri = format!("{scheme}://{authority}").parse::<Uri>();
            uri.map_err(|error| error.to_string())
        };
        // With an https target, tonic would add its own TLS layer.
        let origin = uri(if tls.is_some() { "https" } else { "http" })?;
        let target = Endpoint::from(uri("http")?).origin(origin);
        let name = ServerName::try_from(address::certified_host(endpoint).to_owned());
        let tls = tls.map(|tls| name.map(|name| (tls.clone(), name)));
        Ok(Self {
            host: host.to_owned(),
            port,
            target,
            tls: tls.transpose().map_err(|error| error.to_string())?,
            open: boxed(|host, port| async move { address::connect(&host, port).await }),
            from_server: false,
            checks_name: true,
            connect_max: Duration::MAX,
            answer_max: Duration::MAX,
        })
    }

    /// Sets three timeouts: for the TCP connection (`connect`), for the idle time before a keepalive probe is sent
    /// (`silence`), and for the reply to the probe (`probe`).
    #[must_use]
    pub fn timeouts(mut self, connect: Duration, silence: Duration, probe: Duration) -> Self {
        self.connect_max = connect;
        self.answer_max = silence + probe;
        self.target = self
            .target
            .http2_keep_alive_interval(silence)
            .keep_alive_timeout(probe)
            .keep_alive_while_idle(true);
        self
    }

    /// Uses TCP keepalives for the frequent probes, within the limits of [`Self::timeouts`], and sends an HTTP/2 ping
    /// only after `silence`. The peer's kernel replies to TCP keepalives, so idle connections cost the peer's process
    /// little.
    #[must_use]
    pub fn probed_by_tcp(mut self, silence: Duration) -> Self {
        self.target = self.target.http2_keep_alive_interval(silence);
        let answer_ms = u32::try_from(self.answer_max.as_millis()).unwrap_or(0);
        self.through(move |host, port| async move {
            let socket = address::connect(&host, port).await?;
            sockopt::set_tcp_keepidle(&socket, TCP_PROBE_INTERVAL)?;
            sockopt::set_tcp_keepintvl(&socket, TCP_PROBE_INTERVAL)?;
            sockopt::set_tcp_user_timeout(&socket, answer_ms)?;
            sockopt::set_socket_keepalive(&socket, true)?;
            Ok(socket)
        })
    }

    /// Marks the connections as coming from a lock server. Another server accepts them even if it has reached its limit
    /// on client connections.
    #[must_use]
    pub const fn between_servers(mut self) -> Self {
        self.from_server = true;
        self
    }

    /// Accepts any name in the other side's certificate if the address is on loopback, which no certificate names.
    #[must_use]
    pub fn any_name_on_loopback(mut self) -> Self {
        let ip = self.host.parse::<std::net::IpAddr>();
        self.checks_name = !ip.is_ok_and(|ip| ip.is_loopback());
        self
    }

    /// Gets sockets from `open`, which is given host and port.
    #[must_use]
    pub fn through<S: Io, F: Future<Output = io::Result<S>> + Send + 'static>(
        mut self,
        open: impl Fn(String, u16) -> F + Send + Sync + 'static,
    ) -> Self {
        self.open = boxed(open);
        self
    }

    /// Adds one to `count` for each connection that the dialer begins to open. A channel reconnects without notice, so
    /// its user needs this to tell whether two calls have reached the same process.
    #[must_use]
    pub fn counted(mut self, count: Arc<AtomicU64>) -> Self {
        let open = self.open;
        self.open = Arc::new(move |host, port| {
            count.fetch_add(1, Ordering::SeqCst);
            open(host, port)
        });
        self
    }

    /// Returns a channel that connects when it is first used. Every channel reconnects after a failure.
    #[must_use]
    pub fn connect_lazy(&self) -> Channel {
        self.channel(None)
    }

    /// Returns a channel once TCP has connected, even if the peer's process is stopped. The first RPC reports any other
    /// failure.
    ///
    /// # Errors
    /// If nothing listens at the address.
    pub async fn connect(&self) -> io::Result<Channel> {
        Ok(self.channel(Some(self.socket().await?)))
    }

    /// Returns a channel once the other side has accepted us.
    ///
    /// # Errors
    /// The innermost source names the cause.
    pub async fn establish(&self) -> Result<Channel, tonic::transport::Error> {
        self.handshake().await
    }

    // This and `channel` are not `async`, or every calling crate would compile the HTTP/2 client again.
    fn handshake(
        &self,
    ) -> Pin<Box<dyn Future<Output = Result<Channel, tonic::transport::Error>> + Send + '_>> {
        Box::pin(self.target.connect_with_connector(self.connector(None)))
    }

    fn channel(&self, first: Option<Box<dyn Io>>) -> Channel {
        self.target
            .connect_with_connector_lazy(self.connector(first))
    }

    fn connector(&self, first: Option<Box<dyn Io>>) -> Connector {
        let dialer = Arc::new(self.clone());
        Connector { dialer, first }
    }

    async fn socket(&self) -> io::Result<Box<dyn Io>> {
        // A slow resolver does not mean that the host is down, so only the resolver's own timeouts apply to the first
        // lookup.
        if address::ipv6(&self.host).is_none() {
            resolver::learn(&self.host).await?;
        }
        timeout(self.connect_max, (self.open)(self.host.clone(), self.port)).await?
    }

    /// Opens a plain link. Returns `None` if the peer responds with anything but the link's preface, so that the caller
    /// can fall back to gRPC, which reports the cause.
    ///
    /// # Errors
    /// If nothing listens at the address, or the peer does not respond in time.
    pub fn link(&self) -> Pin<Box<dyn Future<Output = io::Result<Option<Socket>>> + Send + '_>> {
        self.link_with(LINK_PREFACE)
    }

    /// Works like [`link`](Self::link), for a plain link from one lock server to another.
    pub async fn server_link(&self) -> io::Result<Option<Socket>> {
        self.link_with(SERVER_LINK_PREFACE).await
    }

    fn link_with(
        &self,
        preface: &'static [u8],
    ) -> Pin<Box<dyn Future<Output = io::Result<Option<Socket>>> + Send + '_>> {
        Box::pin(async move {
            let io = self.socket().await?;
            let greeting = async {
                let mut socket = self.secure(io, true).await.ok()?;
                socket.write_all(preface).await.ok()?;
                socket.flush().await.ok()?;
                // Another protocol may send less than a preface, and then wait.
                let (mut answer, mut length) = ([0; LINK_PREFACE.len()], 0);
                while length < answer.len() {
                    let more = socket.read(&mut answer[length..]).await.ok()?;
                    length += more;
                    if more == 0 || !preface.starts_with(&answer[..length]) {
                        return None;
                    }
                }
                Some(socket)
            };
            Ok(timeout(self.answer_max, greeting).await?)
        })
    }

    /// Adds TLS if it is set up, for a plain link or for HTTP/2.
    async fn secure(&self, io: Box<dyn Io>, is_link: bool) -> Result<Socket, String> {
        let Some((tls, name)) = &self.tls else {
            return Ok(Socket::new(io, ()));
        };
        let material = tls.fresh().await;
        let mut config = Arc::clone(&material.client);
        if !self.checks_name {
            let verifier = Arc::new(AnyName::new(&material.roots));
            Arc::make_mut(&mut config)
                .dangerous()
                .set_certificate_verifier(verifier);
        }
        if is_link {
            Arc::make_mut(&mut config)
                .alpn_protocols
                .insert(0, LINK_ALPN.into());
        }
        let handshake = TlsConnector::from(config).connect(name.clone(), Socket::new(io, ()));
        let secured = handshake.into_fallible().await;
        let secured = secured.map_err(|(error, plain)| explain(&error, &plain, Protocol::Tls))?;
        if is_link && secured.get_ref().1.alpn_protocol() != Some(LINK_ALPN) {
            return Err("it does not support the plain link".into());
        }
        Ok(Socket::new(Box::new(secured), ()))
    }

    async fn greet(&self, io: Box<dyn Io>) -> Result<Socket, String> {
        let mut socket = self.secure(io, false).await?;
        // If the peer has already closed, the bytes that it sent explain more than the failed write.
        let _ = socket.write_all(&greeting::opening(self.from_server)).await;
        let _ = socket.flush().await;
        let frames = until_acknowledged(&mut socket).await;
        socket.read_ahead = frames.map_err(|error| explain(&error, &socket, Protocol::Http2))?;
        socket.written_ahead = PREFACE.len();
        Ok(socket)
    }
}

fn boxed<S: Io, F: Future<Output = io::Result<S>> + Send + 'static>(
    open: impl Fn(String, u16) -> F + Send + Sync + 'static,
) -> Arc<Open> {
    Arc::new(move |host, port| {
        let opening = open(host, port);
        Box::pin(async move { Ok(Box::new(opening.await?) as Box<dyn Io>) })
    })
}

/// Returns the frames that precede the acknowledgement of our settings. hyper did not send these settings, so it must
/// not see the acknowledgement.
async fn until_acknowledged(socket: &mut Socket) -> io::Result<Vec<u8>> {
    let mut frames = Vec::new();
    loop {
        let mut header = [0; HEADER_BYTES];
        socket.read_exact(&mut header).await?;
        let [high, middle, low, kind, flags, ..] = header;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        if Protocol::of(&socket.first) != Protocol::Http2
            || frames.len() + length > OPENING_BYTES_MAX
        {
            return Err(io::Error::other("it does not speak gRPC; check the port"));
        }
        let mut payload = vec![0; length];
        socket.read_exact(&mut payload).await?;
        match (kind, payload.strip_prefix(&OVERLOADED)) {
            (SETTINGS, _) if flags & ACK != 0 => return Ok(frames),
            (GOAWAY, Some(words)) => {
                let words = String::from_utf8_lossy(words);
                let printable = words.chars().filter(|each| !each.is_control());
                let words: String = printable.take(REASON_CHARS_MAX).collect();
                return Err(io::Error::other(format!("it is full: {words}")));
            }
            _ => frames.extend(header.into_iter().chain(payload)),
        }
    }
}

/// Explains why the protocol `wanted` failed on `socket`, and what to do.
fn explain(error: &io::Error, socket: &Socket, wanted: Protocol) -> String {
    let spoken = Protocol::of(&socket.first);
    if socket.first.is_empty() || spoken == wanted {
        return cause::for_dialer(error);
    }
    match spoken {
        Protocol::Tls => "it speaks TLS, and we speak plain text; give --tls-ca, --tls-cert and --tls-key".into(),
        Protocol::Http2 => {
            "it speaks plain text, and we speak TLS; leave out the --tls options here, or set up TLS there".into()
        }
        Protocol::Http1 => "that is an HTTP port, not one for gRPC; name the port of --listen".into(),
        Protocol::Ssh => "that is an ssh port; name the port of --listen".into(),
        Protocol::Unknown => format!(
            "a different kind of program is listening there, and sent \"{}\"; name the port of --listen",
            socket.first.escape_ascii()
        ),
    }
}

/// The connector that tonic calls for each connection of a channel.
struct Connector {
    dialer: Arc<Dialer>,
    /// A socket that is already connected.
    first: Option<Box<dyn Io>>,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Socket>;
    type Error = io::Error;
    type Future = Pending<Self::Response>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let (dialer, first) = (Arc::clone(&self.dialer), self.first.take());
        // Use a separate task: tonic stops polling when a call is abandoned, and the next call should find the
        // connection established rather than timed out.
        let connecting = tokio::spawn(async move {
            let io = match first {
                Some(io) => io,
                None => dialer.socket().await?,
            };
            let silent = "it accepts the connection but does not respond; is it stopped, or another program's port?";
            let greeted = timeout(dialer.answer_max, dialer.greet(io)).await;
            let greeted = greeted.unwrap_or_else(|_| Err(silent.into()));
            greeted.map(TokioIo::new).map_err(io::Error::other)
        });
        Box::pin(async move { connecting.await? })
    }
}
