//! The whole cluster under faults: real servers, real sessions, and actors that request locks.
//!
//! | file | what |
//! |---|---|
//! | `message.rs` | the messages between processes |
//! | `setup.rs`, `part.rs` | the settings of a process, and its three kinds |
//! | `server.rs` | a server: [`ServerMachine`](dlm_server::machine::ServerMachine) and its disk |
//! | `client.rs` | a client: one [`Session`](glock_core::session::Session) after the other |
//! | `hoarder.rs` | a client with very many locks |
//! | `addresses.rs` | where servers listen after they have moved |
//! | `book.rs` | tracks a client's locks and records facts for the checkers |
//! | `actor.rs` | what a client does next |
//! | `glocks.rs` | a client's glocks, and the tasks that hold them |
//! | `borrower.rs` | caches that borrow a glock, such as the model of a mount |
//! | `coverage.rs` | counts the situations that runs reach |
//! | `plan.rs` | targeted fault plans |
//! | `sabotage.rs` | deliberate bugs that the checkers must find |
//! | `run.rs` | a whole run of one seed, and its checks |

mod actor;
mod addresses;
mod book;
mod borrower;
mod client;
mod coverage;
mod glocks;
mod hoarder;
mod message;
mod part;
mod plan;
mod run;
mod sabotage;
mod server;
mod setup;

pub use actor::Taste;
pub use addresses::{Moved, endpoint, place_at};
pub use borrower::{Borrower, Borrowers};
pub use client::Client;
pub use coverage::{CoveragePoint, Covered, Tally};
pub use hoarder::Hoarder;
pub use message::Message;
pub use part::Part;
pub use plan::Course;
pub use run::{Outcome, Scenario, run, run_borrowers, world};
pub use sabotage::Sabotage;
pub use server::Server;
pub use setup::{Ending, Order, Role, Setup, TIMING};
