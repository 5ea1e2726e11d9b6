//! The lock benchmark behind `dlm bench`. It compares Glockwork with echo servers over the same transport, and with
//! other lock services.
//!
//! A host's speed varies with its load and temperature. So [`measure`] runs all services and echo servers
//! alternately, and only figures of the same run are comparable.

mod affinity;
mod arguments;
mod clients;
mod cluster;
mod echo;
mod error;
mod grpc;
mod host;
mod load;
mod measurement;
mod peers;
mod pipelined;
mod report;
mod scenario;
mod tally;
mod tcp;
mod threads;

pub use arguments::{BenchArguments, HELP};
pub use echo::serve as serve_echo;
pub use error::BenchError;
pub use measurement::measure;
pub use report::{Document, Failover, Memory, Row, Service};
pub use scenario::Scenario;
