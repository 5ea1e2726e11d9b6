//! Simulates how the cluster scales. Runs the real servers, sessions and glocks in virtual time, on processors that do
//! one thing at a time. All costs of a message were measured; `tests/sim/src/scale/cost.rs` has the numbers.
//!
//! The same seed gives the same results on every machine.

mod costs;
mod page;
mod pictures;
mod sweep;
mod table;

use std::path::Path;
use std::process::ExitCode;

use clap::Parser;
use dlm_core::cluster::limits::{SERVERS_MAX, SESSIONS_MAX};

/// How the cluster scales, by simulation.
#[derive(Debug, Parser)]
#[command(name = "scale", max_term_width = 100)]
struct Cli {
    /// Numbers of filesystem nodes.
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_values_t = [3, 10, 30, 100, 300, 1000])]
    nodes: Vec<usize>,

    /// Numbers of lock servers. Each is combined with every number of nodes.
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_values_t = [3, 7, 16, 32, 64])]
    servers: Vec<usize>,

    /// The random seed.
    #[arg(long, value_name = "N", default_value_t = 2)]
    seed: u64,

    /// Print JSON, one document per size.
    #[arg(long)]
    json: bool,

    /// Regenerate docs/scale.md and its plots, for all sizes.
    #[arg(long, conflicts_with_all = ["nodes", "servers"])]
    write: bool,

    /// Instead: measure on this machine what a slot of a slot map costs.
    #[arg(long, conflicts_with_all = ["json", "write"])]
    costs: bool,
}

fn main() -> ExitCode {
    let mut cli = Cli::parse();
    if cli.costs {
        costs::measure();
        return ExitCode::SUCCESS;
    }
    for (sizes, what, least, most) in [
        (&mut cli.nodes, "nodes", 1, SESSIONS_MAX - 1),
        (&mut cli.servers, "servers", 3, SERVERS_MAX),
    ] {
        sizes.sort_unstable();
        sizes.dedup();
        if let Some(size) = sizes.iter().find(|size| !(least..=most).contains(*size)) {
            eprintln!("scale: {size} {what} cannot be simulated; give {least} to {most}");
            return ExitCode::from(2);
        }
    }
    let measured = sweep::run(&cli.nodes, &cli.servers, cli.seed);
    if cli.json {
        for one in &measured {
            println!("{}", one.json(cli.seed));
        }
    } else {
        println!("{}", page::tables(&measured, cli.seed));
    }
    if !cli.write {
        return ExitCode::SUCCESS;
    }
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
    match page::write(&docs, &measured, cli.seed) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("scale: {} cannot be written: {error}", docs.display());
            ExitCode::FAILURE
        }
    }
}
