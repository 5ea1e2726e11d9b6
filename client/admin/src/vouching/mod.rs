//! Vouches for sessions that have provably stopped writing, so that they need no fence. To vouch is to send the cluster
//! an *attestation*: the session's id and nonce. docs/restarts.md lists the proofs, such as a reboot. A *recorded*
//! session is one that this host has noted in a file. A node's *predecessor* is its session from before a restart.
//!
//! The cluster trusts an attestation from any client that knows the session's nonce, and releases the session's locks.
//! **A false attestation corrupts data**, whereas a missing one only costs a fence. So this module sends none after an
//! error or if there is any doubt.

mod machine;
mod record;

use std::fs;
use std::time::{Duration, Instant};

use dlm_core::visible;
use dlm_locks::internal::{self, Attest, Terms};
use dlm_locks::{Client, CommandRefusal, ConnectError, ConnectOptions, Guard, Mode};
use dlm_locks::{Servers, SessionId};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use self::record::StoppedSession;
pub use self::record::{FOLDER_VARIABLE, Record, Writer};
use crate::inspect::{self, ClusterSession, ClusterStatus, Resource};
use crate::nodes::nodes_lockspace;

/// The pause between two polls of the cluster's status.
const PAUSE: Duration = Duration::from_millis(100);
/// The polling interval while a cluster has no leader. The next leader gives old sessions a new lease, which leaves
/// time to vouch for them.
const LEADER_PAUSE: Duration = Duration::from_millis(250);

/// A session is silent once it has missed its keepalives for a third of its lease, or for this long. That leaves the
/// rest of the lease for vouching before a fence begins.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// A session counts as alive if one leader has extended its lease this many times. An election alone extends it once.
const RENEWALS_MIN: u32 = 2;
/// How long to watch a session before giving up on whether it is alive or silent.
const WATCH_MAX: Duration = Duration::from_secs(30);

/// The name of the lock that a node holds to show that it has vouched for a predecessor.
const MARK: &str = "vouched";

/// Vouches for the recorded sessions that had the name in `options` and have stopped writing, and returns them. The
/// caller has just joined, so the cluster has a leader.
pub async fn for_former(options: &ConnectOptions) -> Vec<SessionId> {
    let found = spawn_blocking(record::list_stopped)
        .await
        .unwrap_or_default();
    let found = found.into_iter().filter(|one| one.belongs_to(options));
    let all = JoinSet::from_iter(found.map(|stopped| {
        let options = options.clone();
        async move { for_recorded(&options, &stopped).await }
    }));
    all.join_all().await.into_iter().flatten().collect()
}

/// Vouches for all recorded sessions that have stopped writing, each as soon as its cluster has a leader. Returns a
/// message for each session, which is an error if no leader has answered within `patience`.
pub async fn for_machine(patience: Duration) -> Vec<Result<String, String>> {
    let found = spawn_blocking(record::list_stopped)
        .await
        .unwrap_or_default();
    let all = JoinSet::from_iter(found.into_iter().map(|stopped| async move {
        let who = format!(
            "session {} of {}",
            stopped.attest.session.0,
            visible(stopped.name())
        );
        let options = stopped.options().map_err(|why| format!("{who}: {why}"))?;
        let began = Instant::now();
        while leaders_status(&options.servers).await.is_none() {
            if began.elapsed() >= patience {
                let servers = &options.servers;
                return Err(format!("{who}: no leader answers at {servers}; try --wait"));
            }
            sleep(LEADER_PAUSE).await;
        }
        Ok(match for_recorded(&options, &stopped).await {
            Some(_) => format!("{who} needs no fence"),
            None => format!("{who} is left to its cluster"),
        })
    }));
    all.join_all().await
}

async fn for_recorded(options: &ConnectOptions, stopped: &StoppedSession) -> Option<SessionId> {
    let session = stopped.attest.session;
    // A cloned machine with the same hardware id looks like a later boot, so check that the session is silent.
    let is_alive = match stopped.lease_before_reboot {
        Some(lease) => is_renewing(&options.servers, session, lease).await?,
        None => false,
    };
    let is_accepted = !is_alive && attest(options, stopped.attest).await.ok()?;
    // A refusal means that the session belongs to another cluster or certificate, whose owner still needs the record.
    if is_accepted || is_alive || options.servers.tls().is_none() {
        let _ = fs::remove_file(&stopped.path);
    }
    is_accepted.then_some(session)
}

