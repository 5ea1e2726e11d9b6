//! Accepts HTTP connections and limits their number, duration and request size, which `axum::serve` cannot do.
//!
//! The connections are for the lock server's status page and metrics. Each carries one request and is closed after
//! [`CONNECTION_WAIT_MAX`] at the latest. Listeners (browsers that receive server-sent events) are exempt, but they can
//! take only a part of the connections and are dropped if they stop reading.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use glockwork_net::{Arrival, Listener, Port};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tracing::debug;

use super::live::Connection;
use super::{Site, live, routes};
use crate::inspect::Look;

/// The limit on concurrent connections, in total. A browser opens six at most, and Prometheus one.
const CONNECTIONS_MAX: u64 = 256;

/// The time limit for a connection other than a listener's. The slowest response is the lock graph while a server
/// is unreachable.
const CONNECTION_WAIT_MAX: Duration = Duration::from_secs(10);

/// The maximum size of a request. The longest path is one with a resource's name in it.
const REQUEST_BYTES_MAX: usize = 16 << 10;

/// The maximum number of headers in a request; a browser sends about fifteen.
const HEADERS_MAX: usize = 64;

/// Serves HTTP until the future is dropped.
pub(crate) async fn serve<L: Look>(listener: TcpListener, site: Site<L>) {
    let mut listener = Listener::new(listener, Port::Http).at_most(CONNECTIONS_MAX);
    let router = routes::router(site.clone());
    let answering = async {
        // Dropping the set ends all connections.
        let mut tasks = JoinSet::new();
        loop {
            while tasks.try_join_next().is_some() {}
            let (arrival, router) = (listener.accept().await, router.clone());
            tasks.spawn(serve_socket(arrival, router));
        }
    };
    match &site {
        Site::Metrics(_) => answering.await,
        Site::Whole(whole) => tokio::select! {
            () = answering => {}
            () = live::update(&whole.data, &whole.live) => {}
        },
    }
}

async fn serve_socket(arrival: Arrival, router: Router) {
    let connection = Arc::new(Connection::default());
    let untrusted_user = arrival.untrusted_user();
    let served = async {
        let Some((stream, _file)) = arrival.http().await else {
            return Ok(());
        };
        let untrusted_user = untrusted_user.await;
        let service = service_fn(|mut request| {
            request.extensions_mut().insert(Arc::clone(&connection));
            routes::respond(router.clone(), request, untrusted_user)
        });
        http1::Builder::new()
            .keep_alive(false)
            .max_headers(HEADERS_MAX)
            .max_buf_size(REQUEST_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), service)
            .await
    };
    tokio::select! {
        served = served => {
            if let Err(error) = served {
                debug!(%error, "a connection to the HTTP port broke");
            }
        }
        () = connection.closed(CONNECTION_WAIT_MAX) => {}
    }
}
