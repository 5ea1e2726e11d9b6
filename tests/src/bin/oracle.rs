//! Replays recordings of Linux' lock manager (`fs/dlm`, the *oracle*) against ours, to check that both answer alike.
//!
//! It prints each step whose answer differs from the recording, and then how many scenarios passed and failed. It exits
//! with 0 if all passed, 1 if any failed, and 2 for wrong arguments or a file that is not a recording.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use tests::oracle::{Outcome, Scenario, Server, Table, read, replay};

/// Replays recordings of the kernel's lock manager against ours.
#[derive(Debug, Parser)]
#[command(name = "oracle", max_term_width = 100)]
struct Cli {
    /// How to reach our lock manager.
    #[arg(long, value_enum, default_value_t = Over::Table)]
    over: Over,

    /// Recordings: one step a line, as JSON.
    #[arg(required = true, value_name = "FILE.jsonl")]
    files: Vec<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Over {
    /// The lock table, called directly.
    Table,
    /// A lock server and a client, over gRPC on loopback; `wait` really waits.
    Grpc,
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    // Read all files before replaying any, so that a bad file is reported at once.
    let recordings = cli.files.iter().map(|file| read(file));
    let recordings: Vec<Vec<Scenario>> = match recordings.collect() {
        Ok(recordings) => recordings,
        Err(error) => return fails(2, &error),
    };
    let scenarios = recordings.concat();
    let outcome = match cli.over {
        Over::Table => replay(&scenarios, Table::device),
        Over::Grpc => match Server::start() {
            Ok(server) => replay(&scenarios, || server.device()),
            Err(error) => return fails(1, &*error),
        },
    };
    report(&outcome)
}

fn fails(code: u8, error: &dyn std::error::Error) -> ExitCode {
    eprintln!("oracle: {error}");
    ExitCode::from(code)
}

fn report(outcome: &Outcome) -> ExitCode {
    for disagreement in &outcome.disagreements {
        println!("{disagreement}");
    }
    println!("{} passed, {} failed", outcome.passed, outcome.failed);
    ExitCode::from(u8::from(outcome.failed > 0))
}
