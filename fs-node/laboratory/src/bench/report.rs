//! The results of `fs-node bench`, as tables and as JSON. A *case* is one variant of a scenario, such as reads of 4
//! KiB. It is measured several times, and each measurement is a trial. Its *floor* is the baseline that it is compared
//! with.

use std::fmt;
use std::num::NonZero;

use dlm_locks::internal::HoldRule;
use glockwork_common::table::Table;
use glockwork_workload::LinkDelay;
use glockwork_workload::runs::outcome::RunOutcome;
use serde::{Serialize, Serializer};

use super::tally::{Tally, Trial};

/// All trials of all cases.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    /// The number of CPUs on the host.
    processors: usize,
    rows: Vec<Row>,
    hold_rule: &'static str,
    /// The one-way delay between the nodes and the lock server.
    #[serde(rename = "delay_ms")]
    delay: LinkDelay,
}

/// A case, and its trials.
#[derive(Debug)]
struct Row {
    scenario: String,
    what: String,
    trials: Vec<Trial>,
}

/// The statistics of a row.
#[derive(Debug, Serialize)]
struct Summary<'a> {
    scenario: &'a str,
    what: &'a str,
    /// The number of nodes that ran concurrently.
    nodes: usize,
    /// Operations per second of all nodes together: minimum, median and maximum over the trials.
    per_second: [f64; 3],
    /// The median rate divided by the number of nodes.
    per_second_and_node: f64,
    /// The median latency over all operations of all trials, in microseconds.
    p50_us: f64,
    p99_us: f64,
    longest_us: f64,
    /// The median latency of the baseline: the same work without a node, or by a single node.
    #[serde(skip_serializing_if = "Option::is_none")]
    floor_us: Option<f64>,
    /// The baseline's operations per second: the median over the trials.
    #[serde(skip_serializing_if = "Option::is_none")]
    floor_per_second: Option<f64>,
    /// The time per operation as a multiple of the baseline's: minimum, median and maximum over the trials.
    #[serde(skip_serializing_if = "Option::is_none")]
    times_floor: Option<[f64; 3]>,
    /// The slowest node's operation count as a fraction of the fastest's, in the worst trial.
    #[serde(skip_serializing_if = "Option::is_none")]
    smallest_share: Option<f64>,
    /// The slowest node's operation count as a fraction of the fastest's: the median over the trials.
    #[serde(skip_serializing_if = "Option::is_none")]
    median_share: Option<f64>,
    /// The slowest node's operation count as a fraction of the fastest's, in the best trial.
    #[serde(skip_serializing_if = "Option::is_none")]
    largest_share: Option<f64>,
    /// The most lock cycles in one operation.
    #[serde(skip_serializing_if = "Option::is_none")]
    lock_cycles_max: Option<u32>,
    /// The number of operations that fell back from direct I/O, over all trials.
    #[serde(skip_serializing_if = "Option::is_none")]
    fallbacks: Option<u64>,
    /// The percentage of operations that fell back from direct I/O to avoid a deadlock: the median over the trials.
    #[serde(skip_serializing_if = "Option::is_none")]
    fallbacks_percent: Option<f64>,
    /// Lock requests and callbacks for each operation: the median over the trials.
    #[serde(skip_serializing_if = "Option::is_none")]
    lock_messages_per_op: Option<f64>,
    /// How many trials ended in a deadlock. If any did, the timings are meaningless.
    deadlocks: usize,
    /// How many trials livelocked.
    livelocks: usize,
    /// The median outcome of the trials, if two nodes contended for each other's glocks.
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<RunOutcome>,
    /// The retries of all trials.
    #[serde(skip_serializing_if = "Option::is_none")]
    retries: Option<u64>,
    /// How long a page fault that read from the volume held its glock: the median over the trials' means.
    #[serde(skip_serializing_if = "Option::is_none")]
    page_fault_us: Option<f64>,
}

impl Report {
    /// Creates an empty report. Each row is a scenario's name and a case's label.
    pub(super) fn new(
        rows: impl Iterator<Item = (String, String)>,
        rule: HoldRule,
        delay: LinkDelay,
    ) -> Self {
        let row = |(scenario, what)| Row {
            scenario,
            what,
            trials: Vec::new(),
        };
        Self {
            processors: std::thread::available_parallelism().map_or(1, NonZero::get),
            rows: rows.map(row).collect(),
            hold_rule: rule.name(),
            delay,
        }
    }

    /// Adds a trial to a row.
    pub(super) fn add(&mut self, row: usize, trial: Trial) {
        self.rows[row].trials.push(trial);
    }
}

