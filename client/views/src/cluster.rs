//! The status of a cluster of lock servers, decoded for display: servers, sessions, slots (shards of the resources) and
//! anything that blocks progress. A slot whose server was lost recovers from *claims*, the clients' reports of locks.

use std::collections::{BTreeMap, BTreeSet};

use glockwork_proto::internal::INJECTED;
use glockwork_proto::wire::lease_left::Who;
use glockwork_proto::{WireError, wire};
use serde::Serialize;

use crate::Coverage;
use crate::blocked::{Blocked, blocked};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ClusterStatus {
    /// `null` if no leader is known.
    pub leader: Option<u64>,
    /// The server that produced this status: the leader, if it was reachable.
    pub server: u64,
    /// The last log entry that the server has applied.
    pub applied: u64,
    /// The lease that a new session gets, in microseconds. Earlier sessions keep theirs.
    pub session_lease_us: u64,
    pub server_lease_us: u64,
    pub servers: Vec<ClusterServer>,
    /// The sessions, dead ones included.
    pub sessions: Vec<ClusterSession>,
    pub slots: Slots,
    /// The conditions that block progress.
    pub blocked: Vec<Blocked>,
    /// Which slots and servers this status lacks data from.
    pub coverage: Coverage,
}

/// The number of slots in each phase, according to the cluster's state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Slots {
    pub serving: u32,
    /// Slots that are waiting for their clients' claims.
    pub recovering: u32,
    /// Slots whose tables are in transit between servers.
    pub moving: u32,
    /// Slots without a master, or whose master lacks its lease and so grants nothing.
    pub masterless: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ClusterServer {
    pub server: u64,
    /// `learner`, `voter` or `leaving`.
    pub role: &'static str,
    /// The address for other servers.
    pub peer_endpoint: String,
    /// The address for clients. `null` if the server is down.
    pub endpoint: Option<String>,
    /// Identifies the server's current process. `null` if the server is down.
    pub incarnation: Option<u64>,
    /// The oldest and newest protocol versions that it supports. `null` if it has never started.
    pub protocol: Option<[u32; 2]>,
    /// How many slots it masters.
    pub slots: u32,
    /// The time left on its lease by the leader's clock, in microseconds.
    pub lease_left_us: Option<u64>,
    /// How many entries its log is behind the leader's.
    pub lag: Option<u64>,
    /// `null` if the server did not reply.
    pub report: Option<Report>,
}

/// A server's report of its own state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    /// The program's version.
    pub version: String,
    /// How long it has been running, in microseconds.
    pub uptime_us: u64,
    /// `follower`, `candidate` or `leader`.
    pub raft: &'static str,
    pub term: u64,
    /// The last log entry that the server has applied.
    pub applied: u64,
    /// The time left on its lease by its own clock. `null` if it has no lease, and so serves nothing.
    pub lease_left_us: Option<u64>,
    /// The slots that it serves.
    pub serving: u32,
    /// Slots that are waiting for their clients' claims.
    pub recovering: u32,
    /// Slots whose tables are moving to this server.
    pub arriving: u32,
    /// Slots whose tables are moving away from this server.
    pub leaving: u32,
    /// Slots whose tables did not arrive intact.
    pub broken: u32,
    /// The sessions that have a stream to it.
    pub streams: u32,
    /// Resources with a lock on them, in the slots that it serves.
    pub resources: u64,
    /// Locks, held or waited for.
    pub locks: u64,
    /// Converting or waiting locks.
    pub waiting: u64,
    /// The id of the server's backup, or 0 if it has none. `None` if the server does not say.
    #[serde(skip)]
    pub backup: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ClusterSession {
    pub session: u64,
    pub name: String,
    /// `live`, `dead` (not yet fenced), or `fenced` (its journals still need a replay).
    pub state: &'static str,
    /// The time left on its lease by the leader's clock, in microseconds.
    pub lease_left_us: Option<u64>,
    /// Why it is dead, in words.
    pub death: Option<&'static str>,
    /// The negotiated protocol version.
    pub protocol: u32,
    /// The lockspaces that it has open.
    pub lockspaces: Vec<String>,
}

const LIVE: &str = "live";
const DEAD: &str = "dead";
const FENCED: &str = "fenced";
const VOTER: &str = "voter";
const LEAVING: &str = "leaving";

