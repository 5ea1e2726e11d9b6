//! Measures and draws the plot of docs/direct-io.md: the slower node's rate of crosswise writes against the link delay.

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use clap::Parser;
use glockwork_runs::plot::Curves;
use serde_json::Value;

/// The one-way delays in milliseconds. The plot's horizontal axis is logarithmic, so it cannot show 0.
const DELAYS_MS: [f64; 7] = [0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0];

/// Each line's label, hold rule and policy.
const LINES: [(&str, &str, &str); 4] = [
    ("nofault", "gfs2", "nofault"),
    ("try-cycle", "gfs2", "try-cycle"),
    ("ordered", "gfs2", "ordered"),
    ("our default", "turns", "ordered"),
];

/// Runs `fs-node bench cross` at several link delays, and plots the slower node's rate. It takes about seven minutes,
/// and needs an idle host.
#[derive(Debug, Parser)]
#[command(name = "link-delay-plot", max_term_width = 100)]
struct Cli {
    /// The program to measure, such as target/release/fs-node
    fs_node: PathBuf,
    /// The SVG file to write, such as docs/link-delay.svg
    output: PathBuf,
}

fn main() -> ExitCode {
    match run(&Cli::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("link-delay-plot: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(cli: &Cli) -> Result<(), Box<dyn Error>> {
    let mut lines = LINES.map(|(label, ..)| (label.to_owned(), Vec::new()));
    for delay_ms in DELAYS_MS {
        for rule in ["gfs2", "turns"] {
            let report = measure(&cli.fs_node, rule, delay_ms)?;
            for ((label, points), (_, line_rule, policy)) in lines.iter_mut().zip(LINES) {
                if line_rule == rule {
                    let rate = slower_rate(&report, policy)
                        .ok_or("fs-node's report has an unknown format")?;
                    println!("{delay_ms} ms, {label}: {rate:.0} writes per second");
                    // The axis starts at 1, so it needs a unit in which every delay is at least 1.
                    points.push((delay_ms * 1000.0, rate));
                }
            }
        }
    }
    let curves = Curves {
        title: "Crosswise direct writes: the slower node's rate",
        below: "Writes per second. The three policies use gfs2's hold rule; our default is ordered with time slices.",
        along: "one-way link delay, microseconds",
        lines: lines.into(),
    };
    let written = fs::write(&cli.output, curves.svg());
    Ok(written.map_err(|error| format!("cannot write {}: {error}", cli.output.display()))?)
}

/// Runs each policy once, for six seconds.
fn measure(fs_node: &Path, rule: &str, delay_ms: f64) -> Result<Value, Box<dyn Error>> {
    let arguments = format!(
        "bench cross --hold-rule {rule} --delay-ms {delay_ms} --rounds 1 --turn-ms 6000 --json"
    );
    let program = fs_node.display();
    let output = Command::new(fs_node)
        .args(arguments.split(' '))
        .stderr(Stdio::null())
        .output();
    let output = output.map_err(|error| format!("cannot run {program}: {error}"))?;
    if !output.status.success() {
        return Err(format!("the benchmark failed; run {program} {arguments} to see why").into());
    }
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Derives the slower node's rate from both nodes' rate and the share, which is the slower's rate over the faster's.
fn slower_rate(report: &Value, policy: &str) -> Option<f64> {
    let row = report["rows"]
        .as_array()?
        .iter()
        .find(|row| row["what"] == policy)?;
    let (both, share) = (
        row["per_second"][1].as_f64()?,
        row["median_share"].as_f64()?,
    );
    Some(both * share / (1.0 + share))
}
