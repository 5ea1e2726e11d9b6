//! The node's HTTP port, which serves metrics and a health check. It is plain HTTP and read-only.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use dlm_locks::Tls;
use fs_node::Node;
use fs_node::mount::Mount;
use fs_node_laboratory::service::health::disk_hang;
use glockwork_net::metrics::negotiate;
use glockwork_net::{Listener, Port};
use hyper::StatusCode;
use hyper::header::{ACCEPT, ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderMap};
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch::Receiver;
use tokio::time::timeout;

use super::metrics::scraper;
use super::watch::{failure, stall};

/// The maximum number of concurrent connections, from all users and hosts. Prometheus uses one.
const CONNECTIONS_MAX: u64 = 128;
/// How long a connection may last.
const CONNECTION_WAIT_MAX: Duration = Duration::from_secs(10);
/// The largest request in bytes, including its headers.
const REQUEST_BYTES_MAX: usize = 16 << 10;
const TEXT_TYPE: &str = "text/plain; charset=utf-8";

pub(super) struct Http {
    listener: TcpListener,
    addr: SocketAddr,
}

impl Http {
    pub(super) async fn bind(addr: SocketAddr) -> anyhow::Result<Self> {
        let cannot =
            |error| anyhow::anyhow!("cannot listen on {addr}: {error}; give another --http-listen");
        let listener = TcpListener::bind(addr).await.map_err(cannot)?;
        let addr = listener.local_addr().map_err(cannot)?;
        Ok(Self { listener, addr })
    }

    pub(super) const fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Serves requests until the future is dropped. `node` changes when a mount rejoins the cluster.
    pub(super) async fn serve(
        self,
        node: Receiver<Node>,
        mount: Option<Mount>,
        tls: Option<Tls>,
    ) -> Infallible {
        let routes = routes(node, mount, tls);
        let mut listener = Listener::new(self.listener, Port::Http).at_most(CONNECTIONS_MAX);
        loop {
            let arrival = listener.accept().await;
            let routes = routes.clone();
            // The timeout disconnects slow clients.
            tokio::spawn(timeout(CONNECTION_WAIT_MAX, async move {
                if let Some((stream, _file)) = arrival.http().await {
                    connection(stream, routes).await;
                }
            }));
        }
    }
}

async fn connection(stream: TcpStream, routes: Router) {
    let served = http1::Builder::new()
        .keep_alive(false)
        .max_buf_size(REQUEST_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(routes))
        .await;
    if let Err(error) = served {
        tracing::debug!(%error, "a connection to the HTTP port failed");
    }
}

fn routes(node: Receiver<Node>, mount: Option<Mount>, tls: Option<Tls>) -> Router {
    let scrape = scraper(node.clone(), mount.clone(), tls);
    let metrics = move |headers: HeaderMap| {
        let (kind, text) = negotiate(headers.get(ACCEPT).map(|it| it.as_bytes()), scrape());
        reply(StatusCode::OK, kind, text)
    };
    let health = move || match health(&node.borrow(), mount.as_ref()) {
        Ok(well) => line(StatusCode::OK, &well),
        Err(why) => line(StatusCode::SERVICE_UNAVAILABLE, &why),
    };
    let not_found = || line(StatusCode::NOT_FOUND, "not found; use /metrics or /health");
    let refusal = async || {
        let refusal = line(
            StatusCode::METHOD_NOT_ALLOWED,
            "this port is read-only; use GET or HEAD",
        );
        ([(ALLOW, "GET, HEAD")], refusal.await)
    };
    Router::new()
        .route("/metrics", get(metrics).fallback(refusal))
        .route("/health", get(health).fallback(refusal))
        .fallback_service(get(not_found).fallback(refusal))
}

fn health(node: &Node, mount: Option<&Mount>) -> Result<String, String> {
    if let Some(why) = failure(node, mount) {
        return Err(why);
    }
    if let Some(age) = mount.and_then(Mount::paused_for) {
        return Err(format!(
            "paused: programs have been waiting {} s for a leader to renew the lease; check dlm status",
            age.as_secs()
        ));
    }
    match (stall(node), disk_hang(node)) {
        (None, None) => Ok("well".into()),
        // Report success, or a liveness probe could restart the node during a multipath failover, and lose its changes.
        (None, Some(hang)) => Ok(format!("slow: {hang}")),
        (Some(_), Some(hang)) => Err(format!("stalled: {hang}; check the paths to the disk")),
        (Some(stall), None) => Err(stall),
    }
}

fn line(status: StatusCode, text: &str) -> Ready<Response> {
    reply(status, TEXT_TYPE, format!("{text}\n"))
}

fn reply(status: StatusCode, kind: &'static str, text: String) -> Ready<Response> {
    let headers = [(CONTENT_TYPE, kind), (CACHE_CONTROL, "no-store")];
    ready((status, headers, text).into_response())
}
