//! Computes the health status that `dlm status` shows on a host of `dlm cluster`.
//!
//! The lock servers know which sessions exist, but not which hosts and mounts ought to exist. This module therefore
//! compares the member list, which has the expected hosts and mounts, with the servers' status and the mounts' own
//! reports. `health/problems.rs` turns the differences into a list of problems.

mod model;
mod problems;

use std::collections::BTreeMap;

use anyhow::Result;
use dlm_admin::inspect::{ClusterSession, Overview};
use dlm_admin::nodes::{FoundMount, Hindrance};
use dlm_locks::{DEFAULT_PORT, Servers};
use glockwork_net::address::connect;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::calls::{CONNECT_WAIT_MAX, PORT};
use crate::cluster_lock;
use crate::member_list::{Host, MemberList, Membership, Mount, short_name};
use crate::store::Store;
use crate::volumes::guard_of;
use model::sessions_of;
pub use model::{
    Activity, Health, HealthStatus, HostState, MountState, Problem, Seen, TWO_SERVERS, VolumeState,
};

/// Explains why this computer cannot act as the host to which its keys belong, and what to do.
#[must_use]
pub fn own_problem(store: &Store) -> Option<String> {
    let all = store.public()?;
    store.standing(&all).problem(&all.own)
}

/// Lists the hosts by name.
pub fn hosts(store: &Store) -> Result<Vec<HostState>> {
    Ok(host_states(&store.membership()?.member_list, &[]))
}

/// Lists the sessions that the host `name` has under other names, such as its former hostname.
#[must_use]
pub fn sessions_under_other_names<'a>(
    store: &Store,
    servers: &Servers,
    name: &str,
    all: &'a [ClusterSession],
) -> Vec<&'a ClusterSession> {
    let member_list = membership_for(store, servers)
        .map(|all| all.member_list)
        .unwrap_or_default();
    let host = member_list.find(name).filter(|_| !name.contains(':'));
    let mut found = host
        .map(|(_, host)| sessions_of(&member_list, host, all))
        .unwrap_or_default();
    found.retain(|one| short_name(&one.name) != short_name(name));
    found
}

/// Returns the membership, unless the `servers` are not those of this host's cluster.
fn membership_for(store: &Store, servers: &Servers) -> Option<Membership> {
    let all = store.public()?;
    let ours = Vec::from_iter(
        all.member_list
            .hosts
            .values()
            .map(|host| host.endpoint(DEFAULT_PORT)),
    );
    let is_ours = servers
        .endpoints()
        .iter()
        .any(|one| ours.iter().any(|at| at == one.as_str()));
    is_ours.then_some(all)
}

/// Computes the cluster's health. Returns `None` if this host is not a member of the cluster.
#[must_use]
pub fn assess(store: &Store, servers: &Servers, seen: Option<Seen<'_>>) -> Option<Health> {
    assess_with(store, servers, seen, &[])
}

/// Returns the names of the hosts whose `dlm cluster serve` does not accept a connection.
pub async fn silent_services(store: &Store, servers: &Servers) -> Vec<String> {
    let hosts = membership_for(store, servers)
        .into_iter()
        .flat_map(|all| all.member_list.hosts.into_values());
    let calls = JoinSet::from_iter(hosts.map(|host| async move {
        let connected = timeout(CONNECT_WAIT_MAX, connect(&host.address, PORT)).await;
        (!matches!(connected, Ok(Ok(_)))).then_some(host.name)
    }));
    calls.join_all().await.into_iter().flatten().collect()
}

/// Works like [`assess`], with the result of [`silent_services`].
#[must_use]
pub fn assess_with(
    store: &Store,
    servers: &Servers,
    seen: Option<Seen<'_>>,
    silent_services: &[String],
) -> Option<Health> {
    let member_list = membership_for(store, servers)?.member_list;
    let cluster = seen.map(|seen| &seen.overview.status);
    let is_led = cluster.is_some_and(|cluster| cluster.leader.is_some());
    let mut health = Health {
        verdict: if is_led {
            HealthStatus::Healthy
        } else {
            HealthStatus::Down
        },
        problems: Vec::new(),
        hosts: host_states(
            &member_list,
            cluster.map_or(&[], |cluster| &cluster.sessions),
        ),
        volumes: volume_states(&member_list, seen.filter(|_| is_led)),
    };
    if let Some(line) = own_problem(store) {
        health.add_line(&line, "");
    }
    match seen {
        None => health.add(
            "no lock server responds",
            "check the network, and systemctl status dlm-server on each host",
        ),
        Some(seen) => {
            for Problem { what, next } in
                problems::find(&member_list, seen, &health.volumes, silent_services)
            {
                health.add(what, next);
            }
        }
    }
    health.assess_names(&member_list);
    Some(health)
}

