//! Fetches the status of a cluster of lock servers, and sends an operator's changes to it. Any server may be contacted;
//! the leader decides.
//!
//! A *slot* is a shard of the resources, with one server as its master. A lockspace's *protection* is the means that
//! keeps its dead sessions from writing, such as a fence command.

use std::time::Duration;

use dlm_locks::Servers;
use glockwork_proto::cluster::CallOutcome;
use glockwork_proto::internal::relay;
use glockwork_proto::wire::cluster_client::ClusterClient;
use glockwork_proto::{convert, wire};
use glockwork_views::ClusterStatus;
use glockwork_views::protection::{self, AGENTS_KEY, FENCING_SERVERS_KEY, Guard, Protection};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::{ANSWER_WAIT_MAX, ClusterSession, InspectError, answer, channel, unreadable};

/// The pause before a retry if the contacted server knows of no leader.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// How long a server that is probably down may delay the status.
const ABSENT_WAIT_MAX: Duration = Duration::from_millis(500);

/// Fetches the cluster's status from any of its servers.
///
/// # Errors
/// [`InspectError`]; [`InspectError::Unknown`] if the server has no cluster service.
pub async fn cluster(servers: &Servers) -> Result<ClusterStatus, InspectError> {
    Ok(overview(servers).await?.status)
}

/// Returns whether the leader says that it has a fence command.
///
/// # Errors
/// As [`cluster`].
pub async fn has_fence_command(servers: &Servers) -> Result<bool, InspectError> {
    let (endpoint, channel) = channel(servers).await?;
    let mut client = ClusterClient::new(channel);
    let asking = client.status(wire::ClusterStatusRequest::default());
    Ok(answer(&endpoint, asking).await?.fence_command)
}

/// A cluster's status, with each lockspace's protection and the servers' warnings.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Overview {
    /// The servers, sessions and slots.
    pub status: ClusterStatus,
    /// What protects each lockspace.
    pub protection: Vec<Protection>,
    /// A sentence for each setting that should be equal on all servers, and is not.
    pub disagreements: Vec<String>,
    /// What the operator should attend to on each server, such as a certificate that expires soon.
    pub warnings: Vec<String>,
    /// Whether the leader has a fence command or fence agents.
    pub has_fence_command: bool,
}

/// Works like [`cluster`], and also says what protects each lockspace and compares the servers' settings.
///
/// # Errors
/// As [`cluster`].
pub async fn overview(servers: &Servers) -> Result<Overview, InspectError> {
    let (endpoint, channel) = channel(servers).await?;
    let mut client = ClusterClient::new(channel);
    let asking = async {
        let response = client.status(wire::ClusterStatusRequest::default()).await?;
        Ok(Response::new(response.into_parts()))
    };
    let (metadata, reply, _) = answer(&endpoint, asking).await?;
    let agents = metadata
        .get(AGENTS_KEY)
        .and_then(|value| value.to_str().ok());
    let mut protection = protection::of(&reply, agents);
    if metadata.contains_key(FENCING_SERVERS_KEY) {
        // Some server has a fence command, so even a leader without a fence command does not rely on the lease alone to
        // protect a volume.
        let lockspaces = reply.state.iter().flat_map(|state| &state.lockspaces);
        for (one, lockspace) in protection.iter_mut().zip(lockspaces) {
            if lockspace.options.is_some_and(|options| options.replayed) {
                one.by = one.by.max(Guard::Operator);
            }
        }
    }
    let disagreements = ClusterStatus::disagreements(&reply);
    let warnings = ClusterStatus::warnings(&reply);
    let has_fence_command = reply.fence_command;
    let status = ClusterStatus::try_from(reply).map_err(|why| unreadable(&endpoint, why))?;
    Ok(Overview {
        status,
        protection,
        disagreements,
        warnings,
        has_fence_command,
    })
}

impl Overview {
    /// Adds the warnings of the servers that the cluster has not heard from, if this host can reach them.
    #[doc(hidden)]
    pub async fn ask_absent_servers(&mut self, servers: &Servers) {
        let absent = self
            .status
            .servers
            .iter()
            .filter(|one| one.report.is_none());
        let asking = JoinSet::from_iter(absent.map(|one| {
            let server = with_endpoint(servers, &one.peer_endpoint);
            timeout(ABSENT_WAIT_MAX, async move {
                let mut client = ClusterClient::new(channel(&server).await.ok()?.1);
                client
                    .status(wire::ClusterStatusRequest { local: true })
                    .await
                    .ok()
            })
        }));
        for reply in asking.join_all().await.into_iter().flatten().flatten() {
            let mut more = ClusterStatus::warnings(reply.get_ref());
            more.retain(|line| !self.warnings.contains(line));
            self.warnings.extend(more);
        }
    }
}

