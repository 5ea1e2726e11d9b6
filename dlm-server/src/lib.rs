//! The lock server as `dlm-server` runs it. This crate adds the [`settings`] files, the [`storage`] on disk and the
//! export of traces to [`dlm_server_lib`], which has the rest of the server.
//!
//! To run a server inside another program, use [`embedded`]. The other modules are unstable.

pub mod settings;
pub mod storage;

mod cluster;
mod server;

pub use dlm_machine::{founding, limits, machine, members, replica};
pub use dlm_server_lib::{access, fence, tls, view};

/// Runs a lock server, or a whole cluster, inside another program.
pub mod embedded {
    pub use dlm_server_lib::embedded::{ServeError, Settings};

    pub use crate::cluster::Cluster;
    pub use crate::server::{Server, run};
}
