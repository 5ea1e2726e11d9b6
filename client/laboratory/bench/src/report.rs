//! Collects the benchmark's measurements, and reduces the timed runs of each scenario and service to one row.
//!
//! A *pair* is a lock and its unlock. An *echo* is a server that only replies, as a baseline.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZero;
use std::time::Duration;

use serde::Serialize;

use crate::host::Usage;
use crate::scenario::Scenario;
use crate::tally::Tally;
use crate::threads;

/// A measured lock service or echo.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Service {
    #[serde(rename = "service")]
    pub name: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The cluster's size. `None` for an echo, or if the benchmark did not start the servers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub servers: Option<usize>,
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)?;
        if let Some(version) = &self.version {
            write!(f, " {version}")?;
        }
        match self.servers {
            None | Some(1) => Ok(()),
            Some(servers) => write!(f, " x{servers}"),
        }
    }
}

/// The gRPC echo's result just before a timed run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EchoBaseline {
    /// Pairs of round trips per second.
    pub(crate) per_second: f64,
    /// The median duration of a pair.
    pub(crate) median_us: Option<u32>,
}

/// One timed run of a scenario.
pub(crate) struct Measured {
    pub(crate) tally: Tally,
    pub(crate) took: Duration,
    pub(crate) used: Usage,
    pub(crate) echo: Option<EchoBaseline>,
}

impl Measured {
    pub(crate) fn per_second(&self) -> f64 {
        self.tally.done as f64 / self.took.as_secs_f64()
    }
}

/// All measurements so far.
#[derive(Default)]
pub(crate) struct Report {
    started: Option<u64>,
    clients: usize,
    /// In display order.
    services: Vec<Service>,
    turns: BTreeMap<(Scenario, usize), Vec<Measured>>,
    memory: Vec<Memory>,
    failover: Vec<Failover>,
}

/// The memory that a service needs for 100,000 held locks.
#[derive(Debug, Serialize)]
pub struct Memory {
    #[serde(flatten)]
    pub service: Service,
    /// Summed over all servers.
    pub mib: f64,
}

/// The effect of the leader's death on clients.
#[derive(Debug, Serialize)]
pub struct Failover {
    #[serde(flatten)]
    pub service: Service,
    /// The longest that a client waited for a lock.
    pub longest_ms: f64,
}

/// The benchmark's result, as `--json` prints it.
#[derive(Debug, Serialize)]
pub struct Document {
    /// CPUs of this host.
    pub processors: usize,
    pub clients: usize,
    /// `None` if the benchmark used existing servers.
    pub servers_started: Option<u64>,
    /// The number of threads in the `threads` scenario.
    pub threads: usize,
    pub scenarios: Vec<Row>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub memory: Vec<Memory>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failover: Vec<Failover>,
}

/// The summary of all timed runs of one scenario with one service.
#[derive(Debug, Serialize)]
pub struct Row {
    #[serde(serialize_with = "name")]
    pub scenario: Scenario,
    #[serde(flatten)]
    pub service: Service,
    /// Minimum, median and maximum over all timed runs. Counts lock and unlock pairs, conversion pairs, or handoffs.
    pub per_second: [f64; 3],
    /// The median ratio to the rate of the gRPC echo, which takes two round trips per pair.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub of_echo: Option<f64>,
    /// For `seq`: an operation's latency in echo round trips, as a median of medians.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub round_trips: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub p50_us: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub p99_us: Option<u32>,
    /// CPU seconds per 10,000 pairs.
    pub cpu_client: f64,
    pub cpu_servers: Option<f64>,
    /// The busiest client's count divided by the least busy client's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unfairness: Option<f64>,
}

fn name<S: serde::Serializer>(scenario: &Scenario, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(&scenario.name())
}

impl Report {
    pub(crate) fn new(started: Option<u64>, clients: usize) -> Self {
        Self {
            started,
            clients,
            ..Self::default()
        }
    }

