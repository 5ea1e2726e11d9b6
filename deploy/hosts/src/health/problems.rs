//! Turns the symptoms in a cluster's status into a list of problems, each with the next step for the operator.
//!
//! One cause often has many symptoms, but should be reported as only one problem. So the symptoms are collected from
//! the most to the least useful, and only the first symptom of each cause is reported. A host is *away* if several of
//! its parts are missing and none responds, which counts as a single cause.

use std::collections::{BTreeMap, BTreeSet};

use dlm_admin::inspect::{Blocked, ClusterServer, ClusterSession, ClusterStatus};
use dlm_admin::nodes::{FoundMount, Hindrance};
use glockwork_proto::internal::{FENCE_FAILS, REPLAY_OF};

use super::model::{Activity, MountState, Problem, Seen, TWO_SERVERS, VolumeState, sessions_of};
use crate::calls::PORT;
use crate::member_list::{Host, MemberList};
use crate::servers::{is_wanted, server_of};
use crate::units;
use crate::volumes::unit_name;

const SOON: &str = "this should resolve within seconds; if not, see docs/troubleshooting.md";

/// The part of a host that shows a symptom.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    /// Its unresponsive or dead sessions.
    Sessions,
    Server,
    Service,
    Mount(String),
}

struct Finder<'a> {
    member_list: &'a MemberList,
    cluster: &'a ClusterStatus,
    seen: Seen<'a>,
    silent_services: &'a [String],
    /// The causes that have already been reported as a problem. For a host that is away, the part is `None`.
    known: BTreeSet<(String, Option<Part>)>,
    problems: Vec<Problem>,
}

pub(super) fn find(
    member_list: &MemberList,
    seen: Seen<'_>,
    volumes: &[VolumeState],
    silent_services: &[String],
) -> Vec<Problem> {
    let mut finder = Finder {
        member_list,
        cluster: &seen.overview.status,
        seen,
        silent_services,
        known: BTreeSet::new(),
        problems: Vec::new(),
    };
    let reports = seen.mounts.unwrap_or_default();
    finder.deaths();
    reports
        .iter()
        .for_each(|mount| finder.report(mount, volumes));
    finder.silences();
    // Each of the causes above also makes requests wait, so report a long wait only if there is no such cause.
    if finder.problems.is_empty() {
        finder.longest_wait(reports);
    }
    finder.servers();
    volumes
        .iter()
        .flat_map(|it| &it.mounts)
        .for_each(|mount| finder.missing_mount(mount));
    finder.services();
    finder.slots();
    finder.warnings();
    finder.problems
}

const fn is_absent(server: &ClusterServer) -> bool {
    server.report.is_none() || server.incarnation.is_none()
}

fn is_lost(session: &ClusterSession) -> bool {
    !session.is_live() || session.is_silent()
}

impl<'a> Finder<'a> {
    fn add(&mut self, what: impl Into<String>, next: impl Into<String>) {
        let (what, next) = (what.into(), next.into());
        self.problems.push(Problem { what, next });
    }

    /// Adds a symptom of the host or session `name`, unless its cause has already been reported.
    fn add_for(&mut self, name: &str, part: Part, what: String, next: String) {
        let (is_away, name) = (
            self.host(name).is_some_and(|it| self.is_away(it)),
            self.host_name(name),
        );
        if !self
            .known
            .insert((name.clone(), Some(part.clone()).filter(|_| !is_away)))
        {
            return;
        }
        match part {
            _ if !is_away => self.add(what, next),
            Part::Sessions => self.add(format!("{name} is down or out of reach: {what}"), next),
            _ => self.add(
                format!("{name} is down or out of reach"),
                format!(
                    "start {name}, or repair its network; if it is permanently off, run \
                     dlm cluster remove --powered-off {name}"
                ),
            ),
        }
    }

