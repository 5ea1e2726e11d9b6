//! The *peers*: other lock services that the benchmark compares with Glockwork. The benchmark starts and stops those
//! that are installed.
//!
//! Their guarantees differ; each service's file describes its locks and settings. The clients are minimal, so that the
//! figures reflect the service.

mod daemons;
mod etcd;
mod failover;
mod in_order;
mod postgresql;
mod redis;
mod zookeeper;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fmt, io};

use clap::ValueEnum;
use tokio::time::{sleep, timeout};

use self::daemons::Daemons;
use crate::clients::{self, ManyLocks};
use crate::host::{Usage, family, on_path};
use crate::report::Service;
use crate::scenario::Scenario;
use crate::tally::Tally;

/// A replicated service is measured with one server and with this many.
const SEVERAL: usize = 3;

/// Another lock service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Kind {
    /// Keys with a token and a time to live: one server, nothing replicated
    Redis,
    /// Advisory locks: one server, nothing replicated
    Postgresql,
    /// etcd's lock service, stored on the disks of a majority: one server, and three
    Etcd,
    /// ZooKeeper's lock recipe, stored on the disks of a majority: one server, and three
    Zookeeper,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Redis => "redis",
            Self::Postgresql => "postgresql",
            Self::Etcd => "etcd",
            Self::Zookeeper => "zookeeper",
        }
    }

    /// Returns the Debian package that contains the server.
    const fn package(self) -> &'static str {
        match self {
            Self::Redis => "redis-server",
            Self::Postgresql => "postgresql",
            Self::Etcd => "etcd-server",
            Self::Zookeeper => "zookeeper",
        }
    }

    /// Finds the server program.
    fn program(self) -> Option<PathBuf> {
        match self {
            Self::Redis => on_path("redis-server"),
            Self::Postgresql => postgresql::program(),
            Self::Etcd => on_path("etcd"),
            Self::Zookeeper => zookeeper::program(),
        }
    }

    const fn sizes(self) -> &'static [usize] {
        match self {
            Self::Redis | Self::Postgresql => &[1],
            Self::Etcd | Self::Zookeeper => &[1, SEVERAL],
        }
    }
}

/// An installed service and the number of servers to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Installed {
    kind: Kind,
    program: PathBuf,
    pub(crate) servers: usize,
}

impl fmt::Display for Installed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, servers) = (self.kind.name(), self.servers);
        write!(f, "{name}, servers: {servers}")
    }
}

/// Returns each installed service in each of its cluster sizes. Prints a note for those that are missing.
pub(crate) fn installed(kinds: &[Kind]) -> Vec<Installed> {
    let mut all = Vec::new();
    for &kind in kinds {
        let Some(program) = kind.program() else {
            let (name, package) = (kind.name(), kind.package());
            eprintln!(
                "{name} is not installed, so it is left out; on Debian, install the package {package}"
            );
            continue;
        };
        all.extend(kind.sizes().iter().map(|&servers| Installed {
            kind,
            program: program.clone(),
            servers,
        }));
    }
    if all.is_empty() && !kinds.is_empty() {
        eprintln!("no other lock service is installed, so only glockwork is measured");
    }
    all
}

/// Starts a service and warms it up for `warm_up`. If that fails, prints why and removes the service from `all`.
pub(crate) async fn start(
    all: &mut Vec<Installed>,
    one: &Installed,
    clients: usize,
    warm_up: Duration,
) -> Option<Peer> {
    eprintln!("{one}");
    match Peer::start(one, clients, warm_up).await {
        Ok(peer) => Some(peer),
        Err(error) => {
            let name = one.kind.name();
            eprintln!("{name} does not start, so it is left out: {error}");
            all.retain(|other| other != one);
            None
        }
    }
}

/// How long clients may take for their last locks after a measurement has ended.
const LATE_MAX: Duration = Duration::from_secs(20);
/// The timeout of [`Peer::hold`].
const HELD_MAX: Duration = Duration::from_secs(300);

/// Clients of one service.
enum Clients {
    Redis(Vec<redis::Client>),
    Postgresql(Vec<postgresql::Client>),
    Etcd(Vec<etcd::Client>),
    Zookeeper(Vec<zookeeper::Client>),
}

/// A running service and its clients. Dropping this stops the service.
pub(crate) struct Peer {
    pub(crate) service: Service,
    clients: Clients,
    daemons: Daemons,
    /// The index of the leader, to which the clients are connected.
    leader: usize,
}

impl Peer {
    /// Starts the service and warms it up for `warm_up`, because Java is slow until its JIT compiler has run.
    async fn start(one: &Installed, clients: usize, warm_up: Duration) -> io::Result<Self> {
        let (program, servers) = (&one.program, one.servers);
        let mut daemons = Daemons::new()?;
        let (version, leader, clients) = match one.kind {
            Kind::Redis => {
                let started = redis::start(&mut daemons, program, clients).await?;
                (version_of(program)?, 0, Clients::Redis(started))
            }
            Kind::Postgresql => {
                let started = postgresql::start(&mut daemons, program, clients).await?;
                (version_of(program)?, 0, Clients::Postgresql(started))
            }
            Kind::Etcd => {
                let started = etcd::start(&mut daemons, program, servers, clients).await?;
                (version_of(program)?, started.0, Clients::Etcd(started.1))
            }
            Kind::Zookeeper => {
                let (said, leader, started) =
                    zookeeper::start(&mut daemons, program, servers, clients).await?;
                (version_in(&said), leader, Clients::Zookeeper(started))
            }
        };
        let mut peer = Self {
            service: Service {
                name: one.kind.name(),
                version,
                servers: Some(servers),
            },
            clients,
            daemons,
            leader,
        };
        peer.run(Scenario::Conc, warm_up).await?;
        Ok(peer)
    }

