//! A filesystem node's gRPC service, which passes each node command to an implementation of [`Orders`].
//!
//! Most commands control a *run*: one execution of a test workload, in which tasks on several nodes read and write
//! shared files. Progress is counted in *intervals* of fixed length. Each task records what it wrote in a
//! `WorkloadLedger`.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use dlm_locks::glocks::Glocks;
use dlm_locks::{Servers, Tls};
use glockwork_proto::wire::diagnostics_server::DiagnosticsServer;
use glockwork_proto::wire::node_server::{Node, NodeServer};
use glockwork_proto::{NODE_DESCRIPTORS, WireError, wire};
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::diagnostics::DiagnosticsHandler;
use super::{
    Errors, IoEvent, NODE_MESSAGE_BYTES_MAX, NodeStatus, Progress, QuotaLimits, QuotaOwner,
    QuotaPage, Report, StoreFailure, Workload, WorkloadLedger, WorkloadResult, decode, encode,
};
use crate::rights::{AccessChecker, Right, check_node_caller};
use crate::service::{ServiceSocket, reflection, standard_routes};

/// How often a watcher receives a progress report.
const REPORT_EVERY: Duration = Duration::from_millis(100);
/// The maximum number of intervals in one report. They cover two minutes.
const INTERVALS_MAX: usize = 1200;
/// The maximum length of one message of a glock dump, in characters.
const PIECE_CHARS_MAX: usize = 64 << 10;
/// The limit on dump pieces or reports queued for one reader.
const WAITING_MAX: usize = 4;

/// Why a node did not carry out a node command (an "order").
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OrderError {
    /// Another run is in progress.
    #[error("the node is busy with run {run}; stop that run, or wait until it ends")]
    Busy {
        /// The id of that run.
        run: u64,
    },
    /// The run has not been prepared.
    #[error("the node has no run {run}; prepare it first")]
    NoRun {
        /// The requested run's id.
        run: u64,
    },
    /// The command is not suitable for the volume.
    #[error("{0}")]
    Unfit(String),
    /// The node tried and failed.
    #[error("{0}")]
    Failed(String),
    /// The node was started without quotas.
    #[error("the node was started with --quota off; start it with --quota account or --quota on")]
    NoQuotas,
    /// The node was started without `--allow-faults`.
    #[error("the node was started without --allow-faults, so it refuses injected faults")]
    NotAllowed,
}

impl From<OrderError> for Status {
    fn from(error: OrderError) -> Self {
        let message = error.to_string();
        match error {
            OrderError::Busy { .. } | OrderError::NoQuotas | OrderError::NotAllowed => {
                Self::failed_precondition(message)
            }
            OrderError::NoRun { .. } => Self::not_found(message),
            OrderError::Unfit(_) => Self::invalid_argument(message),
            OrderError::Failed(_) => Self::internal(message),
        }
    }
}

/// Why a node's service failed.
#[derive(Debug, thiserror::Error)]
pub enum NodeServiceError {
    /// The socket could not be bound.
    #[error("cannot listen on {addr}: {source}; choose another address with --listen")]
    Listen {
        /// The requested address.
        addr: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// The TLS configuration is incomplete.
    #[error("cannot set up TLS for the node: {0}; check --tls-ca, --tls-cert and --tls-key")]
    Tls(String),
    /// The gRPC server failed.
    #[error("the listener for node commands failed: {0}; restart the node")]
    Broken(String),
}

/// The node commands ("orders") that a node carries out. Methods may block: each call runs on its own thread. They
/// return an `OrderError` if the node refuses or fails.
pub trait Orders: Send + Sync + 'static {
    /// Returns the node's status.
    fn status(&self) -> NodeStatus;

    /// Writes the node's part of the workload's files, and returns the errors found in them.
    fn prepare(&self, workload: Workload) -> Result<Errors, OrderError>;

    /// Starts the prepared tasks. `length_us` overrides the duration that they were prepared with.
    fn start(&self, run: u64, length_us: Option<u64>) -> Result<(), OrderError>;

    /// Returns the tasks' progress in at most `intervals_max` intervals, starting at interval `from`.
    fn progress(&self, run: u64, from: u64, intervals_max: usize) -> Result<Progress, OrderError>;

