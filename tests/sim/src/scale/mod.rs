//! Simulates clusters of three to a thousand nodes: the real servers, sessions and glocks in virtual time, with
//! measured message costs.
//!
//! | file | what |
//! |---|---|
//! | `cost.rs` | the cost model and its sources |
//! | `frame.rs` | frames and messages |
//! | `server.rs` | a server: the real [`ServerMachine`](dlm_server::machine::ServerMachine) |
//! | `client.rs`, `cache.rs` | a node: the real [`Session`](glock_core::session::Session) and its glocks |
//! | `workload.rs` | the operations of a node's tasks |
//! | `place.rs` | a machine: a processor that does one thing at a time, and a disk |
//! | `world.rs`, `due.rs` | all machines, and the event queue |
//! | `run.rs`, `loss.rs` | a cluster at rest, at work, and after losses |
//!
//! The same seed makes the same numbers. `scale` goes through all sizes and writes docs/scale.md.

mod cache;
mod client;
pub mod cost;
mod due;
mod frame;
mod loss;
mod place;
mod run;
mod server;
mod workload;
mod world;

pub use frame::About;
pub use loss::{Lost, loss};
pub use run::{PACE, Rest, Size, Work, at_rest_and_work};
pub use workload::{CACHED_FILES, Pace, SHARED_FILES_PER_NODE, Workload};
