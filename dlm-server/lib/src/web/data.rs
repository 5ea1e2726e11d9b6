//! Fetches the data for the lock server's status page. It uses the same services as clients do, so the page shows the
//! same data as `dlm`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use glockwork_proto::events::{Event, History};
use glockwork_proto::node::nodes_lockspace;
use glockwork_proto::wire::inspect_server::Inspect;
use glockwork_proto::{WireError, convert, wire};
use glockwork_views::ClusterStatus;
use glockwork_views::graph::part::LeftOut;
use glockwork_views::graph::{GraphSnapshot, Object};
use glockwork_views::internal::failures::Failures;
use glockwork_views::mounts::{self, FoundMount, Held};
use hyper::StatusCode;
use hyper::body::Bytes;
use thiserror::Error;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use tokio_stream::StreamExt;
use tonic::{Code, Request, Status};

use crate::aside::compute;
use crate::error::LookError;
use crate::inspect::{InspectService, Look, cluster_failures, cluster_status};
use crate::limits::EVENTS_SHOWN_MAX;
use crate::view::history::read;

/// The time limit for the server's loop to respond to a health check.
const HEALTH_WAIT_MAX: Duration = Duration::from_secs(1);

/// The time limit for listing the mounts, so that a slow listing does not delay the status.
const MOUNTS_WAIT_MAX: Duration = Duration::from_secs(2);

