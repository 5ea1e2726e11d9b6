//! The client of a filesystem node's gRPC service: status, glocks, quotas, withdrawal, and test workloads.
//!
//! A *run* is one execution of a workload, in which tasks on several nodes read and write shared files. Progress is
//! counted in *intervals* of fixed length. Each task records what it wrote (`WorkloadLedger`), so that other nodes can
//! verify the files against this expected state.

use std::time::Duration;

use dlm_core::cluster::Endpoint;
use dlm_locks::Tls;
use dlm_locks::error::{ConnectError, rpc_failure};
use dlm_locks::internal;
use glockwork_proto::wire::diagnostics_client::DiagnosticsClient;
use glockwork_proto::wire::node_client::NodeClient;
use glockwork_proto::{WireError, wire};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Response, Status, Streaming};

use super::{
    Errors, NODE_MESSAGE_BYTES_MAX, NodeStatus, Quota, QuotaLimits, QuotaOwner, Report,
    StoreFailure, Workload, WorkloadLedger, decode, encode,
};

/// The time limit for quick requests.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// The time limit for writing or verifying a node's files. It allows for slow devices and lock contention.
const WORK_MAX: Duration = Duration::from_secs(120);

/// Why a request to a node failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum NodeCallError {
    /// The node's address is invalid.
    #[error(transparent)]
    Address(#[from] ConnectError),
    /// The connection failed.
    #[error("{node} at {address} cannot be reached: {why}")]
    Unreachable {
        /// The node's name.
        node: String,
        /// The address that was tried.
        address: String,
        /// The transport's error message.
        why: String,
    },
    /// The request timed out.
    #[error("{node} at {address} does not respond; is it stopped, or cut off from the network?")]
    Late {
        /// The node's name.
        node: String,
        /// The address that was tried.
        address: String,
    },
    /// The node returned an error.
    #[error("{node} says: {why}")]
    Refused {
        /// The node's name.
        node: String,
        /// The node's error message.
        why: String,
    },
    /// The reply is malformed.
    #[error("cannot decode the response from {node}: {why}; is it a newer version?")]
    Answer {
        /// The node's name.
        node: String,
        /// The decoding error.
        why: WireError,
    },
}

/// A client for one node. It is cheap to clone, connects on first use and reconnects after a failure.
#[derive(Clone, Debug)]
pub struct NodeHandle {
    name: String,
    address: String,
    client: NodeClient<Channel>,
    diagnostics: DiagnosticsClient<Channel>,
}

