//! Counts the instructions of the pure state machines under valgrind, and compares them with a baseline.
//!
//! Timings are unreliable on a busy host, but instruction counts are the same in every run. The cost of one turn comes
//! from the difference between runs of N and 2N turns, so that process startup and exit cancel out.

mod baseline;
mod count;

use std::process::ExitCode;

use clap::Parser;
use glockwork_machines::ALL;
use serde::Serialize;

use baseline::Baseline;
use count::CountError;

/// How far a count may exceed the baseline, in percent.
const TOLERANCE_PERCENT: f64 = 3.0;

/// Count the instructions of the pure machines, and hold them against the baseline
///
/// Ends with 1 where one takes 3 % more than that.
#[derive(Debug, Parser)]
#[command(name = "instructions", max_term_width = 100)]
struct Cli {
    /// Have the baseline say what is counted now
    #[arg(long)]
    write: bool,
    /// Say it as JSON
    #[arg(long)]
    json: bool,
    /// Instead: do a machine's work so often, for whoever counts
    #[arg(long, hide = true, num_args = 2, value_names = ["WORK", "TURNS"])]
    run: Option<Vec<u64>>,
}

/// The result for one workload.
#[derive(Debug, Serialize)]
struct Row {
    work: &'static str,
    instructions: u64,
    baseline: Option<u64>,
}

impl Row {
    fn change_percent(&self) -> Option<f64> {
        let before = self.baseline? as f64;
        Some((self.instructions as f64 / before - 1.0) * 100.0)
    }

    fn is_worse(&self) -> bool {
        self.change_percent()
            .is_some_and(|change| change > TOLERANCE_PERCENT)
    }
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    if let Some(&[work, turns]) = cli.run.as_deref() {
        let mut turn = (ALL[work as usize].begin)();
        (0..turns).for_each(|_| turn());
        // Freeing the machines is not part of a turn, and its cost varies with the allocator's state.
        std::mem::forget(turn);
        return ExitCode::SUCCESS;
    }
    match run(&cli) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("instructions: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(cli: &Cli) -> Result<ExitCode, CountError> {
    let before = Baseline::read();
    let mut rows = Vec::new();
    for (at, work) in ALL.iter().enumerate() {
        rows.push(Row {
            work: work.name,
            instructions: count::turn(at)?,
            baseline: before.of(work.name),
        });
    }
    if cli.json {
        println!(
            "{}",
            serde_json::to_string_pretty(&rows).expect("a document")
        );
    } else {
        print(&rows);
    }
    if cli.write {
        let counted = rows.iter().map(|row| (row.work, row.instructions));
        Baseline::of_now(counted).write()?;
        return Ok(ExitCode::SUCCESS);
    }
    if !before.is_of_this_compiler() {
        // A different compiler generates different code from the same source.
        eprintln!(
            "\n*** NOT COMPARED: the baseline is of {}, and this is {}; --write makes a new one\n",
            before.compiler(),
            baseline::COMPILER
        );
        return Ok(ExitCode::SUCCESS);
    }
    let worse: Vec<&str> = rows
        .iter()
        .filter(|row| row.is_worse() || row.baseline.is_none())
        .map(|row| row.work)
        .collect();
    if worse.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    eprintln!(
        "instructions: more than {TOLERANCE_PERCENT} % over the baseline, or not in it: {}; where that is \
         worth it, --write says so, and the commit why",
        worse.join("; ")
    );
    Ok(ExitCode::FAILURE)
}

fn print(rows: &[Row]) {
    let wide = rows.iter().map(|row| row.work.len()).max().unwrap_or(0);
    println!(
        "{:<wide$}  {:>12}  {:>12}  {:>8}",
        "WORK", "INSTRUCTIONS", "BASELINE", "CHANGE"
    );
    for row in rows {
        let baseline = row
            .baseline
            .map_or_else(|| "-".into(), |count| count.to_string());
        let change = row.change_percent();
        let change = change.map_or_else(|| "-".into(), |change| format!("{change:+.1} %"));
        println!(
            "{:<wide$}  {:>12}  {baseline:>12}  {change:>8}",
            row.work, row.instructions
        );
    }
}
