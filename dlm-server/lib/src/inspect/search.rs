//! Breaks deadlocks in the lockspaces that enable deadlock breaking. The Raft leader takes two snapshots of the
//! cluster's wait-for graph, because the servers reply at different moments and one snapshot can show a cycle that
//! never existed. For each cycle that is in both snapshots, the leader ends one wait: the *victim's* request fails.
//! `Look` gives access to this server's state.

use std::time::{Duration, Instant};

use dlm_core::ServerId;
use dlm_core::deadlock::{self, Graph, Victim};
use dlm_core::{Epoch, SlotId};
use glockwork_proto::wire;
use glockwork_views::graph::part::LeftOut;
use tokio::time::sleep;
use tracing::{debug, info, warn};

use super::ask::{others, with_timeout};
use super::graph::{Scope, Snapshot, fetch_part, take_snapshot};
use super::{Look, pieces};
use crate::aside::compute;
use crate::error::LookError;
use crate::limits::{REPORT_WAIT_MAX, SEARCH_PAUSE_FACTOR, SECOND_LOOK_AFTER, WAIT_SEARCHED_AFTER};
use crate::machine::{Input, Ordered, ServerMachine};
use crate::view::graph::searches;

/// The longest pause between two searches.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The maximum number of waits that one search ends. Finding each victim's lock scans the whole snapshot.
const VICTIMS_MAX: usize = 256;

/// Breaks deadlocks whenever this server leads, until it stops. A search runs only after a long wait in a lockspace
/// with deadlock breaking. The more a search costs, the longer the pause after it.
pub(crate) async fn break_deadlocks<L: Look>(look: L) {
    let mut pause = WAIT_SEARCHED_AFTER;
    loop {
        sleep(pause).await;
        let started = Instant::now();
        match break_once(&look).await {
            Err(LookError::Stopping) => return,
            Err(why) => debug!(%why, "cannot search for deadlocks"),
            Ok(None) => {}
            Ok(Some(ended)) => debug!(ended, "looked for deadlocks"),
        }
        // Waiting for reports and for the second snapshot does not count as cost.
        let waited = SECOND_LOOK_AFTER + 2 * REPORT_WAIT_MAX;
        let cost = started.elapsed().saturating_sub(waited);
        // Even if the cost is zero, search at most half of the time.
        pause = (cost * SEARCH_PAUSE_FACTOR).max(started.elapsed());
        pause = pause.clamp(WAIT_SEARCHED_AFTER, PAUSE_MAX);
    }
}

/// Searches for deadlocks once, if this server leads and there is a long wait in a lockspace with deadlock breaking.
/// Returns the number of waits ended, or `None` if it did not search.
pub(crate) async fn break_once<L: Look>(look: &L) -> Result<Option<usize>, LookError> {
    let wanted = look.look(|machine, _| searches(machine));
    if !wanted.await? || !somebody_waits_somewhere(look, WAIT_SEARCHED_AFTER, false).await? {
        return Ok(None);
    }
    let (mut ended, all) = break_in(look, "").await?;
    // The graph was too large to search completely. Search each lockspace on its own, so that too many waiters in one
    // do not hide the deadlocks in another.
    if all.left_out == LeftOut::Unsearched {
        for &lockspace in &all.breaking {
            let lockspace = all.names.lockspace(lockspace);
            let (more, one) = break_in(look, &lockspace).await?;
            ended += more;
            if one.left_out == LeftOut::Unsearched {
                warn!(
                    lockspace,
                    "too many locks are waiting for a complete deadlock search"
                );
            }
        }
    }
    Ok(Some(ended))
}

/// Searches one lockspace, or all if the name is empty. Returns the number of waits ended and the last snapshot.
async fn break_in<L: Look>(look: &L, lockspace: &str) -> Result<(usize, Snapshot), LookError> {
    let scope = Scope::waits(lockspace);
    let first = take_snapshot(look, &scope).await?;
    if first.graph.cycles.is_empty() {
        return Ok((0, first));
    }
    sleep(SECOND_LOOK_AFTER).await;
    let second = take_snapshot(look, &scope).await?;
    let mut ended = 0;
    for victim in compute(|| victims(&first, &second)) {
        let Some(place) = second.joined.place_of(victim) else {
            continue;
        };
        ended += usize::from(end_wait_of(look, victim, place).await?);
    }
    Ok((ended, second))
}

