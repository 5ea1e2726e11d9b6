//! Accepts HTTP connections and limits their number, duration and request size, which `axum::serve` cannot do.
//!
//! A connection carries one request and is closed after [`CONNECTION_WAIT_MAX`] at the latest. Event listeners are
//! exempt, but they can take only half of the connections and are dropped if they stop reading.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use glockwork_net::{Arrival, Listener, Port};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tracing::debug;

use super::live::{LISTENERS_MAX, Visit};
use super::{Site, live, routes};
use crate::inspect::Look;

/// Leaves as many connections for requests as for listeners. A browser opens six at most, and Prometheus one.
const CONNECTIONS_MAX: usize = 2 * LISTENERS_MAX;

/// The time limit for a connection other than a listener's. The slowest response is a graph with a server missing.
const CONNECTION_WAIT_MAX: Duration = Duration::from_secs(10);

/// The most bytes of a request. The longest path is one with a resource's name in it.
const REQUEST_BYTES_MAX: usize = 16 << 10;

/// The most headers of a request; a browser sends about fifteen.
const HEADERS_MAX: usize = 64;

/// Serves HTTP until the future is dropped.
pub async fn serve<L: Look>(listener: TcpListener, site: Site<L>) {
    let mut listener = Listener::new(listener, Port::Http);
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let router = routes::router(site.clone());
    let answering = async {
        // Dropping the set ends all connections.
        let mut visitors = JoinSet::new();
        loop {
            while visitors.try_join_next().is_some() {}
            let place = Arc::clone(&places).acquire_owned().await;
            let place = place.expect("nobody closes it");
            let (arrival, router) = (listener.accept().await, router.clone());
            visitors.spawn(async move {
                let _place = place;
                connection(arrival, router).await;
            });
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

async fn connection(arrival: Arrival, router: Router) {
    let visit = Arc::new(Visit::default());
    let service = service_fn(|mut request| {
        request.extensions_mut().insert(Arc::clone(&visit));
        routes::respond(router.clone(), request)
    });
    let served = async {
        let Some((stream, _file)) = arrival.http().await else {
            return Ok(());
        };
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
        () = visit.over(CONNECTION_WAIT_MAX) => {}
    }
}
