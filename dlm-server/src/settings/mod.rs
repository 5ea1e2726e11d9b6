//! A server's settings.
//!
//! A flag overrides the environment, which overrides the file, which overrides the default. A list (`peer`) is
//! replaced as a whole, never merged. Loading validates everything and reports all errors at once, each with its
//! source. That is why clap and toml deliver plain strings here: their typed parsers stop at the first error.
//!
//! | file | what |
//! |---|---|
//! | `table.rs` | one row for each setting: flag, help, name and type |
//! | `layer.rs`, `file.rs` | reading the flags, the environment and the file |
//! | `value.rs`, `durations.rs` | parsing single values; durations derived from the leases |
//! | `resolve.rs`, `protection.rs` | checks that span several settings |
//! | `mistake.rs`, `doubts.rs` | errors and warnings |
//! | `effective.rs` | the output of `--check` |

mod doubts;
pub(crate) mod durations;
mod effective;
mod file;
mod layer;
mod mistake;
mod protection;
mod resolve;
mod table;
#[cfg(test)]
mod tests;
mod value;

pub use effective::Effective;
pub(crate) use file::SESSION_LEASE_MS_MAX;
pub use glockwork_net::log_filter::log_filter;
pub use layer::Environment;
pub use mistake::{Mistake, Mistakes, Source};
pub use resolve::Loaded;
pub use table::{Flags, Key};
pub use value::LogFormat;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use dlm_core::cluster::{Endpoint, Timing};
use dlm_core::{Limits, ServerId};

use crate::access::Access;
use crate::fence::FenceCommand;
use crate::tls::Tls;

/// A server's settings. [`Settings::load`] returns only consistent ones.
#[derive(Clone, Debug)]
pub struct Settings {
    pub server: ServerId,
    /// The address for clients and other servers. Port 0 picks a free port.
    pub listen: SocketAddr,
    /// The address that others connect to. With port 0, use [`advertised`](Self::advertised) after binding.
    pub advertise: Endpoint,
    /// All servers of the cluster, including this one. Empty for a lone server.
    pub peers: BTreeMap<ServerId, Endpoint>,
    /// Wait to be added to a running cluster (`AddServer`), instead of founding one with [`peers`](Self::peers).
    pub join: bool,
    /// The directory for the cluster's state. Only a lone server may run without one, in memory.
    pub data: Option<PathBuf>,
    /// The command that fences a dead session. Without one, clients are trusted to stop when their lease ends.
    pub fence: Option<FenceCommand>,
    /// Only the leases, and the durations that follow from them, may differ between servers.
    pub timing: Timing,
    /// The limits of each slot (shard) of the lock table. No flag sets them.
    pub limits: Limits,
    /// Where the status web page and the metrics are served.
    pub http_listen: Option<SocketAddr>,
    /// Where metrics alone are served.
    pub metrics_listen: Option<SocketAddr>,
    /// `None` means plain text.
    pub tls: Option<Tls>,
    /// Allow plain text on addresses other than loopback.
    pub insecure: bool,
    pub access: Access,
    /// Allow fault injection.
    pub faults: bool,
    /// A `tracing` filter.
    pub log: String,
    pub log_format: LogFormat,
    /// Where spans are exported to, by OTLP over gRPC.
    pub otlp_endpoint: Option<String>,
}

impl Settings {
    /// Returns the defaults: a lone server, in memory, in plain text. Meant for embedding and for tests.
    #[must_use]
    pub fn alone(listen: SocketAddr) -> Self {
        Self {
            server: ServerId(1),
            listen,
            advertise: value::endpoint_of(listen),
            peers: BTreeMap::new(),
            join: false,
            data: None,
            fence: None,
            timing: Timing::DEFAULT,
            limits: Limits::DEFAULT,
            http_listen: None,
            metrics_listen: None,
            tls: None,
            insecure: false,
            access: Access::Everything,
            faults: false,
            log: value::LOG_DEFAULT.into(),
            log_format: LogFormat::default(),
            otlp_endpoint: None,
        }
    }

    /// Returns the address that others connect to, given that the server listens at `bound`.
    #[must_use]
    pub fn advertised(&self, bound: SocketAddr) -> Endpoint {
        if self.advertise == value::endpoint_of(self.listen) {
            value::endpoint_of(bound)
        } else {
            self.advertise.clone()
        }
    }
}