/// Declares a session dead. It keeps its locks until it is fenced.
///
/// # Errors
/// [`InspectError`].
pub async fn evict(servers: &Servers, session: u64) -> Result<(), InspectError> {
    call_leader(servers, |mut client| async move {
        client.evict(wire::EvictRequest { session }).await
    })
    .await
}

/// Confirms that a dead session can no longer write, in place of its fence. **If that is untrue, two nodes may write
/// to the same place at once.**
///
/// # Errors
/// [`InspectError`].
pub async fn confirm_fence(servers: &Servers, session: u64) -> Result<(), InspectError> {
    call_leader(servers, |mut client| async move {
        let request = wire::ConfirmFenceRequest { session };
        client.confirm_fence(request).await
    })
    .await
}

/// Works like [`confirm_fence`], but also succeeds if the session has already been fenced.
///
/// # Errors
/// [`InspectError`].
#[doc(hidden)]
pub async fn confirm_unless_fenced(servers: &Servers, session: u64) -> Result<(), InspectError> {
    let Err(error) = confirm_fence(servers, session).await else {
        return Ok(());
    };
    let is_unfenced = |one: &ClusterSession| one.session == session && !one.is_fenced();
    match cluster(servers).await {
        Ok(now) if now.leader.is_some() && !now.sessions.iter().any(is_unfenced) => Ok(()),
        _ => Err(error),
    }
}

/// Adds the server at `peer_endpoint`, which must have been started with `--join`. Returns once the change is
/// committed. The change completes later, when the new server has received the log.
///
/// # Errors
/// [`InspectError`].
pub async fn add_server(
    servers: &Servers,
    server: u64,
    peer_endpoint: &str,
) -> Result<(), InspectError> {
    call_leader(servers, |mut client| {
        let request = wire::AddServerRequest {
            server,
            peer_endpoint: peer_endpoint.to_owned(),
            ..wire::AddServerRequest::default()
        };
        async move { client.add_server(request).await }
    })
    .await
}

/// Removes a server. Returns once the change is committed. The change completes later, when the server's slots have
/// moved to the others.
///
/// # Errors
/// [`InspectError`].
pub async fn remove_server(servers: &Servers, server: u64) -> Result<(), InspectError> {
    call_leader(servers, |mut client| async move {
        let request = wire::RemoveServerRequest { server };
        client.remove_server(request).await
    })
    .await
}

/// Retries a request until the leader has replied.
async fn call_leader<F>(
    servers: &Servers,
    ask: impl Fn(ClusterClient<Channel>) -> F,
) -> Result<(), InspectError>
where
    F: Future<Output = Result<Response<wire::PlainReply>, Status>>,
{
    let until = Instant::now() + ANSWER_WAIT_MAX;
    let (mut target, mut detour) = (servers.clone(), None);
    loop {
        // The named leader may be gone. In that case the other servers know its successor.
        let (endpoint, channel) = match (channel(&target).await, detour.take()) {
            (Err(_), detour) if Instant::now() < until => {
                // Alternatively, only this host cannot reach the leader, and the server that named the leader can relay
                // the request.
                if let Some((endpoint, client)) = detour
                    && let Ok(Ok(reply)) = timeout_at(until, ask(client)).await
                {
                    match convert::plain_reply(reply.into_inner()) {
                        Ok(CallOutcome::Done(())) => return Ok(()),
                        Ok(CallOutcome::Refused(why)) => {
                            return Err(InspectError::Refused {
                                endpoint,
                                why: why.to_string(),
                            });
                        }
                        Ok(CallOutcome::Leader(_)) | Err(_) => {}
                    }
                }
                target = servers.clone();
                sleep(ASK_AGAIN).await;
                continue;
            }
            (reached, _) => reached?,
        };
        let reply = answer(&endpoint, ask(ClusterClient::new(channel.clone()))).await?;
        let reply = convert::plain_reply(reply).map_err(|why| unreadable(&endpoint, why))?;
        match reply {
            CallOutcome::Done(()) => return Ok(()),
            CallOutcome::Refused(why) => {
                let why = why.to_string();
                return Err(InspectError::Refused { endpoint, why });
            }
            CallOutcome::Leader(_) if Instant::now() >= until => {
                let why =
                    "the cluster has no leader; start more servers, or check the network".into();
                return Err(InspectError::Refused { endpoint, why });
            }
            CallOutcome::Leader(Some(leader)) => {
                target = with_endpoint(servers, leader.as_str());
                detour = Some((
                    endpoint,
                    ClusterClient::with_origin(channel, relay::origin(&leader, "")),
                ));
            }
            CallOutcome::Leader(None) => {
                target = servers.clone();
                sleep(ASK_AGAIN).await;
            }
        }
    }
}

/// Addresses `endpoint` with the connection settings of `servers`.
pub(crate) fn with_endpoint(servers: &Servers, endpoint: &str) -> Servers {
    match Servers::parse(endpoint) {
        Ok(one) => dlm_locks::internal::only(servers, &one.endpoints()[0]),
        Err(_) => servers.clone(),
    }
}