    pub(crate) fn add(&mut self, scenario: Scenario, service: &Service, turn: Measured) {
        let known = self.services.iter().position(|one| one == service);
        let place = known.unwrap_or_else(|| {
            self.services.push(service.clone());
            self.services.len() - 1
        });
        self.turns.entry((scenario, place)).or_default().push(turn);
    }

    pub(crate) fn add_memory(&mut self, service: &Service, bytes: u64) {
        self.memory.push(Memory {
            service: service.clone(),
            mib: bytes as f64 / f64::from(1 << 20),
        });
    }

    pub(crate) fn add_failover(&mut self, service: &Service, longest: Duration) {
        self.failover.push(Failover {
            service: service.clone(),
            longest_ms: longest.as_secs_f64() * 1000.0,
        });
    }

    pub(crate) fn finish(self) -> Document {
        let processors = std::thread::available_parallelism();
        let rows = self.turns.into_iter().map(|((scenario, place), turns)| {
            Row::new(scenario, self.services[place].clone(), turns)
        });
        Document {
            processors: processors.map_or(1, NonZero::get),
            clients: self.clients,
            servers_started: self.started,
            threads: threads::count(),
            scenarios: rows.collect(),
            memory: self.memory,
            failover: self.failover,
        }
    }
}

impl Row {
    fn new(scenario: Scenario, service: Service, turns: Vec<Measured>) -> Self {
        let rates = sorted(turns.iter().map(Measured::per_second));
        let of_echo = turns
            .iter()
            .filter_map(|turn| Some(turn.per_second() / turn.echo?.per_second));
        let round_trips = turns.iter().filter_map(|turn| {
            let echo = turn.echo.filter(|_| scenario == Scenario::Seq)?;
            Some(f64::from(turn.tally.median()?) / f64::from(echo.median_us?.max(1)))
        });
        let done: u64 = turns.iter().map(|turn| turn.tally.done).sum();
        let for_each = |seconds: f64| seconds * 10_000.0 / done.max(1) as f64;
        let servers: Option<f64> = turns.iter().map(|turn| turn.used.servers).sum();
        let client: f64 = turns.iter().map(|turn| turn.used.client).sum();
        let unfair = turns.iter().filter_map(|turn| {
            let shares = Some(&turn.tally.shares).filter(|shares| shares.len() > 1)?;
            Some(*shares.iter().max()? as f64 / (*shares.iter().min()?).max(1) as f64)
        });
        let (of_echo, round_trips) = (sorted(of_echo), sorted(round_trips));
        let unfairness = at(&sorted(unfair), 0.5);
        let all = turns.into_iter().flat_map(|turn| turn.tally.latencies);
        let mut latencies: Vec<u32> = all.collect();
        latencies.sort_unstable();
        let quantile = |part: f64| {
            let at = (latencies.len() as f64 * part) as usize;
            let last = latencies.len().saturating_sub(1);
            latencies.get(at.min(last)).copied()
        };
        Self {
            scenario,
            service,
            per_second: [0.0, 0.5, 1.0].map(|part| at(&rates, part).unwrap_or_default()),
            of_echo: at(&of_echo, 0.5),
            round_trips: at(&round_trips, 0.5),
            p50_us: quantile(0.5),
            p99_us: quantile(0.99),
            cpu_client: for_each(client),
            cpu_servers: servers.map(for_each),
            unfairness,
        }
    }
}

fn sorted(numbers: impl Iterator<Item = f64>) -> Vec<f64> {
    let mut numbers: Vec<f64> = numbers.collect();
    numbers.sort_by(f64::total_cmp);
    numbers
}

/// Returns the quantile `part` of a sorted list.
fn at(sorted: &[f64], part: f64) -> Option<f64> {
    let last = sorted.len().checked_sub(1)?;
    Some(sorted[(last as f64 * part).round() as usize])
}
