//! Simulates the whole lock cluster under faults: real servers, real sessions, and clients that request random locks.
//!
//! | file | what |
//! |---|---|
//! | `message.rs` | the messages between processes, and the servers' addresses |
//! | `setup.rs` | the settings of a process |
//! | `server.rs` | a server: [`ServerMachine`](dlm_server::machine::ServerMachine) and its disk |
//! | `client.rs` | a client: one [`Session`](glock_core::session::Session) after the other |
//! | `hoarder.rs` | a client with very many locks |
//! | `book.rs` | tracks a client's locks and records their events for the checkers |
//! | `actor.rs` | chooses a client's next operation |
//! | `glocks.rs` | a client's glocks (cached locks), the tasks that hold them, and a test's cache on top of one |
//! | `coverage.rs` | counts the situations that runs reach |
//! | `plan.rs` | targeted fault plans |
//! | `sabotage.rs` | deliberate bugs that the checkers must find |
//! | `run.rs` | the three kinds of process, a whole run of one seed, and its checks |

mod actor;
mod book;
mod client;
mod coverage;
mod glocks;
mod hoarder;
mod message;
mod plan;
mod run;
mod sabotage;
mod server;
mod setup;

pub use actor::Taste;
pub use client::Client;
pub use coverage::{CoveragePoint, Covered, Tally};
pub use glocks::{Borrower, Borrowers};
pub use hoarder::Hoarder;
pub use message::{Message, Moved, endpoint, place_at};
pub use plan::Course;
pub use run::{Outcome, Part, Scenario, run, run_borrowers, world};
pub use sabotage::Sabotage;
pub use server::Server;
pub use setup::{Ending, Order, Role, Setup, TIMING};