/// Returns whether a lock on any server has waited at least `for_long`. Unless `any` is set, only lockspaces with
/// deadlock breaking count.
pub(super) async fn somebody_waits_somewhere<L: Look>(
    look: &L,
    for_long: Duration,
    any: bool,
) -> Result<bool, LookError> {
    let us = u64::try_from(for_long.as_micros()).unwrap_or(u64::MAX);
    if pieces::somebody_waits(look, us, any).await? {
        return Ok(true);
    }
    // With `if_waited_us`, a server returns no resources unless one of its locks has waited that long.
    let mut others = others(look, false).await?;
    let asked = others.ask(|channel| {
        let request = Scope::waits("")
            .request()
            .map(|request| wire::GraphRequest {
                if_waited_us: Some(us),
                anywhere: any,
                ..request
            });
        fetch_part(channel, request)
    });
    let replies = asked.await;
    Ok(replies.iter().any(|(reply, _)| !reply.resources.is_empty()))
}

/// Chooses the waits to end.
///
/// If several cycles share tasks, a graph lists only one of them. The listed cycle may lie in lockspaces without
/// deadlock breaking, and so hide a cycle that could be broken. The first search therefore covers only the lockspaces
/// with breaking. If it finds nothing, a second search covers all lockspaces, to find cycles that lie only partly in
/// lockspaces with breaking.
fn victims(first: &Snapshot, second: &Snapshot) -> Vec<Victim> {
    let within = |snapshot: &Snapshot| {
        let resources = snapshot.within(&second.breaking);
        snapshot.graph_of(&resources).0
    };
    let confirmed = deadlock::confirm(&within(first), &within(second));
    let mut ended = victims_of(second, &confirmed);
    if ended.is_empty() {
        let confirmed = deadlock::confirm(&first.graph, &second.graph);
        ended = victims_of(second, &confirmed);
    }
    ended
}

/// Chooses one wait per cycle, from the lockspaces with deadlock breaking.
fn victims_of(snapshot: &Snapshot, graph: &Graph) -> Vec<Victim> {
    let mut may_end = snapshot.within(&snapshot.breaking);
    may_end.retain(|resource| resource.locks.iter().any(|lock| lock.requested.is_some()));
    let cycles = graph.cycles.iter();
    cycles
        .filter_map(|cycle| deadlock::victim(&may_end, graph, cycle))
        .take(VICTIMS_MAX)
        .collect()
}

/// Ends a wait at the server that keeps the lock, if the wait still exists. Returns whether it ended the wait.
async fn end_wait_of<L: Look>(
    look: &L,
    victim: Victim,
    (slot, epoch): (SlotId, Epoch),
) -> Result<bool, LookError> {
    let master = look.look(move |machine: &ServerMachine, _| {
        let at = machine.state().slot(slot);
        let master = at.master.filter(|_| at.epoch == epoch)?;
        Some((master.server, master.server == machine.server()))
    });
    let Some((server, is_ours)) = master.await? else {
        return Ok(false);
    };
    let ended = if is_ours {
        let order = move |order| Input::EndWait {
            order,
            slot,
            epoch,
            victim,
        };
        look.order(order).await? == Ordered::WaitEnded
    } else {
        end_remote_wait(look, server, victim, (slot, epoch)).await?
    };
    if ended {
        let (session, lock) = (victim.session.0, victim.lock.0);
        info!(
            session,
            lock,
            server = server.0,
            "failed a waiting request to break a deadlock"
        );
    }
    Ok(ended)
}

async fn end_remote_wait<L: Look>(
    look: &L,
    server: ServerId,
    victim: Victim,
    (slot, epoch): (SlotId, Epoch),
) -> Result<bool, LookError> {
    let others = others(look, false).await?;
    let Some(other) = others.all.into_iter().find(|other| other.server == server) else {
        return Ok(false);
    };
    let mut client = wire::inspect_client::InspectClient::new(other.channel);
    let asked = client.end_wait(wire::EndWaitRequest {
        slot: slot.number(),
        epoch: epoch.0,
        session: victim.session.0,
        lock: victim.lock.0,
        serial: victim.serial,
    });
    match with_timeout(asked).await {
        Ok(reply) => Ok(reply.into_inner().ended),
        // The deadlock remains, and the next search finds it again.
        Err(why) => {
            debug!(
                server = server.0,
                why, "cannot fail the deadlock victim's request"
            );
            Ok(false)
        }
    }
}