impl ClusterServer {
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.role == VOTER
    }

    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.role == LEAVING
    }
}

impl ClusterSession {
    /// Returns whether the cluster has not declared it dead. It may be [unresponsive](Self::is_silent).
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.state == LIVE
    }

    /// Returns whether the session is dead, but its host may still write.
    #[must_use]
    pub fn awaits_fence(&self) -> bool {
        self.state == DEAD
    }

    /// Returns whether the session is dead, and can no longer write.
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        self.state == FENCED
    }

    /// Returns whether the session is unresponsive: its lease has expired, but it has not been declared dead because no
    /// other session has needed its locks.
    #[must_use]
    pub fn is_silent(&self) -> bool {
        self.lease_left_us == Some(0)
    }
}

impl ClusterStatus {
    /// Lists each server's warnings for the operator. Each injected fault is listed only once.
    #[must_use]
    pub fn warnings(reply: &wire::ClusterStatusReply) -> Vec<String> {
        let (mut lines, mut faults) = (Vec::new(), BTreeSet::new());
        for report in &reply.reports {
            for text in &report.warnings {
                match text.starts_with(INJECTED) {
                    true => faults.extend([text.clone()]),
                    false => lines.push(format!("server {}: {text}", report.server)),
                }
            }
        }
        lines.into_iter().chain(faults).collect()
    }

    /// Returns a sentence if the server that produced this status got no replies from a majority of the voters, as on
    /// the minority side of a network partition.
    #[must_use]
    pub fn isolation(&self) -> Option<String> {
        let voters = || self.servers.iter().filter(|one| one.is_voter());
        let silent = voters().filter(|one| one.report.is_none());
        let silent = Vec::from_iter(silent.map(|one| one.server.to_string()));
        if silent.is_empty() || 2 * silent.len() < voters().count() {
            return None;
        }
        Some(format!(
            "server {} cannot reach a majority of the servers (no reply from {}), so this status may be out of date",
            self.server,
            silent.join(", ")
        ))
    }

    /// Describes each setting that should be equal on all servers, but differs among the servers that have reported it.
    #[must_use]
    pub fn disagreements(reply: &wire::ClusterStatusReply) -> Vec<String> {
        let mut settings: BTreeMap<&str, BTreeMap<String, Vec<String>>> = BTreeMap::new();
        for report in &reply.reports {
            let leases = [
                ("session-lease-ms", report.session_lease_us),
                ("server-lease-ms", report.server_lease_us),
            ];
            let leases = leases.into_iter().filter(|(_, us)| *us > 0);
            let leases = leases.map(|(name, us)| (name, (us / 1000).to_string()));
            let others = report.settings.iter();
            let others = others.map(|one| (one.name.as_str(), one.value.clone()));
            for (name, value) in leases.chain(others) {
                let servers = settings.entry(name).or_default().entry(value);
                servers.or_default().push(report.server.to_string());
            }
        }
        settings.retain(|_, values| values.len() > 1);
        let place = |(value, servers): (String, Vec<String>)| {
            let plural = if servers.len() > 1 { "s" } else { "" };
            format!("{value} on server{plural} {}", servers.join(", "))
        };
        let sentences = settings.into_iter().map(|(name, values)| {
            let places: Vec<String> = values.into_iter().map(place).collect();
            format!("{name} is {}", places.join(" and "))
        });
        sentences.collect()
    }
}

impl TryFrom<wire::ClusterStatusReply> for ClusterStatus {
    type Error = WireError;

    fn try_from(mut reply: wire::ClusterStatusReply) -> Result<Self, WireError> {
        let coverage = Coverage::read(reply.coverage.take())?;
        Ok(read(reply, coverage))
    }
}

