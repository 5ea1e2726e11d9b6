//! Lists what keeps the cluster from granting locks, for `dlm status`: no leader, a pending fence, and so on. A *slot*
//! is a shard of the lock table. After a failover, its new *master* (server) waits for each live session to *claim*
//! (reassert) its locks. A dead session cannot, so its locks are *unknown*.

use std::collections::BTreeMap;

use dlm_core::cluster::{ClusterState, FenceNeed, Origin, SessionPhase};
use dlm_core::{LockspaceId, SessionId, SlotId, Tick};
use glockwork_proto::wire;
use glockwork_proto::wire::blocked::By;

use super::LOOK_COST_MAX;
use crate::machine::ServerMachine;

/// For each session, the number of this server's slots that wait for that session. During a recovery every slot waits
/// for every session, so the count is made in steps.
#[derive(Debug, Default)]
pub(crate) struct Awaited {
    claims: BTreeMap<SessionId, u32>,
    unknown: BTreeMap<(SessionId, LockspaceId), u32>,
    /// The last slot counted.
    counted: Option<SlotId>,
}

impl Awaited {
    /// Counts more slots, and returns true if none remain.
    pub(crate) fn step(&mut self, machine: &ServerMachine) -> bool {
        let mut work = 0;
        for master in machine.masters() {
            let slot = master.slot();
            if Some(slot) <= self.counted || master.epoch() != machine.state().slot(slot).epoch {
                continue;
            }
            if work >= LOOK_COST_MAX {
                return false;
            }
            self.counted = Some(slot);
            for session in master.awaited() {
                work += 1;
                *self.claims.entry(session).or_default() += 1;
            }
            for (session, lockspaces) in master.unknown() {
                work += lockspaces.len();
                for &lockspace in lockspaces {
                    *self.unknown.entry((session, lockspace)).or_default() += 1;
                }
            }
        }
        true
    }
}

/// Lists the causes that this server knows of, from the replicated cluster state and its own slots.
pub(super) fn blocked(machine: &ServerMachine, now: Tick, awaited: Awaited) -> Vec<wire::Blocked> {
    let state = machine.state();
    let mut all = Vec::new();
    if machine.leader().is_none() {
        all.push(by(By::NoLeader));
    }
    // A server whose disk lags does not know that its slots have moved to other servers.
    if machine.lease_left_us(now).is_none() && !machine.replica().disk_lags() {
        let masters = state.slots().filter_map(|(_, slot)| slot.master);
        let ours = masters.filter(|master| master.server == machine.server());
        match ours.count() as u32 {
            0 => {}
            slots => all.push(wire::Blocked {
                server: machine.server().0,
                slots,
                ..by(By::NoLease)
            }),
        }
    }
    add_slot_causes(state, &mut all);
    add_awaited_sessions(state, awaited, &mut all);
    add_fences_and_replays(machine, &mut all);
    all
}

/// Returns true if the cause is local to a server and absent from the cluster state, so that each server must report it
/// itself.
#[must_use]
pub const fn is_a_servers_own(by: By) -> bool {
    matches!(by, By::NoLease | By::Reassert | By::UnknownLocks)
}

fn by(by: By) -> wire::Blocked {
    wire::Blocked {
        by: by.into(),
        ..wire::Blocked::default()
    }
}

fn add_slot_causes(state: &ClusterState, all: &mut Vec<wire::Blocked>) {
    let masterless = state.slots().filter(|(_, slot)| slot.master.is_none());
    match masterless.count() as u32 {
        0 => {}
        slots => all.push(wire::Blocked {
            slots,
            ..by(By::NoMaster)
        }),
    }
    let mut moving = BTreeMap::new();
    for (_, slot) in state.slots().filter(|(_, slot)| slot.is_moving()) {
        if let Origin::Planned { from } = slot.origin {
            *moving.entry(from.server).or_insert(0) += 1;
        }
    }
    all.extend(moving.into_iter().map(|(server, slots)| wire::Blocked {
        server: server.0,
        slots,
        ..by(By::Handover)
    }));
}

fn add_awaited_sessions(state: &ClusterState, awaited: Awaited, all: &mut Vec<wire::Blocked>) {
    let Awaited {
        claims, unknown, ..
    } = awaited;
    all.extend(claims.into_iter().map(|(session, slots)| wire::Blocked {
        slots,
        ..of_session(state, By::Reassert, session)
    }));
    let unknown = unknown.into_iter();
    all.extend(unknown.map(|((session, lockspace), slots)| wire::Blocked {
        slots,
        lockspace: lockspace_name(state, lockspace),
        ..of_session(state, By::UnknownLocks, session)
    }));
}

/// Adds the pending fences and replays.
fn add_fences_and_replays(machine: &ServerMachine, all: &mut Vec<wire::Blocked>) {
    let state = machine.state();
    let configured = machine.has_fence_command();
    for (session, need) in machine.fences_wanted() {
        let phase = state.sessions().get(&session).map(|one| &one.phase);
        let Some(SessionPhase::Dead { fence, .. }) = phase else {
            continue;
        };
        let none = "no fence command is configured";
        let missing = (need == FenceNeed::Command && !configured).then(|| none.to_owned());
        let failure = fence.failure.clone().map(String::from).or(missing);
        all.push(wire::Blocked {
            failures: fence.failures,
            failure: failure.unwrap_or_default(),
            command: need == FenceNeed::Command || (need > FenceNeed::Lease && configured),
            ..of_session(state, By::Fence, session)
        });
    }
    for replay in state.replays_wanted() {
        let by = replay.by;
        all.push(wire::Blocked {
            lockspace: lockspace_name(state, replay.lockspace),
            replayer: by.map_or(0, |by| by.0),
            replayer_name: by.map(|by| session_name(state, by)).unwrap_or_default(),
            ..of_session(state, By::Replay, replay.dead)
        });
    }
}

fn of_session(state: &ClusterState, why: By, session: SessionId) -> wire::Blocked {
    wire::Blocked {
        session: session.0,
        session_name: session_name(state, session),
        ..by(why)
    }
}

fn session_name(state: &ClusterState, session: SessionId) -> String {
    let known = state.sessions().get(&session);
    known.map_or_else(String::new, |known| known.name.as_str().to_owned())
}

fn lockspace_name(state: &ClusterState, lockspace: LockspaceId) -> String {
    let known = state.lockspaces().get(&lockspace);
    known.map_or_else(String::new, |known| known.name.as_str().to_owned())
}
