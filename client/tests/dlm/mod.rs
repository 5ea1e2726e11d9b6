//! Tests that run the `dlm` program as a process, against a server.
//!
//! `stage`, `node` and `engine` (a mock of Docker) are fixtures. Most other modules are named after a
//! subcommand. `descendants`, `jobs`, `nesting`, `terminal` and `watchdog` test how `dlm lock` runs its command.
//! `finding` tests the discovery of nodes, and `leaving` how `dlm` exits if it is interrupted or has no servers.

mod caches;
mod descendants;
mod dump;
mod engine;
mod fault;
mod fence;
mod finding;
mod graph;
mod history;
mod jobs;
mod leaving;
mod listings;
mod lock;
mod names;
mod nesting;
mod node;
mod stage;
mod terminal;
mod top;
mod watch;
mod watchdog;