    /// Returns the run's result, or `None` if its tasks have not ended.
    fn result(&self, run: u64) -> Result<Option<WorkloadResult>, OrderError>;

    /// Stops the tasks. With `interrupt`, also stops those that wait for locks.
    fn stop(&self, run: u64, interrupt: bool) -> Result<(), OrderError>;

    /// Pauses the tasks at their next `event`, or lets them continue. Returns whether a task is paused.
    fn trap(&self, run: u64, event: Option<IoEvent>) -> Result<bool, OrderError>;

    /// Checks the files against the writes that other nodes' tasks recorded, and returns the mismatches.
    fn verify(&self, run: u64, ledgers: Vec<WorkloadLedger>) -> Result<Errors, OrderError>;

    /// Dumps the node's glocks in the format of gfs2's debugfs file.
    fn glocks(&self) -> String;

    /// Returns a page of at most [`super::QUOTAS_MAX`] quotas. `from` is 0 or the previous page's cursor.
    fn quotas(&self, from: u64) -> Result<QuotaPage, OrderError>;

    /// Sets a user's or group's limits on the volume.
    fn set_quota(&self, owner: QuotaOwner, limits: QuotaLimits) -> Result<(), OrderError>;

    /// Withdraws from the volume, after which the process should exit.
    fn withdraw(&self, why: &str);

    /// Makes the storage fail, or work again.
    fn fail_store(&self, failure: StoreFailure) -> Result<(), OrderError>;
}

/// A node's gRPC service, bound to a socket.
pub struct NodeService(ServiceSocket, Option<Glocks>);

impl std::fmt::Debug for NodeService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

impl NodeService {
    /// Binds the socket. Connections wait until [`Self::serve`] runs.
    ///
    /// # Errors
    /// [`NodeServiceError::Listen`].
    pub async fn bind(addr: SocketAddr) -> Result<Self, NodeServiceError> {
        let failed = |source| NodeServiceError::Listen { addr, source };
        Ok(Self(ServiceSocket::bind(addr).await.map_err(failed)?, None))
    }

    /// Checks TLS callers against these lock servers' access rules for the volume of `lockspace`. **Without this,
    /// anyone with a certificate from the authority may send node commands.**
    #[must_use]
    pub fn guarded_by(mut self, servers: &Servers, lockspace: &str) -> Self {
        self.0.checker = Some(AccessChecker::new(servers, lockspace));
        self
    }

    /// Also serves `glockwork.v1.Diagnostics`, which records the events of these glocks.
    #[must_use]
    pub fn with_diagnostics(mut self, glocks: Glocks) -> Self {
        self.1 = Some(glocks);
        self
    }

    /// Returns the bound address.
    #[must_use]
    pub const fn addr(&self) -> SocketAddr {
        self.0.addr
    }

    /// Serves node commands until the future is dropped. On loopback without TLS, every user may read the node's state,
    /// but only root and this process's user may change anything.
    ///
    /// # Errors
    /// [`NodeServiceError::Tls`], [`NodeServiceError::Broken`].
    pub async fn serve(
        self,
        orders: Arc<dyn Orders>,
        tls: Option<&Tls>,
    ) -> Result<(), NodeServiceError> {
        self.boxed(orders, tls).await
    }

    /// Keeps the gRPC server's code in this crate. Every crate that awaits an `async fn` compiles it again.
    fn boxed(
        self,
        orders: Arc<dyn Orders>,
        tls: Option<&Tls>,
    ) -> Pin<Box<dyn Future<Output = Result<(), NodeServiceError>> + Send + '_>> {
        Box::pin(self.take_orders(orders, tls))
    }

    async fn take_orders(
        self,
        orders: Arc<dyn Orders>,
        tls: Option<&Tls>,
    ) -> Result<(), NodeServiceError> {
        let (mut routes, health) = standard_routes(NODE_DESCRIPTORS);
        health.set_serving::<NodeServer<OrderHandler>>().await;
        let v1alpha = reflection(NODE_DESCRIPTORS).build_v1alpha();
        let v1alpha = v1alpha.expect("the build generates valid descriptors");
        let checker = self.0.checker(tls);
        if let Some(glocks) = self.1 {
            let checker = checker.clone();
            routes = routes.add_service(DiagnosticsServer::new(DiagnosticsHandler {
                glocks,
                checker,
            }));
        }
        let node = NodeServer::new(OrderHandler { orders, checker })
            .max_decoding_message_size(NODE_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(NODE_MESSAGE_BYTES_MAX);
        let routes = routes.add_service(node).add_service(v1alpha);
        self.0
            .serve(routes, tls, NodeServiceError::Tls, NodeServiceError::Broken)
            .await
    }
}

