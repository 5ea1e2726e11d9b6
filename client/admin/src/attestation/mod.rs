//! Attests that dead sessions have stopped writing, so that they need no fence.
//!
//! The cluster keeps a dead session's locks until the session is fenced, because its host might still be writing. Often
//! the host itself can prove that the writes have stopped, for example because it has rebooted (docs/failures.md lists
//! the proofs). The host then sends an *attestation*, which consists of the session's ID and its secret nonce:
//!
//! 1. A node starts a session, and stores the ID and the nonce in a file on its host (`record.rs`).
//! 2. The host crashes and reboots.
//! 3. The restarted node finds the record of its former session, its *predecessor*. It waits until that session's lease
//!    has expired (`watch.rs`), and sends the attestation.
//!
//! The cluster trusts an attestation from any client that knows the nonce, and releases the session's locks. **A false
//! attestation corrupts data**, whereas a missing attestation only means that the session must be fenced. This module
//! therefore does not attest after an error, or if there is any doubt.

mod counter;
mod machine;
mod record;
mod watch;

use std::time::{Duration, Instant};

use dlm_core::visible;
use dlm_locks::internal::{self, Attest, Terms};
use dlm_locks::{Client, CommandRefusal, ConnectError, ConnectOptions, Guard, Mode};
use dlm_locks::{Servers, SessionId};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

pub use self::machine::machine_ids;
pub use self::record::{DIRECTORY_VARIABLE, Record, Writer};
use self::record::{FormerSession, Proof};
use self::watch::{Fate, await_fate, find, find_unfenced, is_gone, is_renewing, leaders_status};
use crate::inspect::{self, Resource};
use crate::nodes::nodes_lockspace;

/// The pause between two polls of the cluster's status.
const PAUSE: Duration = Duration::from_millis(100);
/// The polling interval while a cluster has no leader. The next leader gives old sessions a new lease, which leaves
/// time to attest for them.
const LEADER_PAUSE: Duration = Duration::from_millis(250);

/// The name of the lock that a node holds to show that it has attested for a predecessor. Released versions look for
/// this exact name.
const MARK: &str = "vouched";

/// Attests for the recorded sessions that had the name in `options` and have stopped writing, and returns them. The
/// caller has just joined, so the cluster has a leader. After a reboot, this waits for the rest of their leases.
pub async fn for_former(options: &ConnectOptions) -> Vec<SessionId> {
    let found = spawn_blocking(record::list_former)
        .await
        .unwrap_or_default();
    let found = found.into_iter().filter(|one| one.belongs_to(options));
    let all = JoinSet::from_iter(found.map(|former| {
        let options = options.clone();
        async move { for_recorded(&options, &former, Duration::ZERO).await }
    }));
    all.join_all().await.into_iter().flatten().collect()
}

/// Attests for all recorded sessions that have stopped writing, each as soon as its cluster has a leader. Returns a
/// message for each session, which is an error if no leader has responded within `patience`.
pub async fn for_machine(patience: Duration) -> Vec<Result<String, String>> {
    let found = spawn_blocking(record::list_former)
        .await
        .unwrap_or_default();
    let all = JoinSet::from_iter(found.into_iter().map(|former| async move {
        let who = format!(
            "session {} of {}",
            former.attest.session.0,
            visible(former.name())
        );
        let options = former.options().map_err(|why| format!("{who}: {why}"))?;
        let began = Instant::now();
        while leaders_status(&options.servers).await.is_none() {
            if began.elapsed() >= patience {
                let servers = &options.servers;
                return Err(format!("{who}: no leader responds at {servers}; try --wait"));
            }
            sleep(LEADER_PAUSE).await;
        }
        Ok(match for_recorded(&options, &former, patience).await {
            Some(_) => format!("{who} needs no fence"),
            None if former.proof == Proof::Lacking => {
                format!("{who} needs its fence or a reboot of this host, because its writes may still reach the disk")
            }
            None => format!("{who} was not attested; its cluster will handle it"),
        })
    }));
    all.join_all().await
}

/// Attests for one recorded session. Returns the session if it no longer needs a fence.
async fn for_recorded(
    options: &ConnectOptions,
    former: &FormerSession,
    patience: Duration,
) -> Option<SessionId> {
    let servers = &options.servers;
    let fate = match former.proof {
        Proof::Ended => None,
        Proof::Rebooted { lease } => {
            Some(await_fate(servers, former.attest, lease, patience).await?)
        }
        Proof::Lacking if is_gone(servers, former.attest).await => Some(Fate::Gone),
        Proof::Lacking => return None,
    };
    let is_over = match fate {
        None | Some(Fate::Expired) => attest(options, former.attest).await.ok()?,
        Some(Fate::Gone) => true,
        Some(Fate::Renews) => false,
    };
    // A refusal means that the session belongs to another cluster or certificate, whose owner still needs the record.
    if is_over || matches!(fate, Some(Fate::Renews)) || servers.tls().is_none() {
        former.remove();
    }
    is_over.then_some(former.attest.session)
}

/// Attests for each `ended` session that the cluster still waits for. Returns false if no leader has responded.
pub async fn for_ended(options: &ConnectOptions, ended: &[Attest]) -> bool {
    let Some(status) = leaders_status(&options.servers).await else {
        return false;
    };
    for &one in ended {
        let is_awaited = find_unfenced(&status, one.session).is_some();
        if is_awaited && attest(options, one).await.is_err() {
            return false;
        }
    }
    true
}

/// Ends a session that has stopped writing, and returns whether the cluster has learnt of the end within `patience`. It
/// also attests for the session, because the closing message may be lost, refused, or impossible to send after the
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

/// Shows, until the guard is dropped, that a node of the volume `lockspace` has attested for a predecessor.
pub async fn mark(client: &Client, lockspace: &str) -> Option<Guard> {
    let nodes = client.lockspace(&nodes_lockspace(lockspace)).await.ok()?;
    nodes.lock(MARK, Mode::Nl).await.ok()
}

/// Returns whether the node of `session` is running and has attested for a predecessor. If so, an operator who tries to
/// confirm this node's fence really means the predecessor, which no longer needs a fence.
pub async fn has_attested(servers: &Servers, session: SessionId) -> bool {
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
    marks.is_ok_and(|marks| !marks.is_empty()) && is_renewing(servers, session, lease).await
}
