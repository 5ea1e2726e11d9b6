//! `failover --load`: overloads this machine, and counts *false failovers*, in which the cluster declares a running
//! server lost. A `Stage` is the servers together with client processes that compete for locks (*contenders*). Its
//! *pulse* is the times of their grants, and its *witness* a shared log that is checked for conflicting holders.

use std::time::Duration;

use serde_json::json;
use tests::process::{
    Contender, Contending, PATIENCE, Process, Pulse, ServersOptions, Stage, StageOptions,
    TestResult, now_us, within,
};
use tokio::process::Command;
use tokio::time::sleep;

use super::table::progress;

/// The number of clients, and of each client's tasks per lock.
const CLIENTS: usize = 4;
const TASKS: usize = 4;

/// The kind of load.
#[derive(Clone, Copy, Debug)]
enum Load {
    /// Clients that lock and unlock as fast as they can.
    Locks,
    /// The same clients, plus one busy-looping process per CPU.
    Busy,
    /// The same clients, with four busy-looping processes per CPU.
    Flooded,
}

/// Runs each load and prints the results. Returns whether all ended without a false failover, a lost session or lock,
/// or a violation.
pub(super) async fn run(seconds: u64, as_json: bool) -> bool {
    let lasts = Duration::from_secs(seconds);
    let mut passed = true;
    for load in [Load::Locks, Load::Busy, Load::Flooded] {
        progress(&format!("{}, {seconds} s", load.name()));
        let limit = lasts + 4 * PATIENCE;
        passed &= within(limit, "a load", run_once(load, lasts, as_json)).await;
        progress("");
    }
    passed
}

impl Load {
    const fn name(self) -> &'static str {
        match self {
            Self::Locks => "locks as fast as possible",
            Self::Busy => "and a busy process for each core",
            Self::Flooded => "and four busy processes for each core",
        }
    }

    fn busy(self) -> usize {
        let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get());
        match self {
            Self::Locks => 0,
            Self::Busy => cores,
            Self::Flooded => 4 * cores,
        }
    }
}

/// Counters from the servers' metrics.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    false_failovers: u64,
    term: u64,
    recoveries: u64,
}

async fn run_once(load: Load, lasts: Duration, as_json: bool) -> bool {
    let arguments = ["--allow-faults", "--metrics-listen", "127.0.0.1:0"];
    let options = StageOptions {
        servers: ServersOptions::new(3, &arguments),
        ..StageOptions::default()
    };
    let mut stage = Stage::start(options).await;
    let before = counts(&stage).await;
    let with = Contending {
        locks: (0..16).map(|number| format!("fast{number}")).collect(),
        tasks: TASKS,
        ..Contending::default()
    };
    let mut fast: Vec<Contender> = (0..CLIENTS)
        .map(|number| {
            let name = format!("fast{number}");
            Contender::start(&stage.servers, &stage.witness, &name, &with)
        })
        .collect();
    let busy: Vec<Process> = (0..load.busy()).map(|_| busy(&stage)).collect();
    let from_us = now_us();
    sleep(lasts).await;
    let until_us = now_us();
    drop(busy);
    let after = counts(&stage).await;
    let pulse = stage.pulse();
    let gap = pulse.longest_gap_of(stage.locks(), from_us, until_us);
    let mut lost = 0;
    for contender in &mut fast {
        contender.end().await;
        lost += contender.reports().lost.len();
    }
    let files: Vec<_> = fast.iter().map(|one| one.pulse().to_owned()).collect();
    let grants = Pulse::read(&files).total(from_us, until_us);
    let result = stage.verify().await;
    let results = Results {
        seconds: lasts.as_secs().max(1),
        grants,
        counts: Counts {
            false_failovers: after.false_failovers - before.false_failovers,
            term: after.term - before.term,
            recoveries: after.recoveries - before.recoveries,
        },
        sessions_over: lost + result.lost.len(),
        gap,
    };
    results.print_results(load, &result, as_json);
    let failures = [
        (results.counts.false_failovers > 0, "a false failover"),
        (results.sessions_over > 0, "a lost session"),
        (result.locks_lost > 0, "a lost lock"),
        (result.violation.is_some(), "a violation"),
    ];
    let mut passed = true;
    for (_, failure) in failures.iter().filter(|(happened, _)| *happened) {
        eprintln!("failover: the load \"{}\" caused {failure}", load.name());
        passed = false;
    }
    passed
}

/// The results of one load.
struct Results {
    seconds: u64,
    grants: usize,
    /// How much the counters grew during the load.
    counts: Counts,
    sessions_over: usize,
    gap: Duration,
}

impl Results {
    fn print_results(&self, load: Load, result: &TestResult, as_json: bool) {
        let per_second = self.grants as u64 / self.seconds;
        let Counts {
            false_failovers,
            term,
            recoveries,
        } = self.counts;
        let (seconds, over) = (self.seconds, self.sessions_over);
        if as_json {
            let document = json!({
                "load": load.name(),
                "seconds": seconds,
                "grants_per_second": per_second,
                "false_failovers": false_failovers,
                "elections": term,
                "slots_recovered": recoveries,
                "sessions_over": over,
                "no_grant_us": self.gap.as_micros() as u64,
                "locks_lost": result.locks_lost,
                "violation": result.violation,
            });
            println!("{document}");
            return;
        }
        println!(
            "{}, {seconds} s: {per_second} grants a second; {false_failovers} false failovers, {term} terms, \
             {recoveries} slots recovered, {over} sessions over; no grant for {} ms at most; {} locks lost",
            load.name(),
            self.gap.as_millis(),
            result.locks_lost
        );
        if let Some(violation) = &result.violation {
            println!("    WRONG: {violation}");
        }
    }
}

/// Starts a busy-looping process.
fn busy(stage: &Stage) -> Process {
    let mut command = Command::new("sh");
    command.args(["-c", "while :; do :; done"]);
    let log = stage.servers.dir().join("busy.log");
    Process::start("busy", &mut command, &log).expect("a shell starts")
}

async fn counts(stage: &Stage) -> Counts {
    let mut counts = Counts::default();
    for server in stage.servers.numbers() {
        let metrics = stage.servers.metrics(server).await;
        let sum = |name: &str| -> u64 {
            let lines = metrics.lines().filter(|line| line.starts_with(name));
            let values = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
            values.sum::<f64>() as u64
        };
        counts.false_failovers += sum("glockwork_false_failovers_total");
        counts.recoveries += sum("glockwork_recovery_seconds_count");
        counts.term = counts.term.max(sum("glockwork_term "));
    }
    counts
}
