//! Builds one lock server's part of the cluster's status: its Raft role, the leases, what blocks grants, and the state
//! of the slots (shards of the lock table) that it serves.

use dlm_core::Tick;
use dlm_core::recovery::PhaseName;
use glockwork_proto::coverage::Coverage;
use glockwork_proto::wire::lease_left::Who;
use glockwork_proto::{render, wire};

use super::blocked::{Awaited, blocked};
use crate::machine::ServerMachine;
use crate::replica::Role;

/// Builds this server's reply to a peer's query for the cluster status.
pub(crate) fn status(
    machine: &ServerMachine,
    now: Tick,
    awaited: Awaited,
) -> wire::ClusterStatusReply {
    let leases = machine.leases(now);
    let left = |(who, left_us)| wire::LeaseLeft {
        who: Some(who),
        left_us,
    };
    let servers = leases.servers.iter();
    let servers = servers.map(|&(server, left_us)| (Who::Server(server.0), left_us));
    let sessions = leases.sessions.iter();
    let sessions = sessions.map(|&(session, left_us)| (Who::Session(session.0), left_us));
    let lags = machine.lags().map(|(server, entries)| wire::LogLag {
        server: server.0,
        entries,
    });
    let slots = machine.served().map(|master| master.slot());
    wire::ClusterStatusReply {
        reports: vec![report(machine, now)],
        leases: servers.chain(sessions).map(left).collect(),
        blocked: blocked(machine, now, awaited),
        coverage: Some(render::coverage(Coverage::of(slots))),
        lags: lags.collect(),
        session_lease_us: machine.timing().session_lease_us,
        server_lease_us: machine.timing().server_lease_us,
        fence_command: machine.has_fence_command(),
        ..render::status(machine.state(), machine.leader(), machine.server())
    }
}

/// Builds this server's report on itself.
#[must_use]
pub fn report(machine: &ServerMachine, now: Tick) -> wire::ServerReport {
    let (role, term, _) = machine.replica().role();
    let phase = |name: PhaseName| {
        let masters = machine.masters();
        masters.filter(|master| master.phase() == name).count() as u32
    };
    let sum = |count: fn(&dlm_core::LockTable) -> usize| -> u64 {
        let tables = machine.served().map(|master| count(master.table()) as u64);
        tables.sum()
    };
    let sessions = machine.state().sessions().keys();
    let connected = sessions.filter(|&&session| machine.link(session).connected);
    wire::ServerReport {
        server: machine.server().0,
        version: env!("CARGO_PKG_VERSION").into(),
        uptime_us: now.since(machine.started()),
        role: raft_role(role).into(),
        term,
        applied: machine.state().applied().0,
        lease_left_us: machine.lease_left_us(now),
        serving: phase(PhaseName::Serving) * u32::from(machine.holds_lease(now)),
        recovering: phase(PhaseName::Recovering),
        arriving: phase(PhaseName::Arriving),
        leaving: phase(PhaseName::Leaving),
        broken: phase(PhaseName::Broken),
        streams: connected.count() as u32,
        resources: sum(dlm_core::LockTable::resources),
        locks: sum(dlm_core::LockTable::locks),
        waiting: sum(dlm_core::LockTable::waiting) + machine.delayed_trylocks().count() as u64,
        session_lease_us: machine.timing().session_lease_us,
        server_lease_us: machine.timing().server_lease_us,
        settings: Vec::new(),
        host: String::new(),
        backup: Some(machine.backup().map_or(0, |server| server.0)),
        warnings: machine
            .troubles(now)
            .into_iter()
            .map(|it| it.text)
            .chain(machine.replay_progress())
            .collect(),
    }
}

const fn raft_role(role: Role) -> wire::RaftRole {
    match role {
        Role::Leader => wire::RaftRole::Leader,
        Role::Candidate => wire::RaftRole::Candidate,
        Role::Follower => wire::RaftRole::Follower,
    }
}
