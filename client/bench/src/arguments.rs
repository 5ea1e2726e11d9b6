//! The command line of `dlm bench`.

use clap::Args;
use dlm_admin::internal::whole::seconds;

use crate::peers;
use crate::scenario::Scenario;

/// The end of `dlm bench --help`.
pub const HELP: &str = "\
Examples:
  dlm bench --start 3                          # start three servers, run all scenarios
  dlm bench conc handoff --clients 8           # two scenarios on the cluster at --endpoints
  dlm bench --start 3 --peers                  # also measure other installed lock services
  dlm bench --start 1 seq --seconds 10 --json

A pair is a lock and its unlock. In seq and waited the client waits for both, which takes two round trips. The other \
scenarios drop the guard, as programs do: the unlock travels with the next request, so a pair takes one round trip.

The echoes show the minimum cost. The same number of clients send the bytes of a lock request to a server that only \
replies, over gRPC and over plain TCP. An echo's pair is two round trips. The column \"of echo\" is the ratio to the \
gRPC echo's rate.

Other services skip the scenarios that they do not support. None converts or caches locks, only PostgreSQL and \
ZooKeeper have shared locks, and Redis has no wait queue and so no handoff. Their guarantees differ too. Redis and \
PostgreSQL keep a lock in one server's memory and lose it with that server. etcd and ZooKeeper keep it on the disks \
of a majority. Glockwork keeps it in one server's memory and at its holder, from which another server recovers it.";

const CLIENTS_MAX: u64 = 1000;

#[derive(Debug, Args)]
pub struct BenchArguments {
    /// The scenarios to measure [default: all that can run]
    #[arg(value_enum, value_name = "SCENARIO")]
    pub(crate) scenarios: Vec<Scenario>,
    /// Start this many servers on this machine, and stop them afterwards [default: use those at --endpoints]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=9))]
    pub start: Option<u64>,
    /// The number of clients, each with its own connections
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=CLIENTS_MAX))]
    pub(crate) clients: u64,
    /// How long each turn of a scenario takes
    #[arg(long, value_name = "S", default_value_t = 2, value_parser = seconds(1..=3600_u64))]
    pub(crate) seconds: u64,
    /// Turns per scenario
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=1000))]
    pub(crate) rounds: u64,
    /// Also start and measure other lock services on this machine: all that are installed, or those named. Each runs
    /// the scenarios that it supports
    #[arg(long, value_enum, value_name = "SERVICE,...", value_delimiter = ',', num_args = 0..=1, require_equals = true)]
    pub(crate) peers: Option<Vec<peers::Kind>>,
    /// Print one JSON document
    #[arg(long)]
    pub json: bool,
    /// Run as the echo server until standard input closes
    #[arg(long, hide = true)]
    pub echo: bool,
}
