//! The gRPC service of the container fencer, which receives requests to kill a dead session's containers.
//!
//! Completed fences are remembered only in memory. If the container fencer restarts and the leader repeats a request,
//! it may stop a node that it has already fenced.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dlm_locks::{Servers, Tls};
use glockwork_proto::wire::fence_server::{Fence, FenceServer};
use glockwork_proto::{FENCE_DESCRIPTORS, convert, render, wire};
use tokio::time::sleep;
use tonic::{Request, Response, Status};
use tonic_health::server::HealthReporter;

use super::agent::{Agent, FenceError};
use super::engine::EngineError;
use crate::rights::{AccessChecker, Right};
use crate::service::{ServiceSocket, standard_routes};

/// How often the fencer pings the container engine to update its health status.
const PING_INTERVAL: Duration = Duration::from_secs(2);

/// Why a container fencer's service failed.
#[derive(Debug, thiserror::Error)]
pub enum AgentServiceError {
    /// The socket could not be bound.
    #[error("cannot listen on {addr}: {source}; choose another address with --listen")]
    Listen {
        /// The requested address.
        addr: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// The TLS configuration is incomplete.
    #[error(
        "cannot set up TLS for the container fencer: {0}; check --tls-ca, --tls-cert and --tls-key"
    )]
    Tls(String),
    /// The gRPC server failed.
    #[error("the container fencer's listener failed: {0}; restart the fencer")]
    Broken(String),
}

/// A container fencer's gRPC service, bound to a socket.
#[derive(Debug)]
pub struct AgentService(ServiceSocket);

impl AgentService {
    /// Binds the socket. Connections wait until [`Self::serve`] runs.
    ///
    /// # Errors
    /// [`AgentServiceError::Listen`].
    pub async fn bind(addr: SocketAddr) -> Result<Self, AgentServiceError> {
        let failed = |source| AgentServiceError::Listen { addr, source };
        ServiceSocket::bind(addr).await.map(Self).map_err(failed)
    }

    /// Restricts fence requests over TLS to callers that present the certificate of one of these lock servers.
    /// **Without this, anyone with a certificate from the same authority can stop nodes.**
    #[must_use]
    pub fn guarded_by(mut self, servers: &Servers) -> Self {
        self.0.checker = Some(AccessChecker::new(servers, ""));
        self
    }

    /// Returns the bound address.
    #[must_use]
    pub const fn addr(&self) -> SocketAddr {
        self.0.addr
    }

    /// Serves fence requests until the future is dropped. The fencer is healthy while its container engine responds.
    ///
    /// # Errors
    /// [`AgentServiceError::Tls`], [`AgentServiceError::Broken`].
    pub async fn serve(self, agent: Agent, tls: Option<&Tls>) -> Result<(), AgentServiceError> {
        let (routes, health) = standard_routes(FENCE_DESCRIPTORS);
        let handler = FenceHandler(agent.clone(), self.0.checker(tls));
        let routes = routes.add_service(FenceServer::new(handler));
        tokio::select! {
            ended = self.0.serve(routes, tls, AgentServiceError::Tls, AgentServiceError::Broken) => ended,
            () = report_health(&health, &agent) => Ok(()),
        }
    }
}

/// Keeps the health status in line with whether the engine responds. Never returns.
async fn report_health(health: &HealthReporter, agent: &Agent) {
    loop {
        let status = match agent.engine().ping().await {
            Ok(()) => tonic_health::ServingStatus::Serving,
            Err(_) => tonic_health::ServingStatus::NotServing,
        };
        health.set_service_status("", status).await;
        let service = <FenceServer<FenceHandler> as tonic::server::NamedService>::NAME;
        health.set_service_status(service, status).await;
        sleep(PING_INTERVAL).await;
    }
}

/// The fencer, and the checker of callers' permissions, if any.
struct FenceHandler(Agent, Option<Arc<AccessChecker>>);

#[tonic::async_trait]
impl Fence for FenceHandler {
    async fn fence(
        &self,
        request: Request<wire::FenceRequest>,
    ) -> Result<Response<wire::FenceReply>, Status> {
        if let Some(checker) = &self.1 {
            checker.check(&request, Right::Fence).await?;
        }
        let order = convert::fence_order(request.into_inner());
        let order = order.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let answer = self.0.fence(&order).await?;
        Ok(Response::new(render::fence_answer(answer)))
    }
}

impl From<FenceError> for Status {
    fn from(error: FenceError) -> Self {
        let message = error.to_string();
        match error {
            FenceError::NoContainer { .. } => Self::not_found(message),
            FenceError::Busy => Self::resource_exhausted(message),
            FenceError::Stops
            | FenceError::Engine(EngineError::Unreachable { .. } | EngineError::Late { .. }) => {
                Self::unavailable(message)
            }
            FenceError::Engine(_) | FenceError::RunsOn { .. } => Self::failed_precondition(message),
        }
    }
}
