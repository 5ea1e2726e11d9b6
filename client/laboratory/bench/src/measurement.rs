//! Runs the benchmark. Glockwork, the other lock services (*peers*) and the echo servers run each scenario alternately,
//! with one timed run for each service in each round.
//!
//! An echo server only replies, so it shows the *baseline*: the minimum cost of a round trip.

use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use dlm_locks::{ConnectOptions, Lockspace, Servers};

use crate::affinity::Pinned;
use crate::arguments::BenchArguments;
use crate::cluster::Cluster;
use crate::echo::{Echo, Transport};
use crate::error::BenchError;
use crate::host::Usage;
use crate::load::{self, Load};
use crate::peer::{Installed, Peer};
use crate::report::{Document, EchoBaseline, Measured, Report, Service};
use crate::scenario::Scenario;
use crate::tally::Tally;

/// The number of locks in the `memory` scenario.
const LOCKS: u32 = 100_000;
/// When the `failover` scenario kills the leader, and how long it runs in total.
const KILLED_AFTER: Duration = Duration::from_secs(1);
const FAILOVER_DURATION: Duration = Duration::from_secs(6);

/// Runs the scenarios that `arguments` select, and prints progress to standard error. Dropping the future kills all
/// processes that it has started.
///
/// `others` are the lock services to compare with. `open` joins the cluster and opens the named lockspace. The caller
/// provides it so that it can close the sessions even after it has dropped this future.
///
/// # Errors
/// A [`BenchError`], or the error of `open`.
pub async fn measure<E: From<BenchError>>(
    servers: &Servers,
    arguments: &BenchArguments,
    others: Vec<Rc<dyn Installed>>,
    open: impl AsyncFn(ConnectOptions, &str) -> Result<Lockspace, E>,
) -> Result<Document, E> {
    let started = arguments.start;
    let wanted: Vec<Scenario> = if arguments.scenarios.is_empty() {
        let all = Scenario::value_variants().iter().copied();
        all.filter(|scenario| scenario.can_run(started)).collect()
    } else {
        arguments.scenarios.clone()
    };
    if let Some(one) = wanted.iter().find(|one| !one.can_run(started)) {
        return Err(BenchError::NeedsServers { what: one.name() }.into());
    }
    let mut bench = Bench::new(servers, arguments, others, open).await?;
    if wanted.contains(&Scenario::Memory) {
        bench.memory().await?;
    }
    let turns = wanted.iter().filter(|scenario| !scenario.is_once());
    let (common, own): (Vec<Scenario>, Vec<Scenario>) =
        turns.partition(|scenario| scenario.is_common());
    if !common.is_empty() {
        bench.start_peers().await;
    }
    for scenarios in [common, own] {
        for round in 1..=arguments.rounds {
            for &scenario in &scenarios {
                let (name, rounds) = (scenario.name(), arguments.rounds);
                eprintln!("{name}, round {round} of {rounds}");
                bench.turn(scenario).await?;
            }
        }
        // Even idle services take CPU time from the one being measured.
        bench.peers.clear();
    }
    if wanted.contains(&Scenario::Failover) {
        bench.failover().await?;
    }
    Ok(bench.report.finish())
}

/// The services under test and their results so far.
struct Bench {
    /// The servers of `--start`.
    cluster: Option<Cluster>,
    service: Service,
    echo: Echo,
    load: Load,
    /// Other services that can be started.
    others: Vec<Rc<dyn Installed>>,
    /// Other services that are running.
    peers: Vec<Box<dyn Peer>>,
    clients: usize,
    duration: Duration,
    report: Report,
}

impl Bench {
    async fn new<E: From<BenchError>>(
        servers: &Servers,
        arguments: &BenchArguments,
        others: Vec<Rc<dyn Installed>>,
        open: impl AsyncFn(ConnectOptions, &str) -> Result<Lockspace, E>,
    ) -> Result<Self, E> {
        let cluster = match arguments.start {
            Some(count) => Some(Cluster::start(count as usize).await?),
            None => None,
        };
        let servers = cluster.as_ref().map_or(servers, Cluster::servers);
        let clients = arguments.clients as usize;
        let load = Load::connect(servers, clients, open).await?;
        let echo = Echo::start(clients).await.map_err(BenchError::Io)?;
        Ok(Self {
            service: Service {
                name: "glockwork",
                version: None,
                servers: arguments.start.map(|count| count as usize),
            },
            cluster,
            echo,
            load,
            others,
            peers: Vec::new(),
            clients,
            duration: Duration::from_secs(arguments.seconds),
            report: Report::new(arguments.start, clients),
        })
    }

    /// Starts another service. If that fails, prints why and leaves the service out from now on.
    async fn start_peer(
        &mut self,
        one: &Rc<dyn Installed>,
        clients: usize,
        warm_up: Duration,
    ) -> Option<Box<dyn Peer>> {
        eprintln!("{one}");
        let started = one.start(clients, warm_up).await;
        if let Err(error) = &started {
            eprintln!("{one} does not start, so it is left out: {error}");
            self.others.retain(|other| !Rc::ptr_eq(other, one));
        }
        started.ok()
    }

    async fn start_peers(&mut self) {
        for one in self.others.clone() {
            let started = self.start_peer(&one, self.clients, self.duration).await;
            self.peers.extend(started);
        }
    }