impl NodeHandle {
    /// Creates a client for the node `name` at `address` (`HOST:PORT`).
    ///
    /// # Errors
    /// [`NodeCallError::Address`].
    pub fn new(name: &str, address: &str, tls: Option<&Tls>) -> Result<Self, NodeCallError> {
        let endpoint = Endpoint::lossy(address);
        let channel = internal::transport(&endpoint, tls)?
            .any_name_on_loopback()
            .connect_lazy();
        let diagnostics = DiagnosticsClient::new(channel.clone())
            .max_decoding_message_size(NODE_MESSAGE_BYTES_MAX);
        let client = NodeClient::new(channel)
            .max_decoding_message_size(NODE_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(NODE_MESSAGE_BYTES_MAX);
        Ok(Self {
            name: name.to_owned(),
            address: address.to_owned(),
            client,
            diagnostics,
        })
    }

    /// Returns the node's name in the cluster.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the node's `HOST:PORT`.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Fetches the node's status.
    ///
    /// # Errors
    /// [`NodeCallError`] if the request fails.
    pub async fn status(&self) -> Result<NodeStatus, NodeCallError> {
        let mut client = self.client.clone();
        let asking = client.status(wire::NodeStatusRequest {});
        let reply = self.answer(ANSWER_MAX, asking).await?;
        decode::node_status(reply).map_err(|why| self.unreadable(why))
    }

    /// Makes the node record its glock events until the stream is dropped.
    #[doc(hidden)]
    pub async fn trace(
        &self,
        length_us: u64,
        events_max: u64,
    ) -> Result<Streaming<wire::TraceBatch>, NodeCallError> {
        let mut client = self.diagnostics.clone();
        let request = wire::TraceRequest {
            length_us,
            events_max,
        };
        self.answer(ANSWER_MAX, client.trace(request)).await
    }

    /// Makes the node write its part of the workload's files. Returns the errors found in them.
    ///
    /// # Errors
    /// See [`Self::status`].
    pub async fn prepare(&self, workload: &Workload) -> Result<Errors, NodeCallError> {
        let mut client = self.client.clone();
        let asking = client.prepare_workload(encode::workload(workload));
        let reply = self.answer(WORK_MAX, asking).await?;
        Ok(decode::workload_errors(reply.found))
    }

    /// Starts the prepared tasks. `length_us` overrides the duration that they were prepared with.
    ///
    /// # Errors
    /// See [`Self::status`].
    pub async fn start(&self, run: u64, length_us: Option<u64>) -> Result<(), NodeCallError> {
        let mut client = self.client.clone();
        let asking = client.start_workload(wire::StartWorkloadRequest { run, length_us });
        self.answer(ANSWER_MAX, asking).await.map(drop)
    }

    /// Streams the run's progress from interval `from` on, and then its result.
    ///
    /// # Errors
    /// See [`Self::status`].
    pub async fn watch(&self, run: u64, from: u64) -> Result<Reports, NodeCallError> {
        let mut client = self.client.clone();
        let asking = client.watch_workload(wire::WatchWorkloadRequest { run, from });
        let stream = self.answer(ANSWER_MAX, asking).await?;
        Ok(Reports {
            node: self.clone(),
            stream,
        })
    }

    /// Stops the tasks. With `interrupt`, also stops those that wait for locks.
    ///
    /// # Errors
    /// See [`Self::status`].
    pub async fn stop(&self, run: u64, interrupt: bool) -> Result<(), NodeCallError> {
        let mut client = self.client.clone();
        let asking = client.stop_workload(wire::StopWorkloadRequest { run, interrupt });
        self.answer(ANSWER_MAX, asking).await.map(drop)
    }

    /// Pauses the tasks at their next `event` during the next half second, or lets them continue. Returns whether a task
    /// is paused.
    ///
    /// # Errors
    /// See [`Self::status`].
    pub async fn trap(
        &self,
        run: u64,
        event: Option<super::IoEvent>,
    ) -> Result<bool, NodeCallError> {
        let (mut client, event) = (self.client.clone(), encode::io_event(event).into());
        let request = wire::TrapWorkloadRequest { run, event };
        let reply = self
            .answer(ANSWER_MAX, client.trap_workload(request))
            .await?;
        Ok(reply.caught)
    }

    /// Makes the node check what other nodes wrote. Returns the mismatches.
    ///
    /// # Errors
    /// See [`Self::status`].
    pub async fn verify(
        &self,
        run: u64,
        ledgers: Vec<WorkloadLedger>,
    ) -> Result<Errors, NodeCallError> {
        let mut client = self.client.clone();
        let ledgers = encode::ledgers(ledgers);
        let asking = client.verify_workload(wire::VerifyWorkloadRequest { run, ledgers });
        let reply = self.answer(WORK_MAX, asking).await?;
        Ok(decode::workload_errors(reply.found))
    }

    /// Fetches the node's glocks in the format of gfs2's debugfs file.
    ///
    /// # Errors
    /// See [`Self::status`].
    pub async fn glocks(&self) -> Result<String, NodeCallError> {
        let mut client = self.client.clone();
        let asking = client.glocks(wire::NodeGlocksRequest {});
        let mut pieces = self.answer(ANSWER_MAX, asking).await?;
        let mut text = String::new();
        while let Some(piece) = self.next(&mut pieces).await? {
            text.push_str(&piece.text);
        }
        Ok(text)
    }

    /// Fetches the limits and usage of users and groups, as far as this node knows them.
    ///
    /// # Errors
    /// See [`Self::status`].
    pub async fn quotas(&self) -> Result<Vec<Quota>, NodeCallError> {
        let mut client = self.client.clone();
        let mut quotas = Vec::new();
        let mut next = Some(0);
        while let Some(from) = next {
            let asking = client.quotas(wire::QuotasRequest { from });
            let page = decode::quotas(self.answer(ANSWER_MAX, asking).await?);
            quotas.extend(page.0);
            next = page.1;
        }
        Ok(quotas)
    }

    /// Sets a user's or group's limits on the volume, for all nodes.
    ///
    /// # Errors
    /// See [`Self::status`].
    pub async fn set_quota(
        &self,
        owner: QuotaOwner,
        limits: QuotaLimits,
    ) -> Result<(), NodeCallError> {
        let mut client = self.client.clone();
        let asking = client.set_quota(encode::quota_limits(owner, limits));
        self.answer(ANSWER_MAX, asking).await.map(drop)
    }

    /// Makes the node withdraw from its volume and exit.
    ///
    /// # Errors
    /// See [`Self::status`].
    pub async fn withdraw(&self, why: &str) -> Result<(), NodeCallError> {
        let mut client = self.client.clone();
        let why = why.to_owned();
        let asking = client.withdraw(wire::WithdrawRequest { why });
        self.answer(ANSWER_MAX, asking).await.map(drop)
    }

    /// Makes the node's storage fail, or work again.
    ///
    /// # Errors
    /// See [`Self::status`].
    pub async fn fail_store(&self, failure: StoreFailure) -> Result<(), NodeCallError> {
        let mut client = self.client.clone();
        let asking = client.fail_store(encode::store_failure(failure));
        self.answer(ANSWER_MAX, asking).await.map(drop)
    }

    async fn answer<T>(
        &self,
        within: Duration,
        asking: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, NodeCallError> {
        match timeout(within, asking).await {
            Ok(Ok(reply)) => Ok(reply.into_inner()),
            Ok(Err(status)) => Err(self.failed(&status)),
            Err(_) => Err(NodeCallError::Late {
                node: self.name.clone(),
                address: self.address.clone(),
            }),
        }
    }

    async fn next<T>(&self, stream: &mut Streaming<T>) -> Result<Option<T>, NodeCallError> {
        stream
            .message()
            .await
            .map_err(|status| self.failed(&status))
    }

    fn failed(&self, status: &Status) -> NodeCallError {
        let (node, why) = (self.name.clone(), rpc_failure(status));
        // Transport errors have a source. A status sent by the node has none.
        if std::error::Error::source(status).is_some() || status.code() == tonic::Code::Unavailable
        {
            let address = self.address.clone();
            NodeCallError::Unreachable { node, address, why }
        } else {
            NodeCallError::Refused { node, why }
        }
    }

    fn unreadable(&self, why: WireError) -> NodeCallError {
        let node = self.name.clone();
        NodeCallError::Answer { node, why }
    }
}

/// The stream of a node's reports during a workload.
#[derive(Debug)]
pub struct Reports {
    node: NodeHandle,
    stream: Streaming<wire::WorkloadReport>,
}

impl Reports {
    /// Waits for the next report. Returns `None` after the result.
    ///
    /// # Errors
    /// [`NodeCallError`] if the node is down or unreachable, or the report is malformed.
    pub async fn next(&mut self) -> Result<Option<Report>, NodeCallError> {
        let Some(report) = self.node.next(&mut self.stream).await? else {
            return Ok(None);
        };
        let report = decode::workload_report(report);
        report.map(Some).map_err(|why| self.node.unreadable(why))
    }
}
