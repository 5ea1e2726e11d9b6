//! The Unix sockets on which the agent serves `Hold`, the stream through which a client holds one lock. One socket is
//! for this host's programs. The other is for containers, and has its own directory.
//!
//! The sockets have their own thread, so that no amount of HTTP/2 traffic keeps the session from renewing its lease.
//! A JSON connection moves to the main thread, because the wake-ups between two threads would take longer than a lock.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io, thread};

use glockwork_net::log::warn;
use rustix::net::{RecvFlags, SendFlags, SocketType, recv, send};
use tokio::io::Interest;
use tokio::net::{UnixListener, UnixStream};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tonic::Status;
use tonic::service::Routes;

use crate::callers;
use crate::hold::Service;
use crate::hold_client::Peer;
use crate::options::{AgentError, at};
use crate::sockets::listen;
use crate::{hold_grpc, hold_lines, hold_outbox};

pub(crate) const HOLD_SOCKET: &str = "hold";
pub(crate) const CONTAINERS_SOCKET: &str = "containers/hold";

const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The service, its gRPC routes, and the main thread's runtime.
type Services = (Service, Routes, Handle);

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

pub(crate) fn start(directory: &Path, service: Service) -> Result<HoldSockets, AgentError> {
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
    let services = (
        service.clone(),
        hold_grpc::routes(service),
        Handle::current(),
    );
    let serving = move || {
        runtime.block_on(async {
            tokio::select! {
                _ = stopped => {}
                Err(error) = serve(listeners, services) => {
                    warn(&format!("the Hold service has stopped: {error}; restart the agent"));
                }
            }
        });
    };
    let thread = thread::Builder::new().name("hold".into());
    let thread = thread.spawn(serving).map_err(at(&path))?;
    Ok(HoldSockets(Some((stop, thread))))
}

async fn serve(listeners: Vec<(OwnedFd, bool)>, services: Services) -> io::Result<()> {
    for (listener, is_contained) in listeners {
        let listener = UnixListener::from_std(listener.into())?;
        tokio::spawn(accept(listener, is_contained, services.clone()));
    }
    std::future::pending().await
}

/// Accepts connections and routes them, and closes those that exceed a limit.
async fn accept(listener: UnixListener, is_contained: bool, services: Services) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let descriptors = &services.0.descriptors;
        if let Ok(credentials) = stream.peer_cred()
            && let Some(permit) =
                descriptors.take(callers::account(credentials.uid(), is_contained))
        {
            let peer = Peer {
                credentials,
                is_contained,
                program: Arc::default(),
                reflections: Arc::default(),
                has_closed: watch::Sender::new(false),
            };
            let services = services.clone();
            tokio::spawn(async move {
                route(stream, peer, services).await;
                drop(permit);
            });
        } else {
            // A gRPC client cannot parse this line, and reports a failed connection.
            let why =
                "this user or all users have too many connections to the agent; see docs/limits.md";
            let line = hold_outbox::last_line(&Status::resource_exhausted(why));
            let _ = send(&stream, &line, SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
        }
    }
}

/// Chooses the protocol by the first byte. HTTP/2 begins with a letter.
async fn route(stream: UnixStream, peer: Peer, (service, routes, main): Services) {
    let mut first = [0];
    let peek = || Ok(recv(&stream, &mut first, RecvFlags::PEEK).map(drop)?);
    match stream.async_io(Interest::READABLE, peek).await {
        Ok(()) if first == *b"{" => {
            let Ok(stream) = stream.into_std() else {
                return;
            };
            // If this thread stops, the set is dropped and aborts the task.
            let mut task = JoinSet::new();
            task.spawn_on(hold_lines::serve(stream, peer, service), &main);
            task.join_next().await;
        }
        // The client has closed the connection without sending anything.
        Ok(()) if first == [0] => {}
        Ok(()) => hold_grpc::serve(stream, peer, routes).await,
        Err(_) => {}
    }
}
