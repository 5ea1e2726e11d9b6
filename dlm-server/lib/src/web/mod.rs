//! The server's HTTP port: a page with the cluster's status and its lock graph, the same data as JSON, and the metrics.
//! It is plain HTTP and read-only. An untrusted local user (`access/local_user.rs`) gets only `/health` and `/metrics`.
//!
//! | path | content |
//! |---|---|
//! | `/` | the complete page, which its script then keeps up to date |
//! | `/page.css`, `/page.js`, `/icon.svg` | the page's style sheet, script and icon; the page loads nothing else |
//! | `/graph.svg`, `/graph.json` | the lock graph; `?lockspace=NAME` limits it to one lockspace |
//! | `/status.json` | the cluster's part of `dlm status --json` |
//! | `/history` | the page with a resource's history (`?lockspace=NAME&name=NAME`); `&part` returns only the history |
//! | `/events` | server-sent events: the parts of the page that changed |
//! | `/health` | whether the server can grant locks: its loop responds, and it has its lease |
//! | `/metrics` | metrics for Prometheus |
//!
//! | file | purpose |
//! |---|---|
//! | `responder.rs` | connections and their limits |
//! | `routes.rs` | the axum router, its handlers and the security headers |
//! | `data.rs` | queries to the cluster |
//! | `page.rs`, `failures.rs`, `history.rs`, `tables.rs` | rendering and escaping HTML |
//! | `live.rs` | server-sent events |

mod data;
mod failures;
mod history;
mod live;
mod page;
mod responder;
mod routes;
mod tables;

use std::sync::Arc;

pub(crate) use responder::serve;

use crate::inspect::Look;
use crate::metrics::Metrics;
use data::PageData;
use live::Live;

/// The content of one HTTP port. Clones share their state.
#[derive(Debug)]
pub(crate) enum Site<L> {
    /// The metrics and nothing else.
    Metrics(Arc<Metrics>),
    /// All routes.
    Whole(Arc<Whole<L>>),
}

/// The state behind [`Site::Whole`].
#[derive(Debug)]
pub(crate) struct Whole<L> {
    metrics: Metrics,
    data: PageData<L>,
    live: Live,
}

impl<L: Look> Site<L> {
    /// Creates a site with all routes, which reads the server through `look`.
    #[must_use]
    pub(crate) fn whole(look: L, metrics: Metrics) -> Self {
        Self::Whole(Arc::new(Whole {
            data: PageData::new(look),
            live: Live::new(metrics.http.clone()),
            metrics,
        }))
    }

    fn metrics(&self) -> &Metrics {
        match self {
            Self::Metrics(metrics) => metrics,
            Self::Whole(whole) => &whole.metrics,
        }
    }
}

impl<L> Clone for Site<L> {
    fn clone(&self) -> Self {
        match self {
            Self::Metrics(metrics) => Self::Metrics(Arc::clone(metrics)),
            Self::Whole(whole) => Self::Whole(Arc::clone(whole)),
        }
    }
}
