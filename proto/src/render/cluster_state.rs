//! Encodes the lock servers' replicated state (servers, sessions, lockspaces, shards) as a snapshot or status reply.

use dlm_core::cluster::{
    ClusterState, Death, Fenced, Life, Lockspace, LockspaceNumbers, Master, Origin, Replays, Role,
    Server, Session, SessionLease, SessionPhase, Slot, Versions,
};
use dlm_core::{LockspaceBase, ServerId};
use prost::Message;

use super::fields::{options, u128_bytes};
use crate::wire;

pub(super) const fn role(role: Role) -> wire::ServerRole {
    match role {
        Role::Learner => wire::ServerRole::Learner,
        Role::Voter => wire::ServerRole::Voter,
        Role::Leaving => wire::ServerRole::Leaving,
    }
}

#[must_use]
pub const fn death(why: Death) -> wire::DeathCause {
    match why {
        Death::LeaseRanOut => wire::DeathCause::LeaseRanOut,
        Death::Evicted => wire::DeathCause::Evicted,
        Death::NotReasserted => wire::DeathCause::NotReasserted,
        Death::NotAnswering => wire::DeathCause::NotAnswering,
        Death::Contradicted => wire::DeathCause::Contradicted,
        Death::ReplayFailed => wire::DeathCause::ReplayFailed,
        Death::Attested => wire::DeathCause::Attested,
        Death::Forced => wire::DeathCause::Forced,
    }
}

#[must_use]
pub const fn fenced(by: Fenced) -> wire::FencedBy {
    match by {
        Fenced::Command => wire::FencedBy::Command,
        Fenced::Lease => wire::FencedBy::Lease,
        Fenced::Operator => wire::FencedBy::Operator,
        Fenced::Attested => wire::FencedBy::Attested,
    }
}

fn master(master: Master) -> wire::MasterState {
    wire::MasterState {
        server: master.server.0,
        incarnation: master.incarnation.0,
    }
}

pub(super) fn slot(slot: &Slot) -> wire::SlotState {
    wire::SlotState {
        master: slot.master.map(master),
        epoch: slot.epoch.0,
        since: slot.since.0,
        planned_from: match slot.origin {
            Origin::Lost => None,
            Origin::Planned { from } => Some(master(from)),
        },
        serving: slot.serving,
    }
}

fn server(id: ServerId, server: &Server) -> wire::ServerState {
    let process = match &server.life {
        Life::Down => None,
        Life::Running(process) => Some(wire::ProcessState {
            incarnation: process.incarnation.0,
            nonce: u128_bytes(process.nonce),
            endpoint: process.endpoint.as_str().to_owned(),
        }),
    };
    let versions = |Versions { min, max }| wire::Versions { min, max };
    wire::ServerState {
        server: id.0,
        peer_endpoint: server.peer_endpoint.as_str().to_owned(),
        role: role(server.role).into(),
        versions: server.versions.map(versions),
        process,
    }
}

fn replays(replays: &Replays) -> Vec<wire::ReplayState> {
    let replay = replays.iter().map(|(lockspace, by)| wire::ReplayState {
        lockspace: lockspace.0,
        by: by.map(|by| by.0),
    });
    replay.collect()
}

fn dead(phase: &SessionPhase) -> Option<wire::DeadState> {
    Some(match phase {
        SessionPhase::Live => return None,
        SessionPhase::Dead { at, why, fence } => wire::DeadState {
            at: at.0,
            why: death(*why).into(),
            fence_failures: fence.failures,
            fence_failure: fence.failure.clone().map(String::from).unwrap_or_default(),
            ..Default::default()
        },
        SessionPhase::Fenced {
            at,
            why,
            fenced: by,
            replays: its,
        } => wire::DeadState {
            at: at.0,
            why: death(*why).into(),
            fenced: fenced(*by).into(),
            replays: replays(its),
            ..Default::default()
        },
    })
}

fn session(id: u64, session: &Session, lease: Option<SessionLease>) -> wire::SessionState {
    wire::SessionState {
        session: id,
        nonce: u128_bytes(session.nonce),
        name: session.name.as_str().to_owned(),
        joined: session.joined.0,
        version: session.version,
        dead: dead(&session.phase),
        lease_us: lease.map(|lease| lease.us),
        lease_assumed: lease.is_some_and(|lease| lease.is_assumed),
    }
}

fn lockspace(id: u32, lockspace: &Lockspace) -> wire::LockspaceState {
    wire::LockspaceState {
        lockspace: id,
        name: lockspace.name.as_str().to_owned(),
        options: Some(options(lockspace.options)),
        sessions: lockspace.sessions.iter().map(|session| session.0).collect(),
    }
}

fn lockspace_numbers(numbers: &LockspaceNumbers) -> wire::LockspaceNumbers {
    let generations = numbers.generations.iter();
    let generation = |(base, &next): (&LockspaceBase, &u32)| wire::LockspaceGeneration {
        base: base.number(),
        next,
    };
    let ended = numbers.ended.iter();
    let ended = ended.map(|(base, one)| wire::EndedLockspaceState {
        base: base.number(),
        name: one.name.as_str().to_owned(),
        at: one.at.0,
    });
    wire::LockspaceNumbers {
        base_next: numbers.base_next.number(),
        generation_first: numbers.generation_first,
        generations: generations.map(generation).collect(),
        ended: ended.collect(),
    }
}

fn state(state: &ClusterState) -> wire::ClusterSnapshot {
    let servers = state.servers().iter();
    let sessions = state.sessions().iter();
    let lockspaces = state.lockspaces().iter();
    wire::ClusterSnapshot {
        applied: state.applied().0,
        session_next: state.session_next().0,
        lockspace_numbers: Some(lockspace_numbers(state.lockspace_numbers())),
        servers: servers.map(|(&id, one)| server(id, one)).collect(),
        sessions: sessions
            .map(|(&id, one)| session(id.0, one, state.stored_lease(id)))
            .collect(),
        lockspaces: lockspaces.map(|(id, one)| lockspace(id.0, one)).collect(),
        slots: state.slots().map(|(_, one)| slot(one)).collect(),
        evicted: state.evictions().map(u128_bytes).collect(),
        distrusted: state.distrusted().iter().cloned().collect(),
    }
}

/// Encodes the whole state as a snapshot.
#[must_use]
pub fn snapshot(of: &ClusterState) -> Vec<u8> {
    let mut bytes = state(of).encode_to_vec();
    crate::internal::carriers::pausable::save(of, &mut bytes);
    bytes
}

/// Encodes the cluster's status. Omits the nonces, because any client that knows a session's nonce can attest that the
/// session has stopped, which counts as fencing it.
#[must_use]
pub fn status(
    of: &ClusterState,
    leader: Option<ServerId>,
    server: ServerId,
) -> wire::ClusterStatusReply {
    let mut state = state(of);
    state.evicted.clear();
    for session in &mut state.sessions {
        session.nonce.clear();
    }
    for server in &mut state.servers {
        if let Some(process) = &mut server.process {
            process.nonce.clear();
        }
    }
    wire::ClusterStatusReply {
        leader: leader.map_or(0, |leader| leader.0),
        server: server.0,
        state: Some(state),
        ..Default::default()
    }
}