/// Why a request, or one part of the page, failed.
#[derive(Clone, Debug, Error)]
pub(super) enum PageError {
    #[error("{}", .0.message())]
    Refused(#[from] Status),
    #[error(transparent)]
    Look(#[from] LookError),
    #[error("cannot decode a reply: {0}; are the servers of different versions?")]
    Wire(#[from] WireError),
    #[error("{0} is not valid UTF-8")]
    NotText(&'static str),
    #[error("the server's loop did not respond within {} s", HEALTH_WAIT_MAX.as_secs())]
    Stuck,
    #[error("this server has no lease from a leader, and grants nothing; see dlm status")]
    NoLease,
}

impl PageError {
    pub(super) fn status(&self) -> StatusCode {
        let code = match self {
            Self::Refused(status) => status.code(),
            Self::Look(error) => Status::from(error.clone()).code(),
            Self::Wire(_) => Code::Internal,
            Self::NotText(_) => Code::InvalidArgument,
            Self::Stuck | Self::NoLease => Code::Unavailable,
        };
        match code {
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::InvalidArgument => StatusCode::BAD_REQUEST,
            Code::Unavailable | Code::ResourceExhausted => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }
}

pub(super) type Watched<L> = <InspectService<L> as Inspect>::WatchStream;

/// A graph, and what was omitted from it.
pub(super) type GraphResult = Result<(Arc<GraphSnapshot>, LeftOut), PageError>;

/// Each mount with its volume's name. `None` if they could not be listed.
pub(super) type Mounts = Option<Vec<(String, FoundMount)>>;

#[derive(Debug)]
pub(super) struct PageData<L> {
    look: L,
    service: InspectService<L>,
    graph: SharedQuery<String, GraphResult>,
    status: SharedQuery<(), Result<(ClusterStatus, Vec<String>), PageError>>,
    mounts: SharedQuery<(), Mounts>,
    failures: SharedQuery<(), Failures>,
    drawing: Mutex<()>,
}

impl<L: Look> PageData<L> {
    pub(super) fn new(look: L) -> Self {
        Self {
            service: InspectService::for_page(look.clone()),
            look,
            graph: SharedQuery::new(),
            status: SharedQuery::new(),
            mounts: SharedQuery::new(),
            failures: SharedQuery::new(),
            drawing: Mutex::new(()),
        }
    }

    /// Fetches a summary of the lock graph, of all lockspaces if the name is empty.
    pub(super) async fn graph(&self, lockspace: String) -> GraphResult {
        let look = async {
            let (reply, left_out) = self.service.summary(&lockspace).await?;
            Ok((Arc::new(reply.try_into()?), left_out))
        };
        self.graph.get(lockspace.clone(), look).await
    }

    /// Renders one graph at a time, without blocking requests for metrics and health.
    pub(super) async fn draw(&self, render: impl FnOnce() -> String) -> String {
        let _turn = self.drawing.lock().await;
        compute(render)
    }

    /// Fetches the cluster's status and warnings. Omits a fence command's output, which can contain a password.
    pub(super) async fn status(&self) -> Result<(ClusterStatus, Vec<String>), PageError> {
        let look = async {
            let mut reply =
                cluster_status(&self.look, wire::ClusterStatusRequest::default()).await?;
            for blocked in reply.blocked.iter_mut().filter(|one| one.failures > 0) {
                blocked.failure.clear();
            }
            let warnings = ClusterStatus::warnings(&reply);
            Ok((reply.try_into()?, warnings))
        };
        self.status.get((), look).await
    }

    /// Lists the sessions that have died. If this server cannot respond, the query for the status reports that.
    pub(super) async fn failures(&self) -> Failures {
        let look = async { cluster_failures(&self.look).await.unwrap_or_default() };
        self.failures.get((), look).await
    }

    /// Lists the mounts of all shared filesystems (volumes). Mounts announce themselves by holding locks in a volume's
    /// companion lockspace, `nodes_lockspace`.
    pub(super) async fn mounts(&self, status: &ClusterStatus) -> Mounts {
        let beside = nodes_lockspace("");
        let open = status.sessions.iter().flat_map(|one| &one.lockspaces);
        let volumes = BTreeSet::from_iter(open.filter_map(|name| name.strip_suffix(&beside)));
        let list = async {
            let mut all = Vec::new();
            for volume in volumes {
                let found = mounts::of(self.held(nodes_lockspace(volume)).await.ok()?);
                all.extend(found.into_iter().map(|mount| (volume.to_owned(), mount)));
            }
            Some(all)
        };
        let look = async { timeout(MOUNTS_WAIT_MAX, list).await.ok().flatten() };
        self.mounts.get((), look).await
    }

    /// Lists the names of the resources that each session has locked in a lockspace.
    async fn held(&self, lockspace: String) -> Result<Held, Status> {
        let (request, mut held) = (
            wire::LocksRequest {
                lockspace,
                local: false,
            },
            Held::new(),
        );
        let mut pages = self
            .service
            .locks(Request::new(request))
            .await?
            .into_inner();
        while let Some(page) = pages.next().await {
            for resource in page?.resources {
                for lock in resource.locks {
                    let names = held.entry((lock.session, lock.session_name)).or_default();
                    names.push(resource.name.to_vec());
                }
            }
        }
        Ok(held)
    }

    /// Fetches a resource's history from its master.
    pub(super) async fn history(&self, object: &Object) -> Result<History, PageError> {
        let request = wire::HistoryRequest {
            lockspace: object.lockspace.clone(),
            name: Bytes::copy_from_slice(object.name.as_bytes()),
            local: false,
        };
        let reply = self.service.history(Request::new(request)).await?;
        Ok(convert::history(reply.into_inner())?)
    }

    /// Fetches this server's latest events.
    pub(super) async fn recent(&self) -> Result<Vec<Event>, PageError> {
        let found = self.look.look(|machine, now| {
            let next = machine.history().next();
            let from = next.saturating_sub(EVENTS_SHOWN_MAX as u64).max(1);
            read(machine, now, from, EVENTS_SHOWN_MAX)
        });
        Ok(found.await?.into_events())
    }

    /// Subscribes to the events of all servers.
    pub(super) async fn watch(&self) -> Result<Watched<L>, PageError> {
        let request = wire::WatchRequest::default();
        Ok(self
            .service
            .watch(Request::new(request))
            .await?
            .into_inner())
    }

    /// Checks that the server belongs to a cluster and that its loop responds. Returns whether it has its lease.
    pub(super) async fn health(&self) -> Result<bool, PageError> {
        let looking = timeout(
            HEALTH_WAIT_MAX,
            self.look.look(|machine, now| machine.holds_lease(now)),
        );
        Ok(looking.await.map_err(|_| PageError::Stuck)??)
    }
}

/// Shares one query among concurrent identical requests, so that many visitors cause no more load on the cluster than a
/// single visitor. Holds the last query's start time, key and result.
#[derive(Debug)]
struct SharedQuery<Q, A>(Mutex<Option<(Instant, Q, A)>>);

impl<Q: PartialEq, A: Clone> SharedQuery<Q, A> {
    fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Returns the result of a query that began after this call, so that a visitor never gets stale state.
    async fn get(&self, question: Q, look: impl Future<Output = A>) -> A {
        let came = Instant::now();
        let mut last = self.0.lock().await;
        match &*last {
            Some((began, asked, answer)) if *began > came && *asked == question => answer.clone(),
            _ => last
                .insert((Instant::now(), question, look.await))
                .2
                .clone(),
        }
    }
}