impl Serialize for Row {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.summary().serialize(serializer)
    }
}

impl Row {
    fn summary(&self) -> Summary<'_> {
        let trials = || self.trials.iter();
        let nodes = trials().map(|trial| trial.nodes.len()).max().unwrap_or(1);
        let per_second = min_median_max(trials().map(Trial::rate)).unwrap_or_default();
        let tallies = trials().flat_map(|trial| &trial.nodes);
        let longest = tallies.clone().map(|one| one.longest).max();
        let mut latencies: Vec<u32> = tallies.flat_map(|one| &one.latencies).copied().collect();
        latencies.sort_unstable();
        let us = |part: f64| quantile(&latencies, part).map_or(0.0, |ns| f64::from(ns) / 1000.0);
        let floors = trials().filter_map(|trial| trial.floor.as_ref());
        let contentions = || trials().filter_map(|trial| trial.contention);
        let mut outcomes: Vec<RunOutcome> = trials().filter_map(Trial::outcome).collect();
        outcomes.sort_unstable();
        let page_fault_times = contentions().filter_map(|it| it.page_fault_time);
        Summary {
            scenario: &self.scenario,
            what: &self.what,
            nodes,
            per_second,
            per_second_and_node: per_second[1] / nodes as f64,
            p50_us: us(0.5),
            p99_us: us(0.99),
            longest_us: longest.unwrap_or_default().as_nanos() as f64 / 1000.0,
            floor_us: median_of(floors.clone().map(Tally::median_us)),
            floor_per_second: median_of(floors.map(Tally::rate)),
            times_floor: min_median_max(trials().filter_map(Trial::times_floor)),
            smallest_share: trials().filter_map(Trial::share).reduce(f64::min),
            median_share: median_of(trials().filter_map(Trial::share)),
            largest_share: trials().filter_map(Trial::share).reduce(f64::max),
            lock_cycles_max: trials().filter_map(|it| it.lock_cycles_max).max(),
            fallbacks: trials().map(|it| it.fallbacks).sum(),
            fallbacks_percent: median_of(trials().filter_map(Trial::fallbacks_percent)),
            lock_messages_per_op: median_of(
                trials().filter_map(|it| it.per_operation(it.lock_messages)),
            ),
            deadlocks: trials().filter(|trial| trial.deadlocked).count(),
            livelocks: outcomes
                .iter()
                .filter(|&&it| it == RunOutcome::Livelock)
                .count(),
            outcome: quantile(&outcomes, 0.5),
            retries: contentions()
                .map(|it| it.retries)
                .reduce(u64::saturating_add),
            page_fault_us: median_of(page_fault_times.map(|time| time.as_secs_f64() * 1e6)),
        }
    }
}

/// Returns the minimum, median and maximum.
fn min_median_max(numbers: impl Iterator<Item = f64>) -> Option<[f64; 3]> {
    let mut numbers: Vec<f64> = numbers.collect();
    numbers.sort_by(f64::total_cmp);
    let [least, median, most] = [0.0, 0.5, 1.0].map(|part| quantile(&numbers, part));
    Some([least?, median?, most?])
}

fn median_of(numbers: impl Iterator<Item = f64>) -> Option<f64> {
    min_median_max(numbers).map(|[_, median, _]| median)
}

/// Returns the quantile `part` (0 to 1) of a sorted list.
fn quantile<T: Copy>(sorted: &[T], part: f64) -> Option<T> {
    let last = sorted.len().checked_sub(1)?;
    Some(sorted[(last as f64 * part).round() as usize])
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rows = self.rows.iter().map(Row::summary);
        let (costs, all): (Vec<_>, Vec<_>) =
            rows.partition(|row| row.lock_messages_per_op.is_some());
        let is_multi_node = |row: &&Summary<'_>| row.nodes > 1 || row.floor_us.is_none();
        let (several, one): (Vec<_>, Vec<_>) = all.iter().partition(is_multi_node);
        let delay = self.delay.describe();
        writeln!(
            f,
            "{} CPUs\nhold rule {}, {delay}",
            self.processors, self.hold_rule
        )?;
        if !one.is_empty() {
            write!(f, "\n{}", single_node_table(&one))?;
        }
        if !several.is_empty() {
            write!(f, "\n{}", multi_node_table(&several))?;
        }
        let crosswise: Vec<_> = all.iter().filter(|row| row.outcome.is_some()).collect();
        if !crosswise.is_empty() {
            write!(f, "\n{}", outcome_table(&crosswise))?;
        }
        if !costs.is_empty() {
            write!(f, "\n{}", cost_table(&costs))?;
        }
        Ok(())
    }
}