    /// Returns whether the service supports the scenario.
    pub(crate) const fn has(&self, scenario: Scenario) -> bool {
        let has = match scenario {
            // Redis has no wait queue; its clients poll.
            Scenario::Handoff => !matches!(self.clients, Clients::Redis(_)),
            Scenario::Shared => {
                matches!(self.clients, Clients::Postgresql(_) | Clients::Zookeeper(_))
            }
            _ => true,
        };
        has && scenario.is_common()
    }

    /// Runs the scenario for `duration`.
    pub(crate) async fn run(
        &mut self,
        scenario: Scenario,
        duration: Duration,
    ) -> io::Result<Tally> {
        let work = async {
            match &mut self.clients {
                Clients::Redis(all) => work(all, scenario, duration).await,
                Clients::Postgresql(all) => work(all, scenario, duration).await,
                Clients::Etcd(all) => work(all, scenario, duration).await,
                Clients::Zookeeper(all) => work(all, scenario, duration).await,
            }
        };
        let late = || {
            let late = LATE_MAX.as_secs();
            io::Error::other(format!("a client has waited for a lock for {late} s"))
        };
        timeout(duration + LATE_MAX, work)
            .await
            .map_err(|_| late())?
    }

    /// Acquires and keeps `locks` locks. Returns by how many bytes the servers grew.
    pub(crate) async fn hold(&mut self, locks: u32) -> io::Result<u64> {
        let before = self.memory().await?;
        let held = async {
            match &mut self.clients {
                Clients::Redis(all) => all[0].hold(locks).await,
                Clients::Postgresql(all) => all[0].hold(locks).await,
                Clients::Etcd(all) => all[0].hold(locks).await,
                Clients::Zookeeper(all) => all[0].hold(locks).await,
            }
        };
        let late = || io::Error::other("the service did not grant the locks in time");
        timeout(HELD_MAX, held).await.map_err(|_| late())??;
        Ok(self.memory().await?.saturating_sub(before))
    }

    async fn memory(&self) -> io::Result<u64> {
        if !matches!(self.clients, Clients::Zookeeper(_)) {
            return Ok(Usage::now(Some(&self.processes())).memory);
        }
        let mut bytes = 0;
        for (number, process) in self.daemons.processes().into_iter().enumerate() {
            bytes += zookeeper::live_heap(process, &self.daemons.log(number)).await?;
        }
        Ok(bytes)
    }

    /// Runs the clients for `duration`, and kills the leader once `after` has passed.
    pub(crate) async fn fail_over(
        &mut self,
        after: Duration,
        duration: Duration,
    ) -> io::Result<Tally> {
        let work = async {
            match &mut self.clients {
                Clients::Redis(_) | Clients::Postgresql(_) => {
                    Err(io::Error::other("its locks end with its only server"))
                }
                Clients::Etcd(all) => failover::run(all, duration).await,
                Clients::Zookeeper(all) => failover::run(all, duration).await,
            }
        };
        let killed = async {
            sleep(after).await;
            self.daemons.kill(self.leader);
        };
        let both = async { tokio::join!(work, killed) };
        let late = || io::Error::other("its clients find no working server");
        let (tally, ()) = timeout(duration + LATE_MAX, both)
            .await
            .map_err(|_| late())?;
        tally
    }

    /// Returns the process IDs of the servers and their descendants.
    pub(crate) fn processes(&self) -> Vec<u32> {
        let daemons = self.daemons.processes();
        daemons.into_iter().flat_map(family).collect()
    }
}

/// Runs a scenario on the clients of any service.
async fn work<C: ManyLocks>(
    all: &mut Vec<C>,
    scenario: Scenario,
    duration: Duration,
) -> io::Result<Tally> {
    if scenario == Scenario::Pipelined {
        let mut tally = Tally::default();
        tally.add(all[0].pipelined(Instant::now() + duration).await?);
        return Ok(tally);
    }
    clients::run(all, scenario, duration).await
}

fn version_of(program: &Path) -> io::Result<Option<String>> {
    let said = Command::new(program).arg("--version").output()?;
    Ok(version_in(&String::from_utf8_lossy(&said.stdout)))
}

/// Finds the first dotted number.
fn version_in(text: &str) -> Option<String> {
    let mut words = text.split(|one: char| !one.is_ascii_digit() && one != '.');
    let version = words.find(|word| word.trim_matches('.').contains('.'))?;
    Some(version.trim_matches('.').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_parsed_from_server_output() {
        for (said, version) in [
            (
                "Redis server v=7.0.15 sha=00000000:0 malloc=jemalloc-5.3.0",
                "7.0.15",
            ),
            (
                "postgres (PostgreSQL) 15.13 (Debian 15.13-0+deb12u1)",
                "15.13",
            ),
            (
                "etcd Version: 3.4.23\nGit SHA: Not provided (use ./build)",
                "3.4.23",
            ),
            (
                "Zookeeper version: 3.8.0-${mvngit.commit.id}, built on 2022",
                "3.8.0",
            ),
        ] {
            assert_eq!(version_in(said).as_deref(), Some(version));
        }
        assert_eq!(version_in("none. 7"), None);
    }
}
