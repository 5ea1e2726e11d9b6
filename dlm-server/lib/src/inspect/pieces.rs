//! Reads this server's locks for inspection requests. `Look::look` runs a closure in the server's event loop, which
//! grants no lock meanwhile, so the reading is split into short steps. A slot is a shard of the lock table.

use dlm_core::deadlock::ResourceView;
use dlm_core::{LockspaceId, Mode, Tick};
use glockwork_views::graph::part::LeftOut;

use super::Look;
use crate::access::Caller;
use crate::access::local_user::open_volumes;
use crate::error::LookError;
use crate::limits::{GRAPH_HOLDERS_MAX, GRAPH_IDLE_LOCKS_MAX, GRAPH_LOCKS_MAX};
use crate::machine::ServerMachine;
use crate::view::counts::Counts;
use crate::view::graph::{SlotLocks, breaking};
use crate::view::listing::Listing;
use crate::view::scan::Scan;

/// Runs `step` once in the loop, and returns `state` with the result.
pub(super) async fn step<L: Look, S: Send + 'static, T: Send + 'static>(
    look: &L,
    mut state: S,
    step: impl FnOnce(&mut S, &ServerMachine, Tick) -> T + Send + 'static,
) -> Result<(S, T), LookError> {
    let stepped = look.look(move |machine, now| {
        let result = step(&mut state, machine, now);
        (state, result)
    });
    stepped.await
}

/// Runs `is_last` in the loop repeatedly, until it returns `true`.
pub(super) async fn steps<L: Look, S: Default + Send + 'static>(
    look: &L,
    is_last: impl FnOnce(&mut S, &ServerMachine, Tick) -> bool + Copy + Send + 'static,
) -> Result<S, LookError> {
    let (mut state, mut is_done) = (S::default(), false);
    while !is_done {
        (state, is_done) = step(look, state, is_last).await?;
    }
    Ok(state)
}

/// Counts the resources and locks in this server's slots.
pub(super) async fn count<L: Look>(look: &L) -> Result<Counts, LookError> {
    let counted = steps(look, |(scan, counts): &mut (Scan, Counts), machine, _| {
        counts.step(machine, scan)
    });
    Ok(counted.await?.1)
}

/// Returns whether a lock on this server has waited at least `us` microseconds. Unless `any` is set, only lockspaces
/// with deadlock breaking count.
pub(super) async fn somebody_waits<L: Look>(
    look: &L,
    us: u64,
    any: bool,
) -> Result<bool, LookError> {
    let searched = steps(
        look,
        move |(scan, found): &mut (Scan, bool), machine, now| {
            let breaking = breaking(machine);
            scan.step(machine, true, |table, places| {
                *found |= table.locks_at(places).any(|lock| {
                    lock.waits_since.is_some_and(|since| now.since(since) >= us)
                        && (any || breaking.contains(&lock.lockspace))
                });
            });
            *found || scan.is_done()
        },
    );
    Ok(searched.await?.1)
}

/// Tells the permissions of an untrusted local user which lockspaces belong to volumes at the moment.
pub(crate) async fn note_volumes<L: Look>(look: &L, caller: &mut Caller) -> Result<(), LookError> {
    if let Some(local) = &mut caller.local_user {
        local.volumes = Some(
            look.look(|machine, _| open_volumes(machine.state()))
                .await?,
        );
    }
    Ok(())
}

/// Returns the named lockspace or, if `name` is empty, all that the caller may see, sorted by name.
pub(super) async fn lockspaces<L: Look>(
    look: &L,
    name: &str,
    caller: &Caller,
) -> Result<Vec<LockspaceId>, LookError> {
    let is_trusted = caller.local_user.is_none();
    let open = look.look(move |machine, _| -> Vec<_> {
        let open = machine.state().lockspaces().iter();
        // A volume may have been mounted since `note_volumes`.
        let open = open.filter(|(_, one)| is_trusted || !one.options.replayed);
        open.map(|(&id, one)| (one.name.as_str().to_owned(), id))
            .collect()
    });
    let mut open = open.await?;
    open.retain(|(one, _)| (name.is_empty() || one == name) && caller.sees(one));
    if open.is_empty() && !name.is_empty() {
        return Err(LookError::NoSuchLockspace(name.into()));
    }
    open.sort_unstable();
    Ok(open.into_iter().map(|(_, id)| id).collect())
}

/// Reads this server's part of a wait-for graph, and returns it with what was left out. It includes all resources if
/// they have few locks. If they have many, or `waited_for` is set, it includes only those for which a request waits.
pub(super) async fn graph_part<L: Look>(
    look: &L,
    lockspaces: &[LockspaceId],
    waited_for: bool,
    pattern: Option<&str>,
) -> Result<(SlotLocks, LeftOut), LookError> {
    let listing =
        |waited_for| Listing::filtered(lockspaces.to_vec(), waited_for, pattern.map(str::to_owned));
    if !waited_for {
        let (collected, is_whole) = read(look, listing(false), GRAPH_IDLE_LOCKS_MAX, true).await?;
        if is_whole {
            return Ok((collected, LeftOut::Nothing));
        }
    }
    let (collected, is_whole) = read(look, listing(true), GRAPH_LOCKS_MAX, false).await?;
    Ok((
        collected,
        if is_whole {
            LeftOut::Idle
        } else {
            LeftOut::Unsearched
        },
    ))
}

/// Reads up to about `max` locks, and returns whether they include all that matter for the graph. `all_or_nothing`
/// means that the caller discards a partial result, so the reading stops once more than `max` resources are found.
async fn read<L: Look>(
    look: &L,
    mut listing: Listing,
    max: usize,
    all_or_nothing: bool,
) -> Result<(SlotLocks, bool), LookError> {
    let (mut collected, mut locks, mut is_whole) = (SlotLocks::default(), 0, true);
    // The current resource's granted locks, counted per mode. They are capped, to leave room for other resources.
    let mut holders = [0; Mode::ALL.len()];
    while !listing.is_done() && locks <= max {
        (listing, _) = step(look, listing, |listing, machine, _| listing.step(machine)).await?;
        for (epoch, part) in listing.take() {
            let mut part = ResourceView::from(part);
            // A resource with many locks comes in several parts. This part may continue the last resource.
            let continued = collected.resources.last_mut().map(|(_, last)| last);
            let continued = continued
                .filter(|last| (last.lockspace, &last.name) == (part.lockspace, &part.name));
            if continued.is_none() {
                holders.fill(0);
            }
            part.locks.retain(|lock| {
                let (Some(mode), None) = (lock.granted, lock.requested) else {
                    return true;
                };
                holders[mode as usize] += 1;
                let is_kept = holders[mode as usize] <= GRAPH_HOLDERS_MAX;
                // NL blocks no other lock.
                is_whole &= is_kept || mode == Mode::Nl;
                is_kept
            });
            locks += part.locks.len();
            match continued {
                Some(continued) => continued.locks.append(&mut part.locks),
                None => collected.resources.push((epoch, part)),
            }
        }
        if all_or_nothing && listing.names() > max {
            break;
        }
    }
    collected.slots.clone_from(listing.slots());
    Ok((collected, is_whole && listing.is_done()))
}
