//! Runs the benchmark of `dlm bench` on Glockwork and on Redis, PostgreSQL, etcd and ZooKeeper. The clients for these
//! services are our own, because their libraries would lengthen every build of the workspace.

mod daemons;
mod etcd;
mod failover;
mod in_order;
mod many_locks;
mod postgresql;
mod redis;
mod services;
mod zookeeper;

use std::env;
use std::error::Error;
use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use dlm_locks::{Client, DEFAULT_ENDPOINT, Servers};
use glockwork_bench::{BenchArguments, BenchError, ECHO_ARGUMENTS, measure, serve_echo};
use glockwork_common::signals::{INTERRUPTS, Signals};

use self::services::Kind;

const HELP: &str = "\
The other lock services skip the scenarios that they do not support. None of them converts or caches \
locks, and only PostgreSQL and ZooKeeper have shared locks. Redis has no wait queue, so it skips handoff.

The services also give different guarantees. Redis and PostgreSQL keep a lock in one server's memory, and lose the \
lock if that server fails. etcd and ZooKeeper store a lock on the disks of a majority of their servers. Glockwork \
keeps a lock in one server's memory and in the client that holds it. If the server fails, another server recovers the \
lock from the client.";

/// Starts Glockwork and other lock services on this host, and runs the scenarios of `dlm bench` on each.
#[derive(Debug, Parser)]
#[command(name = "compare-locks", max_term_width = 100, after_long_help = HELP)]
#[command(mut_arg("start", |it| it.default_value("3").help("The number of Glockwork's servers")))]
struct Cli {
    #[command(flatten)]
    bench: BenchArguments,
    /// The services to compare with [default: all that are installed]
    #[arg(long, value_enum, value_name = "SERVICE,...", value_delimiter = ',')]
    peers: Option<Vec<Kind>>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    run().await.unwrap_or_else(|error| {
        eprintln!("compare-locks: {error}");
        let is_usage = matches!(error.downcast_ref(), Some(BenchError::NeedsServers { .. }));
        ExitCode::from(if is_usage { 2 } else { 1 })
    })
}

async fn run() -> Result<ExitCode, Box<dyn Error>> {
    if env::args_os().skip(1).eq(ECHO_ARGUMENTS) {
        serve_echo().await?;
        return Ok(ExitCode::SUCCESS);
    }
    let Cli { bench, peers } = Cli::parse();
    let others = services::installed(peers.as_deref().unwrap_or_else(|| Kind::value_variants()));
    let open = async |options, name: &str| -> Result<_, BenchError> {
        Ok(Client::connect(options).await?.lockspace(name).await?)
    };
    // `--start` always has a value, so these servers are never contacted.
    let unused = Servers::parse(DEFAULT_ENDPOINT)?;
    let mut signals = Signals::listen(&INTERRUPTS)?;
    let document = tokio::select! {
        document = measure(&unused, &bench, others, open) => document?,
        // Dropping the measurement stops all servers.
        signal = signals.next() => return Ok(ExitCode::from(128 + signal.as_raw() as u8)),
    };
    dlm_admin::internal::warn_of_debug_build();
    match bench.json {
        true => println!("{}", serde_json::to_string_pretty(&document)?),
        false => print!("{document}"),
    }
    Ok(ExitCode::SUCCESS)
}
