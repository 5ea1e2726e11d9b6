//! Implements two calls that involve all lock servers: the cluster's status, and the purge of orphans (locks that
//! outlive their owner). A `local` request comes from another server, and is not forwarded.

use std::sync::LazyLock;

use dlm_core::{Owner, SessionId};
use glockwork_proto::coverage::{Coverage, Unreachable};
use glockwork_proto::{convert, render, wire};

use super::ask::others;
use super::limiter::Limiter;
use super::{Look, pieces};
use crate::error::LookError;
use crate::machine::{Input, OrderRefusal, Ordered};
use crate::view;
use crate::view::blocked::Awaited;

/// Limits concurrent status requests, which every node makes when it mounts. The first limiter is for clients, the
/// second for other servers. A client's request holds its permit while it asks the other servers, so a shared limiter
/// could deadlock.
static STATUS_LIMITERS: LazyLock<[Limiter; 2]> = LazyLock::new(|| [64; 2].map(Limiter::new));

/// Implements `Cluster.Status`.
pub(crate) async fn cluster_status<L: Look>(
    look: &L,
    request: wire::ClusterStatusRequest,
) -> Result<wire::ClusterStatusReply, LookError> {
    let limiter = &STATUS_LIMITERS[usize::from(request.local)];
    let _permit = limiter.acquire().await?;
    let mut others = others(look, request.local).await?;
    let asked = others.ask(|channel| {
        let mut client = wire::cluster_client::ClusterClient::new(channel);
        let request = wire::ClusterStatusRequest { local: true };
        async move { client.status(request).await }
    });
    let mut theirs = asked.await;
    let awaited =
        pieces::steps(look, |awaited, machine, _| Awaited::step(awaited, machine)).await?;
    let ours = look.look(|machine, now| view::cluster::status(machine, now, awaited));
    let mut ours = ours.await?;
    for reply in theirs.iter_mut().chain([&mut ours]) {
        others.cover(reply.coverage.take())?;
    }
    let mut merged = view::merge::cluster(ours, theirs);
    merged.coverage = Some(render::coverage(others.coverage));
    Ok(merged)
}

/// Implements `Lock.Purge`: removes a session's orphans on all servers.
pub(crate) async fn purge<L: Look>(
    look: &L,
    request: wire::PurgeRequest,
) -> Result<wire::PurgeReply, LookError> {
    let name = request.lockspace.clone();
    let known = look.look(move |machine, _| (view::lockspace(machine, &name), machine.server()));
    let (lockspace, server) = known.await?;
    let named = lockspace?;
    let Some(lockspace) = named else {
        return Err(LookError::NoSuchLockspace(request.lockspace));
    };
    let session = SessionId(request.session);
    let owner = request.owner.map(Owner);
    let order = move |order| Input::PurgeOrphans {
        order,
        session,
        lockspace,
        owner,
    };
    let mut others = others(look, request.local).await?;
    let mut locks = 0;
    match look.order(order).await? {
        Ordered::Purged { locks: gone, slots } => {
            locks += gone;
            others.coverage.merge(Coverage::of(slots));
        }
        Ordered::Refused(OrderRefusal::NoSuchSession) => {
            return Err(LookError::NoSuchSession(session.0));
        }
        Ordered::Refused(OrderRefusal::SessionDead) => {
            return Err(LookError::SessionDead(session.0));
        }
        Ordered::Refused(OrderRefusal::NoSuchLockspace) => {
            return Err(LookError::NoSuchLockspace(request.lockspace));
        }
        Ordered::Refused(why) if request.local => return Err(why.into()),
        Ordered::Refused(why) => {
            let why = why.to_string();
            let one = Unreachable {
                endpoint: None,
                why,
            };
            others.coverage.unreachable.insert(server, one);
        }
        Ordered::WaitEnded | Ordered::NoSuchWait => {}
    }
    let asked = others.ask(|channel| {
        let mut client = wire::lock_client::LockClient::new(channel);
        let request = wire::PurgeRequest {
            local: true,
            ..request.clone()
        };
        async move { client.purge(request).await }
    });
    for reply in asked.await {
        locks += u64::from(reply.locks);
        others.coverage.merge(convert::coverage(reply.coverage)?);
    }
    Ok(wire::PurgeReply {
        locks: u32::try_from(locks).unwrap_or(u32::MAX),
        coverage: Some(render::coverage(others.coverage)),
    })
}