impl Health {
    pub fn add(&mut self, what: impl Into<String>, next: impl Into<String>) {
        let problem = Problem {
            what: what.into(),
            next: next.into(),
        };
        if !self.problems.contains(&problem) {
            self.problems.push(problem);
        }
        if self.verdict == HealthStatus::Healthy {
            self.verdict = HealthStatus::Degraded;
        }
    }

    /// Adds a message as a problem. Any advice in the message follows a semicolon, and `next` is the default advice.
    pub fn add_line(&mut self, line: &str, next: &str) {
        let (what, next) = line.rsplit_once("; ").unwrap_or((line, next));
        self.add(what, next);
    }

    /// Returns whether a lockspace only accompanies a volume or a command, and so needs no fence.
    #[must_use]
    pub fn is_auxiliary(lockspace: &str) -> bool {
        lockspace == cluster_lock::LOCKSPACE
            || [".nodes", ".ranges"]
                .iter()
                .any(|end| lockspace.ends_with(end))
    }

    /// Finds hosts that use the name of another host.
    fn assess_names(&mut self, member_list: &MemberList) {
        for host in member_list.hosts.values() {
            let hostname = host
                .machine
                .as_ref()
                .map_or(&host.name, |machine| &machine.hostname);
            if member_list
                .find(hostname)
                .is_none_or(|(_, found)| found != host)
            {
                let what = format!(
                    "{} at {} has the name of another host, {hostname}",
                    host.name, host.address
                );
                self.add(what, "rename it with hostnamectl");
            }
        }
    }
}

fn host_states(member_list: &MemberList, sessions: &[ClusterSession]) -> Vec<HostState> {
    let mut all = Vec::from_iter(member_list.hosts.values().map(|host| {
        HostState {
            name: host.name.clone(),
            address: host.address.clone(),
            server: host.server,
            sessions: sessions_of(member_list, host, sessions)
                .iter()
                .map(|one| one.session)
                .collect(),
        }
    }));
    all.sort_by(|one, other| one.name.cmp(&other.name));
    all
}

fn volume_states(member_list: &MemberList, seen: Option<Seen<'_>>) -> Vec<VolumeState> {
    let (mut mounts, mut volumes) = (Vec::from_iter(member_list.mounts()), BTreeMap::new());
    mounts.sort_by_key(|(host, ..)| &host.name);
    for (host, directory, mount @ Mount { volume, .. }) in mounts {
        let fence = |overview: &Overview| {
            let running = overview
                .protection
                .iter()
                .find(|one| one.lockspace == volume.lockspace);
            running.map_or_else(
                || guard_of(volume, overview.has_fence_command),
                |one| one.by,
            )
        };
        let state = volumes.entry(volume.id()).or_insert_with(|| VolumeState {
            uuid: volume.uuid.clone(),
            lockspace: volume.lockspace.clone(),
            directory: member_list
                .usual_directory(volume)
                .unwrap_or(directory)
                .into(),
            fence: seen.map(|seen| fence(seen.overview)),
            mounts: Vec::new(),
        });
        state.mounts.push(MountState {
            host: host.name.clone(),
            directory: directory.into(),
            device: mount.device.clone(),
            state: seen.map_or(Activity::Unknown, |seen| {
                activity(member_list, (host, directory, mount), seen)
            }),
        });
    }
    let mut volumes = Vec::from_iter(volumes.into_values());
    volumes.sort_by(|one, other| one.directory.cmp(&other.directory));
    volumes
}

fn activity(
    member_list: &MemberList,
    (host, directory, mount): (&Host, &str, &Mount),
    seen: Seen<'_>,
) -> Activity {
    let is_there = |name: &str| match &mount.node_name {
        Some(own) => name == own,
        None => member_list
            .find(name)
            .is_some_and(|(_, found)| found.authority == host.authority),
    };
    let mut found = seen.mounts.unwrap_or_default().iter();
    let found = found.rfind(|one| one.directory == directory && is_there(&one.name));
    let sessions = seen.overview.status.sessions.iter();
    let sessions = sessions
        .filter(|one| one.lockspaces.contains(&mount.volume.lockspace) && is_there(&one.name));
    // Use the oldest session, because a newer session of the same mount waits for it.
    match (sessions.min_by_key(|one| one.session), found) {
        (
            _,
            Some(FoundMount {
                failure: Some(_), ..
            }),
        ) => Activity::Failed,
        (None, _) => Activity::Unmounted,
        (Some(session), _) if !session.is_live() => Activity::Dead,
        (Some(session), _) if session.is_silent() => Activity::Silent,
        (_, Some(FoundMount { stall: Some(_), .. })) => Activity::Stalled,
        (
            _,
            Some(FoundMount {
                hindrance: Some(what),
                ..
            }),
        ) => match what {
            Hindrance::Detached => Activity::Unmounted,
            Hindrance::Full => Activity::Mounted,
            _ => Activity::Stalled,
        },
        (_, None) if seen.mounts.is_some() => Activity::Starting,
        _ => Activity::Mounted,
    }
}
