//! Simulates the whole lock cluster under faults: real servers, real sessions, and clients that request random locks.
//!
//! | file | what |
//! |---|---|
//! | `message.rs` | the messages between processes, and the servers' addresses |
//! | `setup.rs` | the settings of a process |
//! | `server.rs` | a server: [`ServerMachine`](dlm_server::machine::ServerMachine) |
//! | `disk.rs` | its disk |
//! | `relay.rs` | its transport for relayed calls and streams |
//! | `client.rs` | a client: one [`Session`](glock_core::session::Session) after the other |
//! | `hoarder.rs` | a client with very many locks |
//! | `records.rs` | tracks a client's locks and records their events for the checkers |
//! | `actor.rs` | chooses a client's next operation |
//! | `glocks.rs` | a client's glocks (cached locks), the tasks that hold them, and a test's cache on top of one |
//! | `coverage.rs` | counts the situations that runs reach |
//! | `plan.rs` | targeted fault plans |
//! | `lasting.rs` | runs whose faults never end |
//! | `injected_bug.rs` | deliberate bugs that the checkers must find |
//! | `run.rs` | the three kinds of process, a whole run of one seed, and its checks |

mod actor;
mod client;
mod coverage;
mod disk;
mod glocks;
mod hoarder;
mod hosts;
mod injected_bug;
mod lasting;
mod message;
mod plan;
mod records;
mod relay;
mod run;
mod server;
mod setup;

pub use actor::Workload;
pub use client::Client;
pub use coverage::{Counters, CoveragePoint, Covered};
pub use glocks::{Borrower, Borrowers};
pub use hoarder::Hoarder;
pub use hosts::Hosts;
pub use injected_bug::InjectedBug;
pub use lasting::{LastingFaults, LinkFault, pairs};
pub use message::{Message, NewAddresses, endpoint, process_at};
pub use plan::PlanKind;
pub use run::{AnyProcess, Outcome, Scenario, run, run_borrowers, world};
pub use server::Server;
pub use setup::{Ending, Order, Role, Setup, TIMING};
