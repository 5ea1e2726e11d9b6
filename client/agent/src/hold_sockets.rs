//! The Unix sockets on which the agent serves `Hold`, the stream through which a client holds one lock. One socket is
//! for this host's programs. The other is for containers, and has its own directory.
//!
//! The sockets have their own thread, so that no amount of HTTP/2 traffic keeps the session from renewing its lease.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fs, io, thread};

use glockwork_net::log::warn;
use glockwork_proto::wire::agent_server::AgentServer;
use rustix::net::{RecvFlags, SendFlags, SocketType, recv, send};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::server::Connected;
use tonic::{Request, Status};

use crate::callers::{self, Permit, Quota};
use crate::hold::{HoldCall, Peer, Service};
use crate::hold_lines;
use crate::options::{AgentError, at};
use crate::sockets::listen;

pub(crate) const HOLD_SOCKET: &str = "hold";
pub(crate) const CONTAINERS_SOCKET: &str = "containers/hold";

const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The limit on gRPC reflection calls for one connection. No quota counts these calls while they run.
const REFLECTIONS_MAX: usize = 64;

/// How many bytes of a connection's requests the agent buffers. It is the least that HTTP/2 allows.
const WINDOW_BYTES: u32 = 65_535;

/// Serves until it is dropped, which breaks all streams. Their clients then wait for the agent to restart, whereas a
/// stream that outlived the agent's state machine would report its lock as lost.
pub(crate) struct HoldSockets(Option<(oneshot::Sender<()>, thread::JoinHandle<()>)>);

impl Drop for HoldSockets {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

pub(crate) fn start(
    directory: &Path,
    descriptors: Quota,
    agent_state: mpsc::Sender<HoldCall>,
) -> Result<HoldSockets, AgentError> {
    let path = directory.join(HOLD_SOCKET);
    let contained = directory.join(CONTAINERS_SOCKET);
    let own = listen(directory, &path, SocketType::STREAM).map_err(at(&path))?;
    let mut listeners = vec![(own, false)];
    // The directory itself stays, because containers have it mounted.
    let created = contained.parent().map_or(Ok(()), fs::create_dir_all);
    match created.and_then(|()| listen(directory, &contained, SocketType::STREAM)) {
        Ok(listener) => listeners.push((listener, true)),
        // A container that may write there must not keep the agent from starting.
        Err(error) => warn(&format!(
            "containers cannot take locks: {error}; remove {}, and restart the agent",
            contained.display()
        )),
    }
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().map_err(at(&path))?;
    let (stop, stopped) = oneshot::channel();
    let serving = move || {
        runtime.block_on(async {
            tokio::select! {
                _ = stopped => {}
                Err(error) = serve(listeners, descriptors, agent_state) => {
                    warn(&format!("the Hold service has stopped: {error}; restart the agent"));
                }
            }
        });
    };
    let thread = thread::Builder::new().name("hold".into());
    let thread = thread.spawn(serving).map_err(at(&path))?;
    Ok(HoldSockets(Some((stop, thread))))
}

async fn serve(
    listeners: Vec<(OwnedFd, bool)>,
    descriptors: Quota,
    agent_state: mpsc::Sender<HoldCall>,
) -> io::Result<()> {
    let (sender, accepted) = mpsc::channel(16);
    let service = Service::new(agent_state);
    for (listener, is_contained) in listeners {
        let listener = UnixListener::from_std(listener.into())?;
        let (descriptors, sender) = (descriptors.clone(), sender.clone());
        tokio::spawn(accept(
            listener,
            is_contained,
            descriptors,
            (service.clone(), sender),
        ));
    }
    let reflection = || {
        let builder = tonic_reflection::server::Builder::configure();
        builder.register_encoded_file_descriptor_set(glockwork_proto::AGENT_DESCRIPTORS)
    };
    let (new, old) = (reflection().build_v1(), reflection().build_v1alpha());
    tonic::transport::Server::builder()
        .initial_connection_window_size(WINDOW_BYTES)
        .add_service(AgentServer::new(service).max_decoding_message_size(4096))
        .add_optional_service(new.ok().map(|it| InterceptedService::new(it, reflect)))
        .add_optional_service(old.ok().map(|it| InterceptedService::new(it, reflect)))
        .serve_with_incoming(ReceiverStream::new(accepted))
        .await
        .map_err(io::Error::other)
}

/// Admits a gRPC reflection call, unless the connection has reached its limit.
fn reflect(request: Request<()>) -> Result<Request<()>, Status> {
    let peer = request.extensions().get::<Peer>();
    if peer.is_some_and(|it| it.reflections.fetch_add(1, Ordering::Relaxed) < REFLECTIONS_MAX) {
        return Ok(request);
    }
    Err(Status::resource_exhausted(
        "this connection has used reflection too often; connect again",
    ))
}

/// Accepts connections and routes them, and closes those that exceed a limit.
async fn accept(
    listener: UnixListener,
    is_contained: bool,
    descriptors: Quota,
    (service, grpc): (Service, mpsc::Sender<io::Result<Connection>>),
) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        if let Ok(credentials) = stream.peer_cred()
            && let Some(permit) =
                descriptors.take(callers::account(credentials.uid(), is_contained))
        {
            let peer = Peer {
                credentials,
                is_contained,
                reflections: Arc::new(AtomicUsize::new(0)),
            };
            let connection = Connection {
                stream,
                peer,
                _permit: permit,
            };
            tokio::spawn(route(connection, service.clone(), grpc.clone()));
        } else {
            // A gRPC client cannot parse this line, and reports a failed connection.
            let why =
                "this user or all users have too many connections to the agent; see docs/limits.md";
            let line = hold_lines::end(&Status::resource_exhausted(why));
            let _ = send(&stream, &line, SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
        }
    }
}

/// Chooses the protocol by the first byte. HTTP/2 begins with a letter.
async fn route(
    connection: Connection,
    service: Service,
    grpc: mpsc::Sender<io::Result<Connection>>,
) {
    let (stream, mut first) = (&connection.stream, [0]);
    let peek = || Ok(recv(stream, &mut first, RecvFlags::PEEK).map(drop)?);
    match stream.async_io(Interest::READABLE, peek).await {
        Ok(()) if first == *b"{" => {
            hold_lines::serve(connection.stream, connection.peer, service).await
        }
        Ok(()) => _ = grpc.send(Ok(connection)).await,
        Err(_) => {}
    }
}

struct Connection {
    stream: UnixStream,
    peer: Peer,
    _permit: Permit,
}

impl Connected for Connection {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
