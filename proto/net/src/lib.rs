//! Sets up connections for servers and clients: everything between an address and the first gRPC call.
//!
//! tonic can make connections itself, but it reads certificates only once, retries a failed `accept` without a pause,
//! and reports a wrong port or a refused certificate as a broken pipe. So [`Incoming`] and [`Dialer`] hand it
//! connections that are already known to work.
//!
//! The queues between a connection and an event loop are here too: [`loop_cell`] for inputs, and [`outbox`] for outputs.

pub mod address;
pub mod files;
pub mod log;
#[cfg(feature = "log-filter")]
pub mod log_filter;
pub mod loop_cell;
pub mod metrics;
pub mod outbox;
pub mod tls;
pub mod user;

mod dialer;
mod greeting;
mod inbox;
mod incoming;
mod lent;
mod listener;
mod pacing;
mod places;
mod resolver;
mod socket;

pub use dialer::Dialer;
pub use incoming::{Accepted, ConnectInfo, Incoming};
pub use listener::{Arrival, Listener, Port};
pub use pacing::{Paced, Turns};
pub use socket::Io;
pub use tls::cluster::TrustedCluster;