/// Vouches for those of the `ended` sessions that the cluster still waits for. Returns false if no leader has answered.
pub async fn for_ended(options: &ConnectOptions, ended: &[Attest]) -> bool {
    let Some(status) = leaders_status(&options.servers).await else {
        return false;
    };
    for &one in ended {
        let is_awaited = find(&status, one.session).is_some_and(|it| it.state != "fenced");
        if is_awaited && attest(options, one).await.is_err() {
            return false;
        }
    }
    true
}

/// Ends a session that has stopped writing, and returns whether the cluster has learnt of the end within `patience`. It
/// also vouches for the session, because the closing message may be lost, refused, or impossible to send after the
/// session was abandoned.
pub async fn leave(client: Client, options: &ConnectOptions, patience: Duration) -> bool {
    let own = [internal::attestation(&client)];
    client.close().await;
    let trying = async {
        while !for_ended(options, &own).await {
            sleep(PAUSE).await;
        }
    };
    timeout(patience, trying).await.is_ok()
}

/// Sends an attestation by joining with a temporary session. Returns false if the cluster rejects the nonce.
async fn attest(options: &ConnectOptions, attest: Attest) -> Result<bool, ConnectError> {
    match internal::connect(options.clone(), Terms::default(), Some(attest)).await {
        Ok(client) => client.close().await,
        Err(ConnectError::Refused {
            why: CommandRefusal::NotYours,
            ..
        }) => return Ok(false),
        Err(error) => return Err(error),
    }
    Ok(true)
}

async fn leaders_status(servers: &Servers) -> Option<ClusterStatus> {
    let status = inspect::cluster(servers).await.ok();
    status.filter(|status| status.leader == Some(status.server))
}

fn find(status: &ClusterStatus, session: SessionId) -> Option<&ClusterSession> {
    status.sessions.iter().find(|one| one.session == session.0)
}

/// Returns whether a session renews its `lease`, or `None` if that is still unknown after `WATCH_MAX`.
async fn is_renewing(servers: &Servers, session: SessionId, lease: Duration) -> Option<bool> {
    let silent_below = lease - (lease / 3).min(SILENCE_MAX);
    let watching = async {
        let (mut last, mut renewals) = (None, 0);
        while renewals < RENEWALS_MIN {
            if let Some(status) = leaders_status(servers).await {
                let Some(live) = find(&status, session).filter(|it| it.state == "live") else {
                    return false;
                };
                let left = live.lease_left_us.map(Duration::from_micros);
                if left.is_some_and(|left| left < silent_below) {
                    return false;
                }
                renewals = match last.replace((status.server, left)) {
                    Some((leader, before)) if leader == status.server => {
                        renewals + u32::from(left > before)
                    }
                    _ => 0,
                };
            }
            sleep(PAUSE).await;
        }
        true
    };
    timeout(WATCH_MAX, watching).await.ok()
}

/// Shows, until the guard is dropped, that a node of the volume `lockspace` has vouched for a predecessor.
pub async fn mark(client: &Client, lockspace: &str) -> Option<Guard> {
    let nodes = client.lockspace(&nodes_lockspace(lockspace)).await.ok()?;
    nodes.lock(MARK, Mode::Nl).await.ok()
}

/// Returns whether the node of `session` is running and has vouched for a predecessor. If so, an operator who tries to
/// confirm this node's fence means the predecessor, which no longer needs one.
pub async fn has_vouched(servers: &Servers, session: SessionId) -> bool {
    let Some(status) = leaders_status(servers).await else {
        return false;
    };
    let is_mark = |one: &Resource| {
        one.object.name.as_bytes() == MARK.as_bytes()
            && one.locks.iter().any(|lock| lock.session == session.0)
    };
    let suffix = nodes_lockspace("");
    let mut open = find(&status, session)
        .into_iter()
        .flat_map(|it| &it.lockspaces);
    let Some(nodes) = open.find(|name| name.ends_with(&suffix)) else {
        return false;
    };
    let marks = inspect::search(servers, nodes, is_mark).await;
    let lease = Duration::from_micros(status.session_lease_us);
    marks.is_ok_and(|marks| !marks.is_empty())
        && is_renewing(servers, session, lease).await == Some(true)
}
