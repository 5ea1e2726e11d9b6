//! Sets up connections for servers and clients: everything between an address and the first gRPC call.
//!
//! tonic can make connections itself, but it reads certificates only once, retries a failed `accept` without a pause,
//! and reports a wrong port or a refused certificate as a broken pipe. So [`Incoming`] and [`Dialer`] hand it
//! connections that are already known to work.

pub mod address;
pub mod files;
pub mod log;
#[cfg(feature = "log-filter")]
pub mod log_filter;
pub mod metrics;
pub mod size;
pub mod systemd;
pub mod tls;
pub mod user;

mod dialer;
mod greeting;
mod incoming;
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

/// Items that Glockwork's own packages share, but that are not part of the public API. They may change in any version.
#[doc(hidden)]
pub mod internal {
    pub use crate::tls::cluster::TrustedCluster;
}
