//! Polls the leader's status to find out whether a session still renews its lease, and when that lease has expired.
//!
//! A clone that has the same hardware ID and machine ID as its original looks like a later boot of the original. But
//! the original may only be partitioned from the servers, and may still be using its locks. An apparent reboot
//! therefore proves nothing until the cluster has declared the session dead and the session's lease has expired.

use std::time::{Duration, Instant};

use dlm_core::cluster::Endpoint;
use dlm_locks::internal::{self, Attest};
use dlm_locks::{Servers, SessionId};
use glockwork_proto::internal::carriers::keys::REBOOTED_KEY;
use glockwork_proto::internal::relay;
use glockwork_proto::wire::CheckEvictionRequest;
use glockwork_proto::wire::eviction_client::EvictionClient;
use tokio::time::{sleep, timeout};
use tonic::Request;
use tonic::metadata::MetadataValue;
use tonic::transport::Uri;

use crate::inspect::{self, ClusterSession, ClusterStatus};

/// The pause between two polls. It is shorter than the time between two keepalives.
const PAUSE: Duration = Duration::from_millis(150);

/// A session is unresponsive once it has missed its keepalives for a third of its lease, or for this long.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(10);
/// A session counts as alive if one leader has extended its lease this many times. An election alone extends it once.
const RENEWALS_MIN: u32 = 2;
/// How long polling continues without a response.
const WATCH_MAX: Duration = Duration::from_secs(30);
const CALL_MAX: Duration = Duration::from_secs(2);

/// The only [`ClusterSession::death`] that shows that the client no longer trusts its lease.
const EXPIRED: &str = "its lease ran out";
/// Covers the margin and the drift by which a client's lease is shorter than the leader's (PROTOCOL.md, "The lease").
const MARGIN: Duration = Duration::from_secs(1);
const DRIFT_PARTS: u32 = 500;

pub(super) enum Fate {
    Renews,
    /// The session is dead, its lease is over, and it waits for its fence.
    Expired,
    /// The cluster has fenced or forgotten it.
    Gone,
}

#[derive(Default)]
struct Renewals {
    /// The leader's id, and the remaining time of the lease by the leader's clock.
    last: Option<(u64, Option<u64>)>,
    count: u32,
}

impl Renewals {
    fn show_life(&mut self, leader: u64, session: &ClusterSession) -> bool {
        let left = session.lease_left_us;
        self.count = match self.last.replace((leader, left)) {
            Some((same, before)) if same == leader => self.count + u32::from(left > before),
            _ => 0,
        };
        self.count >= RENEWALS_MIN
    }
}

pub(super) async fn leaders_status(servers: &Servers) -> Option<ClusterStatus> {
    let status = inspect::cluster(servers).await.ok();
    status.filter(|status| status.leader == Some(status.server))
}

pub(super) fn find(status: &ClusterStatus, session: SessionId) -> Option<&ClusterSession> {
    status.sessions.iter().find(|one| one.session == session.0)
}

/// Finds a session that is live or waits for its fence.
pub(super) fn find_unfenced(status: &ClusterStatus, session: SessionId) -> Option<&ClusterSession> {
    find(status, session).filter(|one| !one.is_fenced())
}

/// Waits until it is known what has become of a session from before a reboot, whose client relied on a lease of length
/// `lease`. Returns `None` if no leader responds for `WATCH_MAX`, or for `patience` if that is longer.
pub(super) async fn await_fate(
    servers: &Servers,
    former: Attest,
    lease: Duration,
    patience: Duration,
) -> Option<Fate> {
    let lease = lease.saturating_add(lease / DRIFT_PARTS + MARGIN);
    let (mut renewals, mut dead_since, mut heard) = (Renewals::default(), None, Instant::now());
    while heard.elapsed() < patience.max(WATCH_MAX) {
        if let Some(status) = leaders_status(servers).await {
            let session = find_unfenced(&status, former.session);
            heard = session.map_or(heard, |_| Instant::now());
            match session {
                Some(live) if live.is_live() => {
                    if renewals.show_life(status.server, live) {
                        return Some(Fate::Renews);
                    }
                    call_leader(servers, &status, former, true).await;
                }
                Some(dead) => {
                    let since = dead_since.get_or_insert(heard);
                    if dead.death == Some(EXPIRED) || since.elapsed() >= lease {
                        return Some(Fate::Expired);
                    }
                }
                None if is_gone(servers, former).await => return Some(Fate::Gone),
                None => {}
            }
        }
        sleep(PAUSE).await;
    }
    None
}

/// Returns whether the cluster has fenced or forgotten a session. A single status reply does not prove this, because a
/// new leader may not have applied its log yet.
pub(super) async fn is_gone(servers: &Servers, former: Attest) -> bool {
    let Some(before) = leaders_status(servers).await else {
        return false;
    };
    call_leader(servers, &before, former, false).await
        && leaders_status(servers).await.is_some_and(|status| {
            status.server == before.server && find_unfenced(&status, former.session).is_none()
        })
}

/// Calls `Eviction.Check`, which does not renew a lease. Returns whether the leader of `status` has applied its log, or
/// runs a version that is too old to report this.
async fn call_leader(
    servers: &Servers,
    status: &ClusterStatus,
    former: Attest,
    has_rebooted: bool,
) -> bool {
    let leader = status.servers.iter().find(|it| it.server == status.server);
    let leader = leader.and_then(|leader| Endpoint::new(leader.endpoint.clone()?).ok());
    // This host may know the leader under another address than the one that it advertises.
    let direct = leader
        .iter()
        .chain(servers.endpoints())
        .map(|at| (at, Uri::default()));
    let mut ways = Vec::from_iter(direct);
    if let Some(leader) = &leader {
        ways.extend(
            servers
                .endpoints()
                .iter()
                .map(|at| (at, relay::origin(leader, ""))),
        );
    }
    for (endpoint, origin) in ways {
        let Ok(dialer) = internal::transport(endpoint, servers.tls()) else {
            continue;
        };
        let nonce = former.nonce.to_be_bytes().to_vec().into();
        let mut request = Request::new(CheckEvictionRequest { nonce });
        if has_rebooted {
            let yes = MetadataValue::from_static("1");
            request.metadata_mut().insert(REBOOTED_KEY, yes);
        }
        let ask = async {
            let channel = dialer.connect_lazy();
            internal::check_server(&channel, servers).await?;
            EvictionClient::with_origin(channel, origin)
                .check(request)
                .await
        };
        if matches!(timeout(CALL_MAX, ask).await, Ok(Ok(reply)) if reply.get_ref().head.is_none()) {
            return true;
        }
    }
    false
}

/// Returns whether a session is seen to renew its `lease`.
pub(super) async fn is_renewing(servers: &Servers, session: SessionId, lease: Duration) -> bool {
    let unresponsive_below = lease - (lease / 3).min(UNRESPONSIVE_AFTER);
    let watching = async {
        let mut renewals = Renewals::default();
        loop {
            if let Some(status) = leaders_status(servers).await {
                let Some(live) = find(&status, session).filter(|it| it.is_live()) else {
                    return false;
                };
                let left = live.lease_left_us.map(Duration::from_micros);
                if left.is_some_and(|left| left < unresponsive_below) {
                    return false;
                }
                if renewals.show_life(status.server, live) {
                    return true;
                }
            }
            sleep(PAUSE).await;
        }
    };
    timeout(WATCH_MAX, watching).await.unwrap_or(false)
}