    fn host(&self, name: &str) -> Option<&'a Host> {
        Some(self.member_list.find(name)?.1)
    }

    fn host_name(&self, name: &str) -> String {
        self.host(name).map_or(name, |host| &host.name).into()
    }

    fn is_away(&self, host: &Host) -> bool {
        let server = server_of(self.cluster, host);
        let sessions = sessions_of(self.member_list, host, &self.cluster.sessions);
        self.silent_services.contains(&host.name)
            && server.map_or_else(
                || {
                    (host.server.is_some() || !host.mounts.is_empty())
                        && sessions.iter().all(|it| is_lost(it))
                },
                |it| it.report.is_none(),
            )
    }

    fn deaths(&mut self) {
        for blocked in &self.cluster.blocked {
            let line = blocked.to_string();
            match blocked {
                Blocked::NoLeader => self.add(
                    "the cluster has no leader",
                    "start a majority of the lock servers, or repair their network",
                ),
                Blocked::Fence {
                    session,
                    command: true,
                    ..
                } => {
                    let name = self.host_name(&session.name);
                    let what = line.rsplit_once("; ").map_or(&*line, |(what, _)| what);
                    let what = what.replacen(&session.to_string(), &name, 1);
                    let next =
                        format!("boot {name}, or power it off and run dlm fence confirm {name}");
                    self.add_for(&name, Part::Sessions, what, next);
                }
                Blocked::Replay {
                    session, replayer, ..
                } => {
                    let (start, mut lines) = (
                        format!("{REPLAY_OF} {session}"),
                        self.seen.overview.warnings.iter(),
                    );
                    let progress =
                        lines.find_map(|it| Some(format!(", which{}", it.split_once(&start)?.1)));
                    let next = replayer
                        .as_ref()
                        .map_or("mount that volume on any host", |_| SOON);
                    self.add_for(
                        &session.name,
                        Part::Sessions,
                        line + &progress.unwrap_or_default(),
                        next.into(),
                    );
                }
                _ => {}
            }
        }
    }

    fn silences(&mut self) {
        for session in self
            .cluster
            .sessions
            .iter()
            .filter(|it| it.is_live() && it.is_silent())
        {
            let name = self.host_name(&session.name);
            let next =
                format!("check {name} and its network; if it is off, run dlm fence confirm {name}");
            let what = format!(
                "the session {} ({}) is unresponsive",
                session.name, session.session
            );
            self.add_for(&name, Part::Sessions, what, next);
        }
    }

    /// Adds what a mount says about itself.
    fn report(&mut self, mount: &FoundMount, volumes: &[VolumeState]) {
        let FoundMount {
            name, directory, ..
        } = mount;
        let host = self.host_name(name);
        let is_this = |it: &&MountState| it.directory == *directory && it.host == host;
        let volume = volumes
            .iter()
            .find(|it| it.mounts.iter().any(|it| is_this(&it)));
        let restart = match volume {
            Some(_) => format!(
                "stop the programs that use it, and run systemctl restart {} there",
                unit_name(directory)
            ),
            None => "stop the programs that use it, and mount it again".into(),
        };
        let (what, next) = match (&mount.failure, &mount.stall, mount.hindrance) {
            (Some(why), ..) => (format!("{directory} has failed on {name}: {why}"), restart),
            (_, Some(why), _) => (
                format!("{directory} on {name}: {why}"),
                "check that host's connection to the disk".into(),
            ),
            (.., Some(why @ Hindrance::Detached)) => {
                (format!("the mount of {directory} on {name} {why}"), restart)
            }
            // All mounts of a volume produce the same text, so the health status lists the problem only once.
            (.., Some(why @ (Hindrance::Frozen | Hindrance::Full))) => {
                let directory = volume.map_or(directory, |it| &it.directory);
                let first =
                    volume.and_then(|it| it.mounts.iter().find(|it| it.state == Activity::Stalled));
                let next = match (why, first) {
                    (Hindrance::Full, _) => format!(
                        "remove files, or enlarge the disk and run fs-node grow {directory}"
                    ),
                    (_, Some(it)) => format!(
                        "wait for the snapshot, or run fs-node thaw {} on {}",
                        it.device, it.host
                    ),
                    (_, None) => {
                        "wait for the snapshot, or run fs-node thaw with its device".into()
                    }
                };
                return self.add(format!("{directory} {why}"), next);
            }
            _ => return,
        };
        self.add_for(name, Part::Mount(directory.clone()), what, next);
    }

    fn longest_wait(&mut self, mounts: &[FoundMount]) {
        if let Some(FoundMount {
            name,
            directory,
            hindrance: Some(why),
            ..
        }) = mounts.iter().max_by_key(|it| it.hindrance)
        {
            self.add(
                format!("the mount of {directory} on {name} {why}"),
                "see what it waits for with dlm graph",
            );
        }
    }

    fn missing_mount(
        &mut self,
        MountState {
            host,
            directory,
            state,
            ..
        }: &MountState,
    ) {
        if matches!(state, Activity::Unmounted | Activity::Starting) {
            let next = format!(
                "see systemctl status {} there, or repeat fs-node add",
                unit_name(directory)
            );
            self.add_for(
                host,
                Part::Mount(directory.clone()),
                format!("{directory} is not mounted on {host}"),
                next,
            );
        }
    }

    fn servers(&mut self) {
        let (member_list, cluster) = (self.member_list, self.cluster);
        for server in cluster.servers.iter().filter(|it| is_absent(it)) {
            let host = member_list
                .hosts
                .values()
                .find(|host| server_of(cluster, host) == Some(server));
            let (number, at) = (server.server, &server.peer_endpoint);
            match host.map(|host| &host.name) {
                Some(name) => self.add_for(
                    name,
                    Part::Server,
                    format!("the lock server of {name} is down or out of reach"),
                    format!(
                        "start {name}, or see dlm status and systemctl status dlm-server there"
                    ),
                ),
                None => self.add(
                    format!("server {number} at {at} is down"),
                    format!("start it, or run dlm server remove {number}"),
                ),
            }
        }
        if let (2, Some((what, next))) = (cluster.servers.len(), TWO_SERVERS.rsplit_once("; ")) {
            self.add(what, next);
        }
        for host in member_list
            .hosts
            .values()
            .filter(|_| cluster.leader.is_some())
        {
            if is_wanted(member_list, host)
                || host.server.is_some() && server_of(cluster, host).is_none()
            {
                let name = &host.name;
                self.add_for(
                    name,
                    Part::Server,
                    format!("{name} should run a lock server"),
                    format!("run dlm cluster init on {name}"),
                );
            }
        }
    }

    fn services(&mut self) {
        for name in BTreeSet::from_iter(self.silent_services) {
            let what = format!(
                "{} does not respond on {name}, so that host's certificate may not be renewed",
                units::HOST
            );
            let next = format!(
                "run systemctl start {} there, and open port {PORT}",
                units::HOST
            );
            self.add_for(name, Part::Service, what, next);
        }
    }

    /// Adds the waits that should end by themselves.
    fn slots(&mut self) {
        let is_down = |number| {
            self.cluster
                .servers
                .iter()
                .any(|it| it.server == number && is_absent(it))
        };
        let blocks = self.cluster.blocked.iter();
        for blocked in Vec::from_iter(
            blocks.filter(|it| !matches!(it, Blocked::NoLease { server, .. } if is_down(*server))),
        ) {
            match blocked {
                Blocked::Fence { session, .. } | Blocked::Reassert { session, .. } => {
                    self.add_for(
                        &session.name,
                        Part::Sessions,
                        blocked.to_string(),
                        SOON.into(),
                    );
                }
                Blocked::NoLeader | Blocked::Replay { .. } | Blocked::UnknownLocks { .. } => {}
                _ if self.cluster.leader.is_none() => {}
                _ => self.add(blocked.to_string(), SOON),
            }
        }
    }

    /// Returns whether a server's warning is about a server or a session that has already been reported as a problem.
    fn is_explained(&self, text: &str) -> bool {
        let mut absent = self.cluster.servers.iter().filter(|it| is_absent(it));
        let is_gone = |it: &&ClusterSession| {
            is_lost(it) || self.host(&it.name).is_some_and(|it| self.is_away(it))
        };
        let mut lost = self.cluster.sessions.iter().filter(is_gone);
        absent.any(|it| text.ends_with(&format!("cannot reach server {}", it.server)))
            || lost.any(|it| text.contains(&format!("{} ({})", it.name, it.session)))
    }

    fn warnings(&mut self) {
        let overview = self.seen.overview;
        for line in &overview.disagreements {
            self.add(
                line,
                "use the same settings in each dlm-server.toml, and restart one server at a time",
            );
        }
        // Warnings with the same advice, such as those of all servers about one fence or link, are one problem.
        let mut by_advice = BTreeMap::<_, Vec<&str>>::new();
        for line in overview
            .warnings
            .iter()
            .filter(|line| !self.is_explained(line))
        {
            let usual = "see journalctl -u dlm-server on that server's host, and docs/failures.md";
            let (what, next) = line.rsplit_once("; ").unwrap_or((line, usual));
            let same = by_advice.entry(next).or_default();
            let fence = what.find(FENCE_FAILS).map(|at| &what[at..]);
            if !same
                .iter()
                .any(|known| known.ends_with(fence.unwrap_or(what)))
            {
                same.push(what);
            }
        }
        for (next, whats) in by_advice {
            self.add(whats.join("; "), next);
        }
    }
}
