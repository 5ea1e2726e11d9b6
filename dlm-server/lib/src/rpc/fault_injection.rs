//! The gRPC service with which tests inject and heal (remove) network faults, on this lock server and the others. The
//! faults are applied by *gates*, which wrap the server's connections.

use std::sync::Arc;
use std::time::Duration;

use dlm_core::ServerId;
use dlm_core::cluster::Endpoint;
use glockwork_proto::fault_injection::{Healing, Injection, Member, Missed};
use glockwork_proto::wire::fault_client::FaultClient;
use glockwork_proto::{WireError, convert, render, wire};
use thiserror::Error;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::{Code, Request, Response, Status};
use tracing::warn;

use super::context::ServiceContext;
use crate::gate::{FaultsFull, Gates};
use crate::runtime::Channels;

/// The timeout for forwarding a fault to a server, which may be stopped or behind a real partition. Connecting and
/// getting a reply normally take about 2 ms.
const FORWARD_WAIT_MAX: Duration = Duration::from_secs(2);

/// `glockwork.v1.Fault`.
#[derive(Debug)]
pub(crate) struct FaultService(pub(crate) Arc<ServiceContext>);

/// Why a fault is not injected.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
enum FaultError {
    #[error("faults are not allowed here; start the server with --allow-faults, for tests only")]
    NotAllowed,
    #[error("there is no server {}; the servers are {servers}", server.0)]
    NoSuchServer { server: ServerId, servers: String },
    #[error(transparent)]
    Full(#[from] FaultsFull),
    #[error(transparent)]
    Wire(#[from] WireError),
}

impl From<FaultError> for Status {
    fn from(error: FaultError) -> Self {
        let code = match error {
            FaultError::NotAllowed => Code::FailedPrecondition,
            FaultError::NoSuchServer { .. } => Code::NotFound,
            FaultError::Full(_) => Code::ResourceExhausted,
            FaultError::Wire(_) => Code::InvalidArgument,
        };
        Self::new(code, error.to_string())
    }
}

impl FaultService {
    fn allowed(&self) -> Result<&Gates, FaultError> {
        let gates = &self.0.channels.gates;
        gates
            .allowed()
            .then_some(gates)
            .ok_or(FaultError::NotAllowed)
    }

    /// Checks the caller's permission. For a forwarded request, the first server has checked the original caller.
    fn check_caller<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let caller = self.0.caller(request)?;
        let server = caller.server();
        server.or_else(|_| caller.operator("inject faults"))?;
        Ok(())
    }

    /// Rejects a server that is not in the cluster, because a fault on its link would have no effect.
    fn check_member(&self, member: &Member) -> Result<(), FaultError> {
        let Member::Server(server) = *member else {
            return Ok(());
        };
        let mut servers = vec![self.0.server];
        servers.extend(self.0.others.borrow().iter().map(|(other, _)| *other));
        if servers.contains(&server) {
            return Ok(());
        }
        servers.sort_unstable();
        let servers: Vec<String> = servers.iter().map(|one| one.0.to_string()).collect();
        let servers = servers.join(", ");
        Err(FaultError::NoSuchServer { server, servers })
    }

    /// Forwards a request to all other servers at once, and returns the servers that did not accept it.
    async fn forward(&self, request: &Forwarded) -> Vec<Missed> {
        let others = self.0.others.borrow().clone();
        let mut asking = JoinSet::new();
        for (server, endpoint) in others {
            let request = request.clone();
            // Use a new connection without a gate, so that no injected fault blocks the request.
            let channels = self.0.channels.clone();
            asking.spawn(async move {
                let passed = timeout(FORWARD_WAIT_MAX, request.send(&channels, &endpoint)).await;
                let late = Err(format!("no reply within {} s", FORWARD_WAIT_MAX.as_secs()));
                let why = passed.unwrap_or(late).err()?;
                Some(Missed { server, why })
            });
        }
        let mut missed: Vec<Missed> = asking.join_all().await.into_iter().flatten().collect();
        missed.sort_unstable_by_key(|missed| missed.server);
        for Missed { server, why } in &missed {
            warn!(target: "dlm_server::rpc::fault", server = server.0, why, "cannot forward a fault to a server");
        }
        missed
    }
}

/// A request that is forwarded to the other servers.
#[derive(Clone, Debug)]
enum Forwarded {
    Inject(Injection),
    Heal(Healing),
}

impl Forwarded {
    async fn send(self, channels: &Channels, to: &Endpoint) -> Result<(), String> {
        let channel = channels.connect_to_any(to).await;
        let channel = channel.map_err(|why| format!("cannot reach it: {why}"))?;
        let mut client = FaultClient::new(channel);
        let reply = match self {
            Self::Inject(injection) => client.inject(render::inject_fault(&injection)).await,
            Self::Heal(healing) => client.heal(render::heal_faults(&healing)).await,
        };
        reply
            .map(drop)
            .map_err(|status| status.message().to_owned())
    }
}

#[tonic::async_trait]
impl wire::fault_server::Fault for FaultService {
    async fn inject(
        &self,
        request: Request<wire::InjectFaultRequest>,
    ) -> Result<Response<wire::FaultReply>, Status> {
        self.check_caller(&request)?;
        let gates = self.allowed()?;
        let mut injection =
            convert::inject_fault(request.into_inner()).map_err(FaultError::from)?;
        let forwards = !injection.here_only;
        if forwards {
            self.check_member(&injection.from)?;
            self.check_member(&injection.to)?;
        }
        injection.here_only = true;
        gates.inject(injection.clone()).map_err(FaultError::from)?;
        let missed = if forwards {
            self.forward(&Forwarded::Inject(injection)).await
        } else {
            Vec::new()
        };
        Ok(Response::new(render::faults_missed(missed)))
    }

    async fn list(
        &self,
        request: Request<wire::ListFaultsRequest>,
    ) -> Result<Response<wire::ListFaultsReply>, Status> {
        self.0.caller(&request)?.check_look()?;
        let gates = self.allowed()?;
        Ok(Response::new(render::active_faults(&gates.list())))
    }

    async fn heal(
        &self,
        request: Request<wire::HealFaultsRequest>,
    ) -> Result<Response<wire::FaultReply>, Status> {
        self.check_caller(&request)?;
        let gates = self.allowed()?;
        let mut healing = convert::heal_faults(request.into_inner()).map_err(FaultError::from)?;
        let forwards = !healing.here_only;
        healing.here_only = true;
        gates.heal(healing.clone());
        let missed = if forwards {
            self.forward(&Forwarded::Heal(healing)).await
        } else {
            Vec::new()
        };
        Ok(Response::new(render::faults_missed(missed)))
    }
}