fn read(reply: wire::ClusterStatusReply, coverage: Coverage) -> ClusterStatus {
    let state = reply.state.unwrap_or_default();
    let mut left = BTreeMap::new();
    for lease in reply.leases {
        left.insert(lease.who.map(key), lease.left_us);
    }
    let lags: BTreeMap<u64, u64> = reply
        .lags
        .iter()
        .map(|one| (one.server, one.entries))
        .collect();
    let mut reports: BTreeMap<u64, Report> = BTreeMap::new();
    for one in reply.reports {
        reports.insert(one.server, report(one));
    }
    let mut slots = Slots::default();
    let mut mastered: BTreeMap<u64, u32> = BTreeMap::new();
    for slot in &state.slots {
        let report = slot.master.as_ref().and_then(|it| reports.get(&it.server));
        let has_lease = report.is_none_or(|it| it.lease_left_us.is_some());
        count(slot, has_lease, &mut slots);
        if let Some(master) = &slot.master {
            *mastered.entry(master.server).or_default() += 1;
        }
    }
    let servers = state.servers.into_iter().map(|one| ClusterServer {
        slots: mastered.get(&one.server).copied().unwrap_or_default(),
        lease_left_us: left.get(&Some((0, one.server))).copied(),
        lag: lags.get(&one.server).copied(),
        report: reports.remove(&one.server),
        ..server(one)
    });
    let servers = servers.collect();
    let mut open: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    for lockspace in &state.lockspaces {
        for &session in &lockspace.sessions {
            open.entry(session)
                .or_default()
                .push(lockspace.name.clone());
        }
    }
    let sessions = state.sessions.into_iter().map(|one| ClusterSession {
        lease_left_us: left.get(&Some((1, one.session))).copied(),
        lockspaces: open.remove(&one.session).unwrap_or_default(),
        ..session(one)
    });
    ClusterStatus {
        leader: Some(reply.leader).filter(|leader| *leader != 0),
        server: reply.server,
        applied: state.applied,
        session_lease_us: reply.session_lease_us,
        server_lease_us: reply.server_lease_us,
        servers,
        sessions: sessions.collect(),
        slots,
        blocked: reply.blocked.into_iter().filter_map(blocked).collect(),
        coverage,
    }
}

const fn key(who: Who) -> (u8, u64) {
    match who {
        Who::Server(server) => (0, server),
        Who::Session(session) => (1, session),
    }
}

fn count(slot: &wire::SlotState, has_lease: bool, slots: &mut Slots) {
    let place = if slot.master.is_none() || slot.serving && !has_lease {
        &mut slots.masterless
    } else if slot.serving {
        &mut slots.serving
    } else if slot.planned_from.is_some() {
        &mut slots.moving
    } else {
        &mut slots.recovering
    };
    *place += 1;
}

fn server(wire: wire::ServerState) -> ClusterServer {
    let role = match wire.role() {
        wire::ServerRole::Voter => VOTER,
        wire::ServerRole::Learner => "learner",
        wire::ServerRole::Leaving => LEAVING,
        wire::ServerRole::Unspecified => "unknown",
    };
    ClusterServer {
        server: wire.server,
        role,
        peer_endpoint: wire.peer_endpoint,
        endpoint: wire.process.as_ref().map(|one| one.endpoint.clone()),
        incarnation: wire.process.as_ref().map(|one| one.incarnation),
        protocol: wire.versions.map(|versions| [versions.min, versions.max]),
        ..ClusterServer::default()
    }
}

fn report(wire: wire::ServerReport) -> Report {
    let raft = match wire.role() {
        wire::RaftRole::Leader => "leader",
        wire::RaftRole::Candidate => "candidate",
        wire::RaftRole::Follower => "follower",
        wire::RaftRole::Unspecified => "unknown",
    };
    Report {
        raft,
        version: wire.version,
        uptime_us: wire.uptime_us,
        term: wire.term,
        applied: wire.applied,
        lease_left_us: wire.lease_left_us,
        serving: wire.serving,
        recovering: wire.recovering,
        arriving: wire.arriving,
        leaving: wire.leaving,
        broken: wire.broken,
        streams: wire.streams,
        resources: wire.resources,
        locks: wire.locks,
        waiting: wire.waiting,
        backup: wire.backup,
    }
}

fn session(wire: wire::SessionState) -> ClusterSession {
    let state = match &wire.dead {
        None => LIVE,
        Some(dead) if dead.fenced() == wire::FencedBy::Unspecified => DEAD,
        Some(_) => FENCED,
    };
    ClusterSession {
        session: wire.session,
        name: wire.name,
        state,
        death: wire.dead.map(|dead| death(dead.why())),
        protocol: wire.version,
        ..ClusterSession::default()
    }
}

