//! Access control for the gRPC services of filesystem nodes and container fencers.
//!
//! With TLS, the service asks the lock servers for the permissions of the caller's certificate, because their settings
//! files hold the only copy of the rules. Without TLS, it checks the Unix user of a caller on loopback. In this API, a
//! permission is called a [`Right`].

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dlm_core::cluster::Endpoint;
use glockwork_net::{ConnectInfo, user};
use glockwork_proto::wire::rights_client::RightsClient;
use glockwork_proto::wire::{CheckRightReply, CheckRightRequest};
use parking_lot::Mutex;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::server::TcpConnectInfo;
use tonic::{Request, Status};

pub use glockwork_proto::wire::check_right_request::Right;

use crate::inspect::InspectError;
use dlm_locks::error::{Tried, rpc_failure};
use dlm_locks::{Servers, internal};

/// The time limit for the servers' reply. It is shorter than the time that a node's caller waits for the node.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// How long a reply is cached, and so how long a permission remains in effect after its rule has been removed.
const CACHE_TIME: Duration = Duration::from_secs(5);

/// The cache is cleared when it reaches this many replies.
const CACHED_MAX: usize = 256;

/// How often a node or a container fencer refreshes its list of servers.
const REFRESH_EVERY: Duration = Duration::from_secs(60);

/// Fails if our own certificate lacks the permission `right`. An empty `lockspace` stands for any. A command with
/// several steps calls this first, so that its error names the permission that the last step needs. This enforces
/// nothing: if no server replies, it succeeds and leaves the error to the steps.
///
/// # Errors
/// [`InspectError::Refused`].
pub async fn require(servers: &Servers, right: Right, lockspace: &str) -> Result<(), InspectError> {
    if servers.tls().is_none() {
        return Ok(());
    }
    match ask_all(servers, &[], query(right, lockspace, &[])).await {
        Ok((endpoint, reply)) if !reply.granted => Err(InspectError::Refused {
            endpoint,
            why: reply.denial,
        }),
        _ => Ok(()),
    }
}

fn query(right: Right, lockspace: &str, certificate: &[u8]) -> CheckRightRequest {
    CheckRightRequest {
        right: right.into(),
        lockspace: lockspace.into(),
        certificate: certificate.to_vec().into(),
    }
}

/// Asks all servers at once, because fencing is needed when hosts are down. Returns the first reply, or all failures.
async fn ask_all(
    servers: &Servers,
    learned: &[Endpoint],
    request: CheckRightRequest,
) -> Result<(String, CheckRightReply), Vec<(String, Status)>> {
    let given = servers.endpoints();
    let mut asking = JoinSet::new();
    for endpoint in given
        .iter()
        .chain(learned.iter().filter(|one| !given.contains(one)))
    {
        let Ok(transport) = internal::transport(endpoint, servers.tls()) else {
            continue;
        };
        let (channel, servers, request) =
            (transport.connect_lazy(), servers.clone(), request.clone());
        let ask = async move {
            // A server of another cluster has other rules, or grants everything.
            internal::check_server(&channel, &servers).await?;
            RightsClient::new(channel).check(request).await
        };
        let endpoint = endpoint.to_string();
        asking.spawn(async move { (endpoint, timeout(ANSWER_MAX, ask).await) });
    }
    let mut failures = Vec::new();
    while let Some(Ok((endpoint, answer))) = asking.join_next().await {
        match answer.unwrap_or_else(|_| Err(Status::unavailable("it did not respond in time"))) {
            Ok(reply) => return Ok((endpoint, reply.into_inner())),
            Err(status) => failures.push((endpoint, status)),
        }
    }
    Err(failures)
}

/// Refuses a caller without a certificate on loopback, unless it is root or this process's user.
pub(crate) async fn require_trusted_user<T: Sync>(request: &Request<T>) -> Result<(), Status> {
    let connection = request.extensions().get::<ConnectInfo<TcpConnectInfo>>();
    if connection.is_some_and(|connection| connection.certificate.is_some()) {
        return Ok(());
    }
    let ends = connection.and_then(|it| it.socket.local_addr.zip(it.socket.remote_addr));
    let found = match ends {
        Some((local, remote)) if !user::is_on_loopback(local, remote) => return Ok(()),
        Some((local, remote)) => spawn_blocking(move || user::find(local, remote)).await,
        None => Ok(None),
    };
    let who = match found {
        Ok(Some(user)) if user::is_trusted(user) => return Ok(()),
        Ok(Some(user)) => format!("user {user}"),
        _ => "an unknown user".into(),
    };
    Err(Status::permission_denied(format!(
        "{who} may not send commands to this node; run the command as root or as the node's user, or set up TLS"
    )))
}

