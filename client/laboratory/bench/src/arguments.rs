//! The command line of `dlm bench`.

use clap::Args;
use glockwork_common::whole::seconds;

use crate::scenario::Scenario;

/// The end of `dlm bench --help`.
pub const HELP: &str = "\
Examples:
  dlm bench --start 3                          # start three servers, run all scenarios
  dlm bench conc handoff --clients 8           # two scenarios on the cluster at --endpoints
  dlm bench --start 1 seq --seconds 10 --json

Rates count pairs of a lock and its unlock. In the scenarios seq and waited, the client waits for both replies, so a \
pair takes two round trips. In the other scenarios, the client does not wait for the unlock, like a typical program. \
The unlock is sent together with the next request, so a pair takes one round trip.

As a baseline, the benchmark also measures echo servers, over gRPC and over plain TCP. The same number of clients send \
the bytes of a lock request to a server that does nothing but reply. Two round trips count as one pair. The column \
OF ECHO is a scenario's rate divided by the gRPC echo server's rate. The column UNFAIRNESS is the busiest client's \
count divided by the least busy client's count.";

const CLIENTS_MAX: u64 = 1000;

#[derive(Debug, Args)]
pub struct BenchArguments {
    /// The scenarios to measure [default: all that can run]
    #[arg(value_enum, value_name = "SCENARIO")]
    pub(crate) scenarios: Vec<Scenario>,
    /// Start this many servers on this host, and stop them afterwards [default: use the servers at --endpoints]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=9))]
    pub start: Option<u64>,
    /// The number of clients, each with its own connections
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=CLIENTS_MAX))]
    pub(crate) clients: u64,
    /// How long each scenario runs in each round, in seconds
    #[arg(long, value_name = "S", default_value_t = 2, value_parser = seconds(1..=3600_u64))]
    pub(crate) seconds: u64,
    /// The number of rounds, which is how often each scenario is measured
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=1000))]
    pub(crate) rounds: u64,
    /// Print one JSON document
    #[arg(long)]
    pub json: bool,
    /// Run as the echo server until standard input closes
    #[arg(long, hide = true)]
    pub echo: bool,
}