/// Formats two columns of text, followed by columns of numbers.
fn table<const N: usize>(heads: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let head = |(at, head)| format!("{}{head}", if at < 2 { '<' } else { '>' });
    let mut table = Table::new(&Vec::from_iter(heads.into_iter().enumerate().map(head)));
    rows.for_each(|row| table.row(row));
    table.to_string()
}

/// Formats the table of single-node cases and their baselines.
fn single_node_table(rows: &[&Summary<'_>]) -> String {
    let heads = [
        "SCENARIO",
        "WHAT",
        "MIN/S",
        "MEDIAN/S",
        "MAX/S",
        "P50 us",
        "P99 us",
        "BASELINE us",
        "TIMES BASELINE",
    ];
    let line = |row: &&Summary<'_>| {
        let [least, median, most] = row.per_second.map(rounded);
        [
            row.scenario.to_owned(),
            row.what.to_owned(),
            least,
            median,
            most,
            format!("{:.1}", row.p50_us),
            format!("{:.1}", row.p99_us),
            row.floor_us.map_or_else(dash, |us| format!("{us:.1}")),
            times(row),
        ]
    };
    table(heads, rows.iter().map(line))
}

/// Formats the table of cases with several nodes.
fn multi_node_table(rows: &[&Summary<'_>]) -> String {
    let heads = [
        "SCENARIO",
        "WHAT",
        "NODES",
        "MIN/S",
        "MEDIAN/S",
        "MAX/S",
        "PER NODE/S",
        "SMALLEST SHARE",
        "LONGEST ms",
        "TIMES ONE NODE",
    ];
    let line = |row: &&Summary<'_>| {
        let [least, median, most] = row.per_second.map(rounded);
        let share = row.smallest_share.map(|share| format!("{share:.2}"));
        [
            row.scenario.to_owned(),
            row.what.to_owned(),
            row.nodes.to_string(),
            least,
            median,
            most,
            rounded(row.per_second_and_node),
            share.unwrap_or_else(dash),
            format!("{:.1}", row.longest_us / 1000.0),
            times(row),
        ]
    };
    table(heads, rows.iter().map(line))
}

/// Formats the table that says whether crosswise writes made progress under each policy.
fn outcome_table(rows: &[&Summary<'_>]) -> String {
    let heads = [
        "POLICY",
        "OUTCOME",
        "MEDIAN SHARE",
        "RETRIES",
        "MAX CYCLES",
        "FALLBACKS",
        "LIVELOCKED ROUNDS",
    ];
    let line = |row: &&Summary<'_>| {
        [
            row.what.to_owned(),
            row.outcome.unwrap_or_default().to_string(),
            format!("{:.2}", row.median_share.unwrap_or_default()),
            row.retries.unwrap_or_default().to_string(),
            row.lock_cycles_max.unwrap_or_default().to_string(),
            row.fallbacks.unwrap_or_default().to_string(),
            row.livelocks.to_string(),
        ]
    };
    table(heads, rows.iter().map(line))
}

/// Formats the table of the policies' costs. With two nodes, the table shows the time for one write by either node.
fn cost_table(rows: &[Summary<'_>]) -> String {
    let heads = [
        "BUFFER",
        "POLICY",
        "us PER I/O",
        "MESSAGES PER I/O",
        "LONGEST ms",
        "SMALLEST SHARE",
    ];
    let line = |row: &Summary<'_>| {
        let (buffer, policy) = row.what.split_once(' ').unwrap_or_default();
        if row.deadlocks > 0 {
            return [buffer, policy, "deadlock", "-", "-", "-"].map(str::to_owned);
        }
        if row.outcome == Some(RunOutcome::Livelock) {
            let livelock = format!("livelock, {} retries", row.retries.unwrap_or_default());
            return [buffer, policy, &livelock, "-", "-", "-"].map(str::to_owned);
        }
        [
            buffer.to_owned(),
            policy.to_owned(),
            rounded(1e6 / row.per_second[1]),
            format!("{:.3}", row.lock_messages_per_op.unwrap_or_default()),
            format!("{:.1}", row.longest_us / 1000.0),
            row.smallest_share
                .map_or_else(dash, |share| format!("{share:.2}")),
        ]
    };
    table(heads, rows.iter().map(line))
}

fn rounded(number: f64) -> String {
    format!("{number:.0}")
}

fn times(row: &Summary<'_>) -> String {
    let median = row.times_floor.map(|[_, median, _]| median);
    median.map_or_else(dash, |times| format!("{times:.2}"))
}

fn dash() -> String {
    "-".to_owned()
}