/// Checks the callers of a node or a container fencer. Refuses a caller whose permissions it cannot determine.
#[derive(Debug)]
pub(crate) struct AccessChecker {
    servers: Servers,
    lockspace: String,
    cache: Mutex<Cache>,
}

#[derive(Debug, Default)]
struct Cache {
    answers: HashMap<CheckRightRequest, (Instant, CheckRightReply)>,
    /// The servers named in the last reply. The configured list may be incomplete.
    servers: Vec<Endpoint>,
}

impl AccessChecker {
    pub(crate) fn new(servers: &Servers, lockspace: &str) -> Arc<Self> {
        Arc::new(Self {
            servers: servers.clone(),
            lockspace: lockspace.into(),
            cache: Mutex::default(),
        })
    }

    /// Refreshes the list of servers periodically. Warns if none replies, so that the operator knows before a caller is
    /// refused. Never returns.
    pub(crate) async fn refresh_servers(checker: Option<&Self>) {
        let Some(checker) = checker else {
            return std::future::pending().await;
        };
        let mut has_warned = false;
        loop {
            let failures = checker.answer(query(Right::Look, "", &[])).await.err();
            if let Some(failures) = failures.as_ref().filter(|_| !has_warned) {
                glockwork_net::log::warn(&no_answer_message(failures));
            }
            has_warned = failures.is_some();
            sleep(if has_warned {
                CACHE_TIME
            } else {
                REFRESH_EVERY
            })
            .await;
        }
    }

    pub(crate) async fn check<T: Sync>(
        &self,
        request: &Request<T>,
        right: Right,
    ) -> Result<(), Status> {
        let connection = request.extensions().get::<ConnectInfo<TcpConnectInfo>>();
        let certificate = connection.and_then(|connection| connection.certificate.as_deref());
        // A lock server without TLS would grant everything.
        let (Some(certificate), Some(_)) = (certificate, self.servers.tls()) else {
            return Err(Status::permission_denied(
                "permissions cannot be checked; also use TLS for the connection to the lock servers",
            ));
        };
        match self
            .answer(query(right, &self.lockspace, certificate))
            .await
        {
            Ok(reply) if reply.granted => Ok(()),
            Ok(reply) => Err(Status::permission_denied(reply.denial)),
            Err(failures) => Err(Status::failed_precondition(no_answer_message(&failures))),
        }
    }

    async fn answer(
        &self,
        query: CheckRightRequest,
    ) -> Result<CheckRightReply, Vec<(String, Status)>> {
        if let Some((at, reply)) = self.cache.lock().answers.get(&query)
            && at.elapsed() < CACHE_TIME
        {
            return Ok(reply.clone());
        }
        let learned = self.cache.lock().servers.clone();
        let (from, reply) = ask_all(&self.servers, &learned, query.clone()).await?;
        let mut cache = self.cache.lock();
        cache.servers = reply
            .endpoints
            .iter()
            .chain([&from])
            .map(|one| Endpoint::lossy(one))
            .collect();
        if cache.answers.len() >= CACHED_MAX {
            cache.answers.clear();
        }
        cache.answers.insert(query, (Instant::now(), reply.clone()));
        Ok(reply)
    }
}

fn no_answer_message(failures: &[(String, Status)]) -> String {
    let describe = |(at, status): &(String, Status)| (at.clone(), rpc_failure(status));
    let tried = Tried(failures.iter().map(describe).collect());
    // The advice comes first, since a server keeps only the start of its fence command's output.
    let advice = "give the fencer or node reachable --endpoints (GLOCKWORK_ENDPOINTS)";
    format!("no lock server replied to the access check; {advice}; asked {tried}")
}

/// Checks a caller of a node's services. Without TLS there is no `checker`: every user may then look, but only trusted
/// users may do more.
pub(crate) async fn check_node_caller<T: Sync>(
    checker: Option<&AccessChecker>,
    request: &Request<T>,
    right: Right,
) -> Result<(), Status> {
    match checker {
        Some(checker) => checker.check(request, right).await,
        None if right == Right::Look => Ok(()),
        None => require_trusted_user(request).await,
    }
}
