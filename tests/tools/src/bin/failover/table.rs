//! The default mode of `failover`: injects each fault into a fresh cluster, and prints its cost as a row of a table. A
//! `Stage` is the servers with competing clients (*contenders*), and its *pulse* is the times of their grants.

use std::collections::BTreeSet;
use std::io::{IsTerminal, Write};
use std::time::Duration;

use serde_json::json;
use tests::process::{PATIENCE, Stage, StageOptions, TestResult, now_us, within};
use tokio::time::sleep;

use super::faults::{CLIENT, Ends, FAULTS, Fault, Victim, inject};

/// How long the cluster runs undisturbed before and after a fault.
const CALM: Duration = Duration::from_millis(1000);

/// The result of one run of a fault.
struct Row {
    fault: &'static Fault,
    result: TestResult,
    /// The longest time without a grant among the victim's locks. `other_gap` is the same for all other locks.
    gap: Duration,
    other_gap: Duration,
    /// The checks that failed.
    failures: Vec<String>,
}

/// Returns whether any fault's name contains `only`.
pub(super) fn has(only: &str) -> bool {
    FAULTS.iter().any(|fault| fault.name.contains(only))
}

/// Prints the table. Returns whether all checks passed.
pub(super) async fn run(only: Option<&str>, times: usize, as_json: bool) -> bool {
    let chosen = FAULTS
        .iter()
        .filter(|fault| only.is_none_or(|only| fault.name.contains(only)));
    let chosen: Vec<&'static Fault> = chosen.collect();
    let of = chosen.len() * times;
    if !as_json {
        println!(
            "{:37}  {:>6}  {:>17}  {:>9}  {:>9}  {:>5}  {:>10}  {:>6}",
            "fault", "for", "sessions", "no grant", "elsewhere", "locks", "exclusion", "grants"
        );
        println!(
            "{:37}  {:>6}  {:>17}  {:>9}  {:>9}  {:>5}  {:>10}  {:>6}",
            "", "ms", "over", "ms", "ms", "lost", "violations", ""
        );
    }
    let mut passed = true;
    for (done, fault) in chosen.iter().flat_map(|one| vec![one; times]).enumerate() {
        progress(&format!("{} of {of}: {}", done + 1, fault.name));
        let row = within(4 * PATIENCE, fault.name, run_once(fault)).await;
        progress("");
        passed &= row.failures.is_empty();
        if as_json {
            println!("{}", row.json());
        } else {
            row.print();
        }
    }
    passed
}

/// Shows a progress line if standard error is a terminal.
pub(super) fn progress(what: &str) {
    if std::io::stderr().is_terminal() {
        eprint!("\r\x1b[K{what}");
        let _ = std::io::stderr().flush();
    }
}

async fn run_once(fault: &'static Fault) -> Row {
    let mut stage = Stage::start(StageOptions::default()).await;
    sleep(CALM).await;
    let injected = inject(&mut stage, fault).await;
    stage.servers.ready().await;
    stage.until_balanced().await;
    stage.until_all_granted(fault.name).await;
    let until_us = now_us();
    sleep(CALM).await;
    let pulse = stage.pulse();
    let gap = pulse.longest_gap_of(&injected.locks, injected.from_us, until_us);
    let mut others = stage.locks().to_vec();
    others.retain(|lock| !injected.locks.contains(lock));
    let other_gap = pulse.longest_gap_of(&others, injected.from_us, until_us);
    let client = stage.contenders[CLIENT].name().to_owned();
    let result = stage.verify().await;
    let mut row = Row {
        fault,
        result,
        gap,
        other_gap,
        failures: Vec::new(),
    };
    row.failures = row.find_failures(&stage, &client);
    row
}

impl Row {
    fn find_failures(&self, stage: &Stage, client: &str) -> Vec<String> {
        let mut failures = Vec::new();
        failures.extend(self.result.violation.clone());
        if self.result.locks_lost > 0 {
            let lost = self.result.locks_lost;
            failures.push(format!("{lost} locks of living sessions were lost"));
        }
        let killed = self.fault.victim == Victim::Client && self.fault.ms == 0;
        let names = stage.contenders.iter().map(|one| one.name());
        let expected: BTreeSet<&str> = match self.fault.ends {
            Ends::Nobody => BTreeSet::new(),
            // A killed client cannot report the loss of its session.
            Ends::Client if killed => BTreeSet::new(),
            Ends::Client => BTreeSet::from([client]),
            Ends::All => names.collect(),
        };
        let lost: BTreeSet<&str> = self.result.lost.keys().map(String::as_str).collect();
        if lost != expected {
            failures.push(format!(
                "sessions that ended: {:?}, expected {expected:?}",
                self.result.lost
            ));
        }
        if let Some(max_ms) = self.fault.gap_ms_max
            && self.gap > Duration::from_millis(max_ms)
        {
            failures.push(format!("no grant for longer than {max_ms} ms"));
        }
        failures
    }

    fn ended_sessions(&self) -> String {
        let count = self.result.lost.len();
        match self.fault.ends {
            Ends::Client if count == 0 => "1, killed".into(),
            _ if count == 0 => "none".into(),
            _ => format!("{count}, by their lease"),
        }
    }

    fn print(&self) {
        let result = &self.result;
        println!(
            "{:37}  {:>6}  {:>17}  {:>9}  {:>9}  {:>5}  {:>10}  {:>6}",
            self.fault.name,
            self.fault.ms,
            self.ended_sessions(),
            self.gap.as_millis(),
            self.other_gap.as_millis(),
            result.locks_lost,
            u8::from(result.violation.is_some()),
            result.grants
        );
        for failures in &self.failures {
            println!("    WRONG: {failures}");
        }
    }

    fn json(&self) -> serde_json::Value {
        json!({
            "fault": self.fault.name,
            "for_ms": self.fault.ms,
            "sessions_over": self.result.lost,
            "no_grant_us": self.gap.as_micros() as u64,
            "no_grant_elsewhere_us": self.other_gap.as_micros() as u64,
            "locks_lost": self.result.locks_lost,
            "violation": self.result.violation,
            "grants": self.result.grants,
            "wrong": self.failures,
        })
    }
}
