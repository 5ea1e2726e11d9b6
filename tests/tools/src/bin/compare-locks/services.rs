//! The *peers*: other lock services that the benchmark compares with Glockwork. The benchmark starts and stops those
//! that are installed.
//!
//! Their guarantees differ; each service's file describes its locks and settings. The clients are minimal, so that the
//! figures reflect the service.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use clap::ValueEnum;
use glockwork_bench::host::resident_bytes;
use glockwork_bench::peer::{Installed, Peer};
use glockwork_bench::{Scenario, Service, Tally, clients};
use procfs::process::Process;
use tokio::time::{sleep, timeout};
use which::which;

use crate::daemons::Daemons;
use crate::in_order::Pipeline;
use crate::many_locks::ManyLocks;
use crate::{etcd, failover, postgresql, redis, zookeeper};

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
            Self::Redis => which("redis-server").ok(),
            Self::Postgresql => postgresql::program(),
            Self::Etcd => which("etcd").ok(),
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
struct Program {
    kind: Kind,
    program: PathBuf,
    servers: usize,
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, servers) = (self.kind.name(), self.servers);
        write!(f, "{name} x{servers}")
    }
}

/// Returns each installed service in each of its cluster sizes. Prints a note for those that are missing.
pub(crate) fn installed(kinds: &[Kind]) -> Vec<Rc<dyn Installed>> {
    let mut all: Vec<Rc<dyn Installed>> = Vec::new();
    for &kind in kinds {
        let Some(program) = kind.program() else {
            let (name, package) = (kind.name(), kind.package());
            eprintln!(
                "{name} is not installed, so it is left out; on Debian, install the package {package}"
            );
            continue;
        };
        for &servers in kind.sizes() {
            let program = program.clone();
            all.push(Rc::new(Program {
                kind,
                program,
                servers,
            }));
        }
    }
    if all.is_empty() {
        eprintln!("no other lock service is installed, so only glockwork is measured");
    }
    all
}

/// How long clients may take for their last locks after a measurement has ended.
const LATE_MAX: Duration = Duration::from_secs(20);
/// The timeout of [`Peer::hold`].
const HELD_MAX: Duration = Duration::from_secs(300);

/// Clients of one service.
enum Clients {
    Redis(Vec<Pipeline<redis::Client>>),
    Postgresql(Vec<Pipeline<postgresql::Client>>),
    Etcd(Vec<etcd::Client>),
    Zookeeper(Vec<Pipeline<zookeeper::Client>>),
}

/// A running service and its clients. Dropping this stops the service.
struct Running {
    service: Service,
    clients: Clients,
    daemons: Daemons,
    /// The index of the leader, to which the clients are connected.
    leader: usize,
}

#[tonic::async_trait(?Send)]
impl Installed for Program {
    fn is_replicated(&self) -> bool {
        self.servers > 1
    }

    async fn start(&self, clients: usize, warm_up: Duration) -> io::Result<Box<dyn Peer>> {
        let (program, servers) = (&self.program, self.servers);
        let mut daemons = Daemons::new()?;
        let (version, leader, clients) = match self.kind {
            Kind::Redis => {
                let started = redis::start(&mut daemons, program, clients).await?;
                (
                    version_of(program)?,
                    0,
                    Clients::Redis(started.into_iter().map(Pipeline).collect()),
                )
            }
            Kind::Postgresql => {
                let started = postgresql::start(&mut daemons, program, clients).await?;
                (
                    version_of(program)?,
                    0,
                    Clients::Postgresql(started.into_iter().map(Pipeline).collect()),
                )
            }
            Kind::Etcd => {
                let started = etcd::start(&mut daemons, program, servers, clients).await?;
                (version_of(program)?, started.0, Clients::Etcd(started.1))
            }
            Kind::Zookeeper => {
                let (said, leader, started) =
                    zookeeper::start(&mut daemons, program, servers, clients).await?;
                (
                    version_in(&said),
                    leader,
                    Clients::Zookeeper(started.into_iter().map(Pipeline).collect()),
                )
            }
        };
        let mut peer = Running {
            service: Service {
                name: self.kind.name(),
                version,
                servers: Some(servers),
            },
            clients,
            daemons,
            leader,
        };
        // Java is slow until its JIT compiler has run.
        peer.run(Scenario::Conc, warm_up).await?;
        Ok(Box::new(peer))
    }
}

impl Running {
    async fn memory(&self) -> io::Result<u64> {
        if !matches!(self.clients, Clients::Zookeeper(_)) {
            return Ok(self.processes().iter().filter_map(resident_bytes).sum());
        }
        let mut bytes = 0;
        for (number, process) in self.daemons.processes().into_iter().enumerate() {
            bytes += zookeeper::live_heap(process, &self.daemons.log(number)).await?;
        }
        Ok(bytes)
    }
}

#[tonic::async_trait(?Send)]
impl Peer for Running {
    fn service(&self) -> &Service {
        &self.service
    }

    fn has(&self, scenario: Scenario) -> bool {
        match scenario {
            // Redis has no wait queue; its clients poll.
            Scenario::Handoff => !matches!(self.clients, Clients::Redis(_)),
            Scenario::Shared => {
                matches!(self.clients, Clients::Postgresql(_) | Clients::Zookeeper(_))
            }
            _ => true,
        }
    }

    async fn run(&mut self, scenario: Scenario, duration: Duration) -> io::Result<Tally> {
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

    async fn hold(&mut self, locks: u32) -> io::Result<u64> {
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

    async fn fail_over(&mut self, after: Duration, duration: Duration) -> io::Result<Tally> {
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

    fn processes(&self) -> Vec<u32> {
        let daemons = self.daemons.processes();
        daemons.into_iter().flat_map(family).collect()
    }
}

/// Returns a process and all its descendants. A database may run one process per client.
fn family(id: u32) -> Vec<u32> {
    let threads = Process::new(id.cast_signed()).and_then(|process| process.tasks());
    let threads = threads.into_iter().flatten().flatten();
    let children = threads.flat_map(|thread| thread.children().unwrap_or_default());
    [id].into_iter().chain(children.flat_map(family)).collect()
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