/// Describes a cause of death. `--json` prints these texts as values, so scripts may rely on them.
pub(crate) const fn death(why: wire::DeathCause) -> &'static str {
    match why {
        wire::DeathCause::LeaseRanOut => "its lease ran out",
        wire::DeathCause::Evicted => "it was evicted",
        wire::DeathCause::NotReasserted => "it did not say in time what it holds",
        wire::DeathCause::NotAnswering => "it did not answer blocking callbacks",
        wire::DeathCause::Contradicted => "it claimed what cannot be true",
        wire::DeathCause::ReplayFailed => "it did not replay a journal",
        wire::DeathCause::Attested => "it said so itself",
        wire::DeathCause::Forced => "new epochs were forced",
        wire::DeathCause::Unspecified => "for a reason that this program does not know",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state() -> wire::ClusterSnapshot {
        let master = |server| wire::MasterState {
            server,
            incarnation: 5,
        };
        let slot = |server: u64, serving, from: Option<u64>| wire::SlotState {
            master: (server != 0).then(|| master(server)),
            serving,
            planned_from: from.map(master),
            ..wire::SlotState::default()
        };
        wire::ClusterSnapshot {
            servers: vec![
                wire::ServerState {
                    server: 1,
                    role: wire::ServerRole::Voter.into(),
                    process: Some(wire::ProcessState {
                        incarnation: 5,
                        endpoint: "a:1".into(),
                        ..wire::ProcessState::default()
                    }),
                    ..wire::ServerState::default()
                },
                wire::ServerState {
                    server: 2,
                    role: wire::ServerRole::Leaving.into(),
                    ..wire::ServerState::default()
                },
            ],
            sessions: vec![wire::SessionState {
                session: 2,
                name: "node".into(),
                dead: Some(wire::DeadState {
                    why: wire::DeathCause::Evicted.into(),
                    ..wire::DeadState::default()
                }),
                ..wire::SessionState::default()
            }],
            lockspaces: vec![wire::LockspaceState {
                name: "jobs".into(),
                sessions: vec![2],
                ..wire::LockspaceState::default()
            }],
            slots: vec![
                slot(1, true, None),
                slot(1, true, Some(2)),
                slot(1, false, Some(2)),
                slot(2, false, None),
                slot(0, false, None),
            ],
            ..wire::ClusterSnapshot::default()
        }
    }

    fn reply() -> wire::ClusterStatusReply {
        let left = |who, left_us| wire::LeaseLeft {
            who: Some(who),
            left_us,
        };
        wire::ClusterStatusReply {
            leader: 1,
            server: 1,
            state: Some(state()),
            leases: vec![left(Who::Server(2), 20), left(Who::Session(2), 30)],
            lags: vec![wire::LogLag {
                server: 2,
                entries: 9,
            }],
            reports: vec![wire::ServerReport {
                server: 1,
                role: wire::RaftRole::Leader.into(),
                lease_left_us: Some(1),
                ..wire::ServerReport::default()
            }],
            ..wire::ClusterStatusReply::default()
        }
    }

    #[test]
    fn a_server_without_its_lease_serves_no_slot() {
        let mut reply = reply();
        reply.reports[0].lease_left_us = None;
        let slots = read(reply, Coverage::default()).slots;
        assert_eq!((slots.serving, slots.masterless), (0, 3));
    }

    #[test]
    fn the_status_combines_servers_slots_and_sessions() {
        let status = read(reply(), Coverage::default());
        let [first, second] = &status.servers[..] else {
            panic!("two servers: {status:?}");
        };
        assert_eq!(
            (first.role, first.slots, first.lease_left_us),
            ("voter", 3, None)
        );
        assert_eq!(first.report.as_ref().map(|one| one.raft), Some("leader"));
        assert_eq!(
            (second.role, second.slots, second.lag),
            ("leaving", 1, Some(9))
        );
        assert_eq!((second.lease_left_us, &second.endpoint), (Some(20), &None));
        let session = &status.sessions[0];
        assert_eq!(
            (session.state, session.death),
            ("dead", Some("it was evicted"))
        );
        assert_eq!(
            (session.lease_left_us, &session.lockspaces[..]),
            (Some(30), &["jobs".to_owned()][..])
        );
        let expected = Slots {
            serving: 2,
            recovering: 1,
            moving: 1,
            masterless: 1,
        };
        assert_eq!(status.slots, expected);
    }
}
