//! A filesystem node's gRPC service `Diagnostics`, which records the node's glock events.

use std::sync::Arc;
use std::time::Duration;

use dlm_locks::glocks::Glocks;
use glockwork_proto::wire;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::rights::{AccessChecker, Right, check_node_caller};

/// How often a recording sends its events.
pub const TRACE_BATCH_EVERY: Duration = Duration::from_millis(250);

pub(super) struct DiagnosticsHandler {
    pub(super) glocks: Glocks,
    pub(super) checker: Option<Arc<AccessChecker>>,
}

#[tonic::async_trait]
impl wire::diagnostics_server::Diagnostics for DiagnosticsHandler {
    type TraceStream = ReceiverStream<Result<wire::TraceBatch, Status>>;

    async fn trace(
        &self,
        request: Request<wire::TraceRequest>,
    ) -> Result<Response<Self::TraceStream>, Status> {
        check_node_caller(self.checker.as_deref(), &request, Right::Orders).await?;
        let request = request.into_inner();
        let recording = self.glocks.record(request.length_us, request.events_max);
        let (sender, receiver) = mpsc::channel(1);
        tokio::spawn(async move {
            // Fetch a batch only when it can be sent, so that its time of sending is accurate.
            while let Ok(permit) = sender.reserve().await
                && let Some(batch) = recording.fetch()
            {
                permit.send(Ok(batch));
                sleep(TRACE_BATCH_EVERY).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}