#[derive(Clone)]
struct OrderHandler {
    orders: Arc<dyn Orders>,
    checker: Option<Arc<AccessChecker>>,
}

impl OrderHandler {
    async fn check<T: Sync>(&self, request: &Request<T>, right: Right) -> Result<(), Status> {
        check_node_caller(self.checker.as_deref(), request, right).await
    }

    /// Runs a node command on a blocking thread.
    async fn run_order<T: Send + 'static>(
        &self,
        order: impl FnOnce(&dyn Orders) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let orders = Arc::clone(&self.orders);
        let running = tokio::task::spawn_blocking(move || order(&*orders));
        running
            .await
            .map_err(|error| Status::internal(error.to_string()))
    }
}

fn malformed(error: WireError) -> Status {
    Status::invalid_argument(error.to_string())
}

#[tonic::async_trait]
impl Node for OrderHandler {
    type GlocksStream = ReceiverStream<Result<wire::TextPiece, Status>>;
    type WatchWorkloadStream = ReceiverStream<Result<wire::WorkloadReport, Status>>;

    async fn status(
        &self,
        request: Request<wire::NodeStatusRequest>,
    ) -> Result<Response<wire::NodeStatusReply>, Status> {
        self.check(&request, Right::Look).await?;
        let status = self.run_order(|orders| orders.status()).await?;
        Ok(Response::new(encode::node_status(status)))
    }

