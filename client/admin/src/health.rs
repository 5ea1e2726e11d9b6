//! A client of the standard gRPC health service, which lock servers, nodes and container fencers provide.

use std::time::Duration;

use dlm_locks::error::{ConnectError, innermost, rpc_failure};
use dlm_locks::{Servers, internal};
use tokio::time::timeout;
use tonic::Code;
use tonic_health::ServingStatus;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

/// The health service gives no reason, so this text lists every reason for which our programs may not be serving.
const NOT_YET: &str = "it is not ready (a lock server may be stopping or still looking for its cluster, and a \
    container fencer may be unable to reach its engine); see its log";

/// Why a health check failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum HealthError {
    /// The address is invalid.
    #[error(transparent)]
    Address(#[from] ConnectError),
    /// The connection failed.
    #[error("cannot reach {at}: {why}")]
    Unreachable {
        /// The address that was checked.
        at: String,
        /// The transport's error message.
        why: String,
    },
    /// The check timed out.
    #[error("{at} did not respond within {} s; is it stopped?", within.as_secs_f64())]
    Late {
        /// The address that was checked.
        at: String,
        /// The time limit.
        within: Duration,
    },
    /// The program does not provide the service.
    #[error("{at} has no service \"{service}\"; omit --service to check all services")]
    NoService {
        /// The address that was checked.
        at: String,
        /// The requested service name.
        service: String,
    },
    /// The program responds but is not serving.
    #[error("{at} does not serve: {why}")]
    NotServing {
        /// The address that was checked.
        at: String,
        /// A description of its state.
        why: String,
    },
}

/// Checks that the program at the first address is serving. `service` names one of its gRPC services; an empty name
/// checks the whole program. If `at` names a cluster, a lock server must also belong to that cluster.
///
/// # Errors
/// [`HealthError`] if it is not serving.
pub async fn check(at: &Servers, service: &str, within: Duration) -> Result<(), HealthError> {
    let late = |_| HealthError::Late {
        at: at.to_string(),
        within,
    };
    timeout(within, try_check(at, service))
        .await
        .map_err(late)?
}

async fn try_check(servers: &Servers, service: &str) -> Result<(), HealthError> {
    let at = servers.to_string();
    let [endpoint, ..] = servers.endpoints() else {
        let why = "there is no address".into();
        return Err(HealthError::Unreachable { at, why });
    };
    let transport = internal::transport(endpoint, servers.tls())?;
    let channel = match transport.establish().await {
        Ok(channel) => channel,
        Err(error) => {
            let why = innermost(&error);
            return Err(HealthError::Unreachable { at, why });
        }
    };
    let question = HealthCheckRequest {
        service: service.to_owned(),
    };
    match HealthClient::new(channel.clone()).check(question).await {
        Ok(reply) if reply.get_ref().status == ServingStatus::Serving as i32 => {
            match internal::check_server(&channel, servers).await {
                // A node or a container fencer has no service that tells the cluster's id.
                Err(status) if status.code() != Code::Unimplemented => {
                    let why = rpc_failure(&status);
                    Err(HealthError::NotServing { at, why })
                }
                _ => Ok(()),
            }
        }
        Ok(_) => {
            let why = NOT_YET.into();
            Err(HealthError::NotServing { at, why })
        }
        Err(status) if status.code() == Code::NotFound => Err(HealthError::NoService {
            at,
            service: service.to_owned(),
        }),
        Err(status) => Err(HealthError::NotServing {
            at,
            why: rpc_failure(&status),
        }),
    }
}