    /// Runs one round of a scenario: a timed run on every service that supports it.
    async fn turn(&mut self, scenario: Scenario) -> Result<(), BenchError> {
        let echo = match scenario.baseline() {
            Some(baseline) => {
                self.baseline(Transport::Tcp, baseline).await?;
                Some(self.baseline(Transport::Grpc, baseline).await?)
            }
            None => None,
        };
        let servers = self.cluster.as_ref().map(Cluster::processes);
        let pinned = self.pin(scenario, servers.as_deref())?;
        let work = self.load.run(scenario, self.duration);
        let turn = measured(servers.as_deref(), echo, work).await?;
        drop(pinned);
        self.report.add(scenario, &self.service, turn);
        for mut peer in std::mem::take(&mut self.peers) {
            if peer.has(scenario) {
                let servers = peer.processes();
                let pinned = self.pin(scenario, Some(&servers))?;
                let work = peer.run(scenario, self.duration);
                let turn = measured(Some(&servers), echo, work).await;
                drop(pinned);
                match turn {
                    Ok(turn) => self.report.add(scenario, peer.service(), turn),
                    Err(error) => {
                        eprintln!(
                            "{} is skipped for the rest of the benchmark: {error}",
                            peer.service()
                        );
                        continue;
                    }
                }
            }
            self.peers.push(peer);
        }
        Ok(())
    }

    /// Runs an echo for half the duration of a lock service's timed run.
    async fn baseline(
        &mut self,
        transport: Transport,
        scenario: Scenario,
    ) -> Result<EchoBaseline, BenchError> {
        let echo_processes = self.echo.processes();
        let pinned = self.pin(scenario, Some(&echo_processes))?;
        let work = self.echo.run(transport, scenario, self.duration / 2);
        let turn = measured(Some(&echo_processes), None, work).await?;
        drop(pinned);
        let result = EchoBaseline {
            per_second: turn.per_second(),
            median_us: turn.tally.median(),
        };
        let service = Service {
            name: transport.name(),
            version: None,
            servers: None,
        };
        self.report.add(scenario, &service, turn);
        Ok(result)
    }

    /// Pins this process and the servers to one CPU to measure latency, or to different CPUs to measure one client's
    /// throughput. Without `--start`, Glockwork's servers cannot be pinned, so for fairness no service is pinned.
    fn pin(
        &self,
        scenario: Scenario,
        servers: Option<&[u32]>,
    ) -> Result<Option<Pinned>, BenchError> {
        let Some(servers) = servers.filter(|_| self.cluster.is_some()) else {
            return Ok(None);
        };
        let pinned = match scenario {
            Scenario::Seq => Pinned::together(servers),
            Scenario::Pipelined => Pinned::apart(servers),
            _ => return Ok(None),
        };
        pinned.map(Some).map_err(BenchError::Io)
    }

    /// Measures the servers' memory for held locks. Starts each other service afresh, one at a time.
    async fn memory(&mut self) -> Result<(), BenchError> {
        eprintln!("memory");
        let servers = self.cluster.as_ref().map(Cluster::processes);
        let before = Usage::now(servers.as_deref());
        let held = self.load.hold(LOCKS as usize).await?;
        let now = Usage::now(servers.as_deref());
        load::release(held).await?;
        let bytes = now.memory.saturating_sub(before.memory);
        self.report.add_memory(&self.service, bytes);
        for one in self.others.clone() {
            let started = self.start_peer(&one, 1, Duration::ZERO).await;
            let Some(mut peer) = started else { continue };
            eprintln!("memory, {}", peer.service());
            match peer.hold(LOCKS).await {
                Ok(bytes) => self.report.add_memory(peer.service(), bytes),
                Err(error) => {
                    eprintln!(
                        "{} is left out of this measurement: {error}",
                        peer.service()
                    )
                }
            }
        }
        Ok(())
    }

    /// Kills the leader of each replicated service under load.
    async fn failover(&mut self) -> Result<(), BenchError> {
        eprintln!("failover");
        let cluster = self.cluster.as_mut().expect("failover requires --start");
        let killed = async {
            tokio::time::sleep(KILLED_AFTER).await;
            cluster.kill_leader().await
        };
        let work = self.load.run(Scenario::Failover, FAILOVER_DURATION);
        let (tally, killed) = tokio::join!(work, killed);
        killed?;
        self.report.add_failover(&self.service, tally?.longest());
        for one in self.others.clone() {
            if !one.is_replicated() {
                continue;
            }
            let started = self.start_peer(&one, self.clients, self.duration).await;
            let Some(mut peer) = started else { continue };
            eprintln!("failover, {}", peer.service());
            match peer.fail_over(KILLED_AFTER, FAILOVER_DURATION).await {
                Ok(tally) => self.report.add_failover(peer.service(), tally.longest()),
                Err(error) => {
                    eprintln!(
                        "{} is left out of this measurement: {error}",
                        peer.service()
                    )
                }
            }
        }
        Ok(())
    }
}

/// Runs `work` and measures its duration and resource usage.
async fn measured<E>(
    servers: Option<&[u32]>,
    echo: Option<EchoBaseline>,
    work: impl Future<Output = Result<Tally, E>>,
) -> Result<Measured, E> {
    let before = Usage::now(servers);
    let began = Instant::now();
    let tally = work.await?;
    Ok(Measured {
        tally,
        took: began.elapsed(),
        used: Usage::now(servers).since(&before),
        echo,
    })
}
