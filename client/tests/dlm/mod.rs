//! Tests that run the `dlm` program as a process, against a server.

mod caches;
mod descendants;
mod dump;
mod engine;
mod fault;
mod fence;
mod finding;
mod graph;
mod graph_parts;
mod history;
mod jobs;
mod leaving;
mod listings;
mod lock;
mod names;
mod nesting;
mod node;
mod session;
mod stage;
mod terminal;
mod top;
mod watch;
mod watchdog;
