//! Measures what faults cost a three-server cluster on this machine: real processes, real clients, default settings.
//!
//! By default it injects each fault of `faults.rs`, such as a killed server or a cut link. For each it prints the
//! longest time without a grant of a lock that the victim mastered, which sessions survived, how many locks those
//! sessions lost (must be none), and whether two clients held conflicting locks according to a log that they share
//! (must be never). It exits with 1 if a check fails.

mod faults;
mod load;
mod planned;
mod recover;
mod sessions;
mod table;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use tests::process::{ContendOptions, contend};
use tokio::runtime::Builder;

/// What faults cost a cluster of three servers on this machine.
#[derive(Debug, Parser)]
#[command(name = "failover", max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    inner: Option<Inner>,

    /// Run only the faults whose names contain this text.
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,

    /// How many times each fault is tried.
    #[arg(long, default_value_t = 1)]
    times: usize,

    /// Print JSON, one document per line.
    #[arg(long)]
    json: bool,

    /// Instead: have four clients hold this many locks, and kill a server.
    #[arg(long, value_name = "LOCKS", conflicts_with_all = ["planned", "load"])]
    recover: Option<usize>,

    /// Instead: measure planned moves as servers return and leave, with 10,000 locks and with waiters.
    #[arg(long, conflicts_with = "load")]
    planned: bool,

    /// Instead: overload all cores for this many seconds, and count false failovers.
    #[arg(long, value_name = "SECONDS")]
    load: Option<u64>,
}

#[derive(Debug, Subcommand)]
enum Inner {
    /// A client that takes locks until SIGTERM. This program starts it.
    #[command(hide = true)]
    Contend(ContendOptions),
    /// Instead: thousands of sessions join, idle, lose servers, leave and die.
    Sessions(sessions::Options),
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let runtime = match &cli.inner {
        // A single thread, so that no other task runs between two awaits.
        Some(Inner::Contend(_)) => Builder::new_current_thread().enable_all().build(),
        _ => Builder::new_multi_thread().enable_all().build(),
    };
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("failover: {error}");
            return ExitCode::FAILURE;
        }
    };
    if let Some(only) = cli.only.as_deref()
        && !table::has(only)
    {
        eprintln!(
            "failover: no fault has \"{only}\" in its name; without --only it goes through all of them"
        );
        return ExitCode::from(2);
    }
    let passed = runtime.block_on(run(cli));
    ExitCode::from(u8::from(!passed))
}

async fn run(cli: Cli) -> bool {
    if let Some(Inner::Contend(options)) = cli.inner {
        return contend(options)
            .await
            .inspect_err(|error| eprintln!("failover: {error}"))
            .is_ok();
    }
    glockwork_views::internal::warn_of_debug_build();
    if let Some(Inner::Sessions(options)) = cli.inner {
        return sessions::run(options).await;
    }
    if let Some(locks) = cli.recover {
        return recover::run(locks, cli.times, cli.json).await;
    }
    if cli.planned {
        return planned::run(cli.times, cli.json).await;
    }
    if let Some(seconds) = cli.load {
        return load::run(seconds, cli.json).await;
    }
    table::run(cli.only.as_deref(), cli.times, cli.json).await
}
