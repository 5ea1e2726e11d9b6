//! The lock benchmark behind `dlm bench`. It compares Glockwork with echo servers over the same transport, and with
//! the other lock services that the caller supplies.
//!
//! A host's speed varies with its load and temperature. So [`measure`] runs all services and echo servers
//! alternately, and only figures of the same run are comparable.

mod affinity;
mod arguments;
pub mod clients;
mod cluster;
mod echo;
mod error;
mod grpc;
pub mod host;
mod load;
mod measurement;
pub mod peer;
mod pipelined;
mod report;
mod scenario;
mod tally;
mod tcp;
mod text;
mod threads;

pub use arguments::{BenchArguments, HELP};
pub use echo::{ECHO_ARGUMENTS, serve as serve_echo};
pub use error::BenchError;
pub use measurement::measure;
pub use report::{Document, Failover, Memory, Row, Service};
pub use scenario::{IN_FLIGHT, Scenario};
pub use tally::Tally;
