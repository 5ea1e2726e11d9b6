//! Common code of the inspection requests: connects to a lock server, waits for its replies and classifies failures.

use std::error::Error as _;
use std::time::Duration;

use dlm_locks::error::{ConnectError, Tried, innermost, rpc_failure};
use dlm_locks::{Servers, internal};
use glockwork_proto::WireError;
use glockwork_proto::internal::CONNECTED;
use glockwork_proto::limits::GRAPH_REPLY_BYTES_MAX;
use glockwork_proto::wire::inspect_client::InspectClient;
use thiserror::Error;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};
use tonic_health::ServingStatus;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

/// The time limit for a reply. A server collects a lock graph within a second, even if nodes do not report.
pub const ANSWER_WAIT_MAX: Duration = Duration::from_secs(10);

/// How long a server has to respond to a health check before the next server is tried.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// Why a request to the cluster failed.
#[derive(Clone, Debug, Error)]
pub enum InspectError {
    /// No server could be reached.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The request timed out.
    #[error(
        "the lock server at {endpoint} did not respond within {} s; is it overloaded?",
        ANSWER_WAIT_MAX.as_secs()
    )]
    Late {
        /// The server's address.
        endpoint: String,
    },
    /// The peer does not support the request. It is another program, or a server of another version.
    #[error("the program at {endpoint} is not a lock server of this version ({why}); upgrade it")]
    Unknown {
        /// The server's address.
        endpoint: String,
        /// The server's error message.
        why: String,
    },
    /// The server refused the request.
    #[error("the lock server at {endpoint} says: {why}")]
    Refused {
        /// The server's address.
        endpoint: String,
        /// The server's error message.
        why: String,
    },
    /// The request names something that does not exist.
    #[error("the lock server at {endpoint} says: {why}")]
    NotFound {
        /// The server's address.
        endpoint: String,
        /// The server's error message.
        why: String,
    },
    /// The reply is malformed.
    #[error(
        "cannot decode the response from the lock server at {endpoint}: {why}; is it a newer version?"
    )]
    Answer {
        /// The server's address.
        endpoint: String,
        /// The decoding error.
        why: WireError,
    },
}

pub(super) async fn connect(
    servers: &Servers,
) -> Result<(String, InspectClient<Channel>), InspectError> {
    let (endpoint, channel) = channel(servers).await?;
    let client = InspectClient::new(channel);
    let client = client.max_decoding_message_size(GRAPH_REPLY_BYTES_MAX);
    Ok((endpoint, client))
}

/// Connects to a server, and returns its address too. Prefers the first server that can reach the other servers, and
/// then any server that is serving. The last resort is a server that does not respond (it is stopped or dying), or that
/// is waiting to be added to the cluster.
pub(crate) async fn channel(servers: &Servers) -> Result<(String, Channel), InspectError> {
    let mut tried = Vec::new();
    let (mut isolated, mut fallback) = (None, None);
    Box::pin(internal::survey(servers)).await?;
    for endpoint in servers.endpoints() {
        let transport = internal::transport(endpoint, servers.tls())?;
        let endpoint = String::from(endpoint.clone());
        let channel = match transport.connect().await {
            Ok(channel) => channel,
            Err(error) => {
                tried.push((endpoint, innermost(&error)));
                continue;
            }
        };
        match timeout(ANSWERS_WITHIN, is_serving(&channel, servers)).await {
            Ok(Ok(true)) if servers.endpoints().len() == 1 || is_connected(&channel).await => {
                return Ok((endpoint, channel));
            }
            Ok(Ok(true)) => isolated = isolated.or(Some((endpoint, channel))),
            Ok(Err(status)) => tried.push((endpoint, rpc_failure(&status))),
            Ok(Ok(false)) | Err(_) => fallback = fallback.or(Some((endpoint, channel))),
        }
    }
    if let Some(found) = isolated {
        return Ok(found);
    }
    if let Some((endpoint, channel)) = fallback {
        let checking = internal::check_server(&channel, servers);
        match timeout(ANSWER_WAIT_MAX, checking).await {
            Ok(Ok(())) => return Ok((endpoint, channel)),
            Ok(Err(status)) => tried.push((endpoint, rpc_failure(&status))),
            Err(_) => return Err(InspectError::Late { endpoint }),
        }
    }
    let tried = Tried(tried);
    Err(ConnectError::Unreachable { tried }.into())
}

/// Asks for a server's health. An error status from the server counts as serving, so that the request reports it.
async fn is_serving(channel: &Channel, servers: &Servers) -> Result<bool, Status> {
    internal::check_server(channel, servers).await?;
    let request = HealthCheckRequest::default();
    match HealthClient::new(channel.clone()).check(request).await {
        Ok(reply) => Ok(reply.get_ref().status == ServingStatus::Serving as i32),
        Err(status) if status.source().is_some() => Err(status),
        Err(_) => Ok(true),
    }
}

/// Returns false if a server reports that it lacks its lease or a link.
async fn is_connected(channel: &Channel) -> bool {
    let (mut client, service) = (HealthClient::new(channel.clone()), CONNECTED.into());
    let reply = timeout(ANSWERS_WITHIN, client.check(HealthCheckRequest { service })).await;
    reply.is_ok_and(|reply| {
        !reply.is_ok_and(|it| it.get_ref().status == ServingStatus::NotServing as i32)
    })
}

/// Waits for the next message of a stream. Returns `None` at its end.
pub(super) async fn next<T>(
    endpoint: &str,
    stream: &mut Streaming<T>,
) -> Result<Option<T>, InspectError> {
    let endpoint = endpoint.to_owned();
    match timeout(ANSWER_WAIT_MAX, stream.message()).await {
        Ok(Ok(message)) => Ok(message),
        Ok(Err(status)) => Err(refused(endpoint, &status)),
        Err(_) => Err(InspectError::Late { endpoint }),
    }
}

pub(crate) fn unreadable(endpoint: &str, why: WireError) -> InspectError {
    let endpoint = endpoint.into();
    InspectError::Answer { endpoint, why }
}

pub(crate) async fn answer<T>(
    endpoint: &str,
    asking: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, InspectError> {
    let endpoint = endpoint.to_owned();
    match timeout(ANSWER_WAIT_MAX, asking).await {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        // A status with a source comes from the transport, not from the server.
        Ok(Err(status)) if status.source().is_some() => {
            let tried = Tried(vec![(endpoint, rpc_failure(&status))]);
            Err(ConnectError::Unreachable { tried }.into())
        }
        Ok(Err(status)) => Err(refused(endpoint, &status)),
        Err(_) => Err(InspectError::Late { endpoint }),
    }
}

pub(super) fn refused(endpoint: String, status: &Status) -> InspectError {
    let why = status.message().to_owned();
    match status.code() {
        Code::NotFound if !why.is_empty() => InspectError::NotFound { endpoint, why },
        Code::ResourceExhausted
        | Code::Unavailable
        | Code::FailedPrecondition
        | Code::InvalidArgument
        | Code::PermissionDenied
            if !why.is_empty() =>
        {
            InspectError::Refused { endpoint, why }
        }
        code if why.is_empty() => InspectError::Unknown {
            endpoint,
            why: code.to_string(),
        },
        _ => InspectError::Unknown { endpoint, why },
    }
}
