//! Tests that run the `dlm` program as a process, against a server.
//!
//! `fixture`, `node` and `engine` (a mock of Docker) support the tests. Most other modules are named after a
//! subcommand. `descendants`, `jobs`, `nesting`, `signal_counts`, `terminal` and `watchdog` test how `dlm lock` runs its
//! command. `discovery` tests how nodes are found, and `interruption` how `dlm` exits if it is interrupted or has no
//! servers.

mod caches;
mod descendants;
mod discovery;
mod dump;
mod election;
mod engine;
mod fault;
mod fence;
mod fixture;
mod graph;
mod history;
mod interruption;
mod jobs;
mod listings;
mod lock;
mod names;
mod nesting;
mod node;
mod session_limit;
mod signal_counts;
mod terminal;
mod top;
mod watch;
mod watchdog;