    async fn glocks(
        &self,
        request: Request<wire::NodeGlocksRequest>,
    ) -> Result<Response<Self::GlocksStream>, Status> {
        self.check(&request, Right::Look).await?;
        let dump = self.run_order(|orders| orders.glocks()).await?;
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        tokio::spawn(async move {
            let mut rest = dump.as_str();
            while !rest.is_empty() {
                let end = rest.char_indices().nth(PIECE_CHARS_MAX);
                let (piece, left) = rest.split_at(end.map_or(rest.len(), |(at, _)| at));
                rest = left;
                let text = piece.to_owned();
                if sender.send(Ok(wire::TextPiece { text })).await.is_err() {
                    return;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn withdraw(
        &self,
        request: Request<wire::WithdrawRequest>,
    ) -> Result<Response<wire::WithdrawReply>, Status> {
        self.check(&request, Right::Orders).await?;
        let why = request.into_inner().why;
        self.run_order(move |orders| orders.withdraw(&why)).await?;
        Ok(Response::new(wire::WithdrawReply {}))
    }

    async fn fail_store(
        &self,
        request: Request<wire::FailStoreRequest>,
    ) -> Result<Response<wire::FailStoreReply>, Status> {
        self.check(&request, Right::Orders).await?;
        let failure = decode::store_failure(request.into_inner()).map_err(malformed)?;
        self.run_order(move |orders| orders.fail_store(failure))
            .await??;
        Ok(Response::new(wire::FailStoreReply {}))
    }

    async fn quotas(
        &self,
        request: Request<wire::QuotasRequest>,
    ) -> Result<Response<wire::QuotasReply>, Status> {
        self.check(&request, Right::Look).await?;
        let from = request.into_inner().from;
        let page = self.run_order(move |orders| orders.quotas(from)).await??;
        Ok(Response::new(encode::quotas(page)))
    }

    async fn set_quota(
        &self,
        request: Request<wire::SetQuotaRequest>,
    ) -> Result<Response<wire::SetQuotaReply>, Status> {
        self.check(&request, Right::Orders).await?;
        let (owner, limits) = decode::quota_limits(request.get_ref());
        let set = self.run_order(move |orders| orders.set_quota(owner, limits));
        set.await??;
        Ok(Response::new(wire::SetQuotaReply {}))
    }

    async fn prepare_workload(
        &self,
        request: Request<wire::Workload>,
    ) -> Result<Response<wire::PrepareWorkloadReply>, Status> {
        self.check(&request, Right::Orders).await?;
        let workload = decode::workload(&request.into_inner()).map_err(malformed)?;
        let found = self
            .run_order(move |orders| orders.prepare(workload))
            .await??;
        let found = Some(encode::workload_errors(found));
        Ok(Response::new(wire::PrepareWorkloadReply { found }))
    }

    async fn start_workload(
        &self,
        request: Request<wire::StartWorkloadRequest>,
    ) -> Result<Response<wire::StartWorkloadReply>, Status> {
        self.check(&request, Right::Orders).await?;
        let wire::StartWorkloadRequest { run, length_us } = request.into_inner();
        self.run_order(move |orders| orders.start(run, length_us))
            .await??;
        Ok(Response::new(wire::StartWorkloadReply {}))
    }

    async fn watch_workload(
        &self,
        request: Request<wire::WatchWorkloadRequest>,
    ) -> Result<Response<Self::WatchWorkloadStream>, Status> {
        self.check(&request, Right::Look).await?;
        let wire::WatchWorkloadRequest { run, from } = request.into_inner();
        // Fail the call itself, rather than the stream, if the run is unknown.
        self.run_order(move |orders| orders.progress(run, from, 0))
            .await??;
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        let handler = self.clone();
        tokio::spawn(async move {
            let mut from = from;
            loop {
                let (next, report) = match handler.report(run, from).await {
                    Ok(next_and_report) => next_and_report,
                    Err(status) => {
                        // Sending fails only if the reader has gone.
                        let _ = sender.send(Err(status)).await;
                        return;
                    }
                };
                let (is_full, ended) = match &report {
                    Report::Progress(progress) => (progress.ops.len() == INTERVALS_MAX, false),
                    Report::Ended(_) => (false, true),
                };
                let sent = sender.send(Ok(encode::workload_report(report))).await;
                if sent.is_err() || ended {
                    return;
                }
                from = next;
                if !is_full {
                    sleep(REPORT_EVERY).await;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn stop_workload(
        &self,
        request: Request<wire::StopWorkloadRequest>,
    ) -> Result<Response<wire::StopWorkloadReply>, Status> {
        self.check(&request, Right::Orders).await?;
        let wire::StopWorkloadRequest { run, interrupt } = request.into_inner();
        self.run_order(move |orders| orders.stop(run, interrupt))
            .await??;
        Ok(Response::new(wire::StopWorkloadReply {}))
    }

    async fn trap_workload(
        &self,
        request: Request<wire::TrapWorkloadRequest>,
    ) -> Result<Response<wire::TrapWorkloadReply>, Status> {
        self.check(&request, Right::Orders).await?;
        let wire::TrapWorkloadRequest { run, event } = request.into_inner();
        let event = decode::io_event(event).map_err(malformed)?;
        let caught = self.run_order(move |it| it.trap(run, event)).await??;
        Ok(Response::new(wire::TrapWorkloadReply { caught }))
    }

    async fn verify_workload(
        &self,
        request: Request<wire::VerifyWorkloadRequest>,
    ) -> Result<Response<wire::VerifyWorkloadReply>, Status> {
        self.check(&request, Right::Orders).await?;
        let wire::VerifyWorkloadRequest { run, ledgers } = request.into_inner();
        let ledgers = decode::ledgers(ledgers).map_err(malformed)?;
        let found = self
            .run_order(move |orders| orders.verify(run, ledgers))
            .await??;
        let found = Some(encode::workload_errors(found));
        Ok(Response::new(wire::VerifyWorkloadReply { found }))
    }
}

impl OrderHandler {
    /// Returns the next report's first interval, and the report from interval `from` on. The result comes only after
    /// all intervals have been reported.
    async fn report(&self, run: u64, from: u64) -> Result<(u64, Report), Status> {
        let running = self.run_order(move |orders| {
            // Read the result first, so that the intervals cover everything that it sums up.
            let result = orders.result(run)?;
            let progress = orders.progress(run, from, INTERVALS_MAX)?;
            Ok::<_, OrderError>((result, progress))
        });
        let (result, progress) = running.await??;
        match result {
            Some(result) if progress.ops.is_empty() => Ok((from, Report::Ended(Box::new(result)))),
            _ => {
                let next = progress.first + progress.ops.len() as u64;
                Ok((next, Report::Progress(progress)))
            }
        }
    }
}
