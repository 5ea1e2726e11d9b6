//! Counts the instructions of this crate's benchmark workloads (the lock table and other pure state machines) under
//! valgrind, and compares them with the baseline in `instructions.json`.
//!
//! Timings are unreliable on a busy host, but instruction counts are the same in every run. The cost of one iteration
//! of a workload comes from the difference between runs of N and 2N iterations, so that process startup and exit cancel
//! out.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::{fs, io};

use clap::Parser;
use glockwork_machines::ALL;
use serde::{Deserialize, Serialize};

/// How far a count may exceed the baseline, in percent.
const TOLERANCE_PERCENT: f64 = 3.0;

/// Count the instructions of the pure machines, and compare them with the baseline
///
/// Exits with 1 if a count exceeds the baseline by more than 3 %.
#[derive(Debug, Parser)]
#[command(name = "instructions", max_term_width = 100)]
struct Cli {
    /// Save the current counts as the baseline
    #[arg(long)]
    write: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Only run one workload for this many iterations, as the child process under valgrind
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
    if let Some(&[work, iterations]) = cli.run.as_deref() {
        let mut iteration = (ALL[work as usize].begin)();
        (0..iterations).for_each(|_| iteration());
        // Freeing the state machines is not part of an iteration, and its cost varies with the allocator's state.
        std::mem::forget(iteration);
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
            instructions: count_iteration(at)?,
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
            COMPILER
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

/// The number of counted iterations. As many uncounted iterations precede them.
const ITERATIONS: u64 = 500;

/// A failure to count, or to save the counts.
#[derive(Debug, thiserror::Error)]
enum CountError {
    /// valgrind could not be started.
    #[error("valgrind cannot be run: {0}; install it, as with apt-get install valgrind")]
    Valgrind(io::Error),
    /// valgrind ran but reported no count.
    #[error("valgrind counted nothing: {0}")]
    Silent(String),
    /// The baseline could not be written.
    #[error("the baseline cannot be written: {0}")]
    Baseline(io::Error),
}

/// Counts the instructions of one iteration of the workload with this index.
fn count_iteration(work: usize) -> Result<u64, CountError> {
    let (once, twice) = (
        count_iterations(work, ITERATIONS)?,
        count_iterations(work, 2 * ITERATIONS)?,
    );
    Ok(twice.saturating_sub(once) / ITERATIONS)
}

fn count_iterations(work: usize, iterations: u64) -> Result<u64, CountError> {
    let program = std::env::current_exe().map_err(CountError::Valgrind)?;
    let ran = Command::new("valgrind")
        .args([
            "--tool=cachegrind",
            "--cache-sim=no",
            "--cachegrind-out-file=/dev/null",
        ])
        .arg(program)
        .args(["--run", &work.to_string(), &iterations.to_string()])
        .stdin(Stdio::null())
        .output()
        .map_err(CountError::Valgrind)?;
    let said = String::from_utf8_lossy(&ran.stderr);
    // ==123== I   refs:      1,234,567
    let line = said.lines().find(|line| line.contains("refs:"));
    let digits = line.and_then(|line| line.rsplit(' ').next());
    let digits: Option<String> = digits.map(|text| text.replace(',', ""));
    let counted = digits.and_then(|digits| digits.parse().ok());
    let counted = counted.filter(|_| ran.status.success());
    counted.ok_or_else(|| CountError::Silent(said.lines().last().unwrap_or_default().to_owned()))
}

/// The compiler that made this program.
const COMPILER: &str = env!("GLOCKWORK_COMPILER");

/// The recorded counts, and the compiler that they hold for.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Baseline {
    compiler: String,
    instructions: BTreeMap<String, u64>,
}

fn baseline_path() -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("instructions.json")
}

impl Baseline {
    /// Reads the baseline, or returns an empty one if it is missing or malformed.
    fn read() -> Self {
        let text = fs::read(baseline_path()).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    fn of_now(counted: impl Iterator<Item = (&'static str, u64)>) -> Self {
        Self {
            compiler: COMPILER.into(),
            instructions: counted.map(|(work, count)| (work.into(), count)).collect(),
        }
    }

    fn of(&self, work: &str) -> Option<u64> {
        self.instructions.get(work).copied()
    }

    fn compiler(&self) -> &str {
        &self.compiler
    }

    fn is_of_this_compiler(&self) -> bool {
        self.compiler == COMPILER
    }

    fn write(&self) -> Result<(), CountError> {
        let mut text = serde_json::to_string_pretty(self).expect("a document");
        text.push('\n');
        fs::write(baseline_path(), text).map_err(CountError::Baseline)
    }
}
