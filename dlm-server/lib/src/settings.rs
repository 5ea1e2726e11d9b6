//! A lock server's settings, after they have been parsed.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use dlm_core::cluster::{Endpoint, Timing};
use dlm_core::{Limits, ServerId};
use glockwork_net::address;
use thiserror::Error;

use crate::access::Policy;
use crate::durations::SessionLimits;
use crate::fence::{FenceCommand, Fencer, Machine};
use crate::tls::Tls;

/// A server's settings.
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
    /// The directory for the cluster's state. See [`check_data`](Self::check_data) for when it is required.
    pub data: Option<PathBuf>,
    /// The command that fences a dead session. Without one, clients are trusted to stop when their lease ends.
    pub fence: Option<FenceCommand>,
    /// The hosts that have a fence agent.
    pub fence_agents: Vec<Machine>,
    /// Only the leases, and the durations that follow from them, may differ between servers.
    pub timing: Timing,
    pub session_limits: SessionLimits,
    /// The limits of each slot (shard) of the lock table. No flag sets them.
    pub limits: Limits,
    /// Where the status web page and the metrics are served.
    pub http_listen: Option<SocketAddr>,
    /// Where metrics alone are served.
    pub metrics_listen: Option<SocketAddr>,
    /// `None` means plain text.
    pub tls: Option<Tls>,
    pub access: Policy,
    /// Allow fault injection.
    pub faults: bool,
    /// Where spans are exported to, by OTLP over gRPC.
    pub otlp_endpoint: Option<String>,
}

/// A server that other hosts can reach has no data directory.
#[derive(Debug, Error)]
#[error(
    "{reason}, so this server needs a data directory, or it could grant a held lock again after a restart; name one \
     with --data"
)]
pub struct NeedsData {
    /// The name of the setting that requires the directory.
    pub setting: &'static str,
    reason: String,
}

impl Settings {
    /// Returns the defaults: a lone server, in memory, in plain text. Meant for embedding and for tests.
    #[must_use]
    pub fn alone(listen: SocketAddr) -> Self {
        Self {
            server: ServerId(1),
            listen,
            advertise: endpoint_of(listen),
            peers: BTreeMap::new(),
            join: false,
            data: None,
            fence: None,
            fence_agents: Vec::new(),
            timing: Timing::DEFAULT,
            session_limits: SessionLimits::DEFAULT,
            limits: Limits::DEFAULT,
            http_listen: None,
            metrics_listen: None,
            tls: None,
            access: Policy::Everything,
            faults: false,
            otlp_endpoint: None,
        }
    }

    /// Returns the address that others connect to, given that the server listens at `bound`.
    #[must_use]
    pub fn advertised(&self, bound: SocketAddr) -> Endpoint {
        if self.advertise == endpoint_of(self.listen) {
            endpoint_of(bound)
        } else {
            self.advertise.clone()
        }
    }

    /// Checks that the server has a data directory, unless it is alone and all its addresses are on loopback.
    ///
    /// A server in memory learns of its previous run only from files in its host's default directories. A server that
    /// replaces it in a new container does not find these files, but still gets its clients on other hosts.
    pub fn check_data(&self) -> Result<(), NeedsData> {
        if self.data.is_some() {
            return Ok(());
        }
        if self.join || !self.peers.is_empty() {
            let (setting, reason) = ("peer", "a cluster keeps its state on disk".into());
            return Err(NeedsData { setting, reason });
        }
        let addresses = [
            ("listen", self.listen.into()),
            ("http-listen", self.http_listen),
            ("metrics-listen", self.metrics_listen),
        ]
        .into_iter()
        .filter_map(|(setting, at)| Some((setting, endpoint_of(at?))));
        for (setting, at) in addresses.chain([("advertise", self.advertise.clone())]) {
            if !is_loopback(&at) {
                let reason = format!("{at} is not a loopback address");
                return Err(NeedsData { setting, reason });
            }
        }
        Ok(())
    }

    /// Creates a fencer, if there is a fence command or a fence agent.
    #[must_use]
    pub fn fencer(&self) -> Option<Fencer> {
        if self.fence.is_none() && self.fence_agents.is_empty() {
            return None;
        }
        let (agents, command) = (self.fence_agents.clone(), self.fence.clone());
        let time_limit = Duration::from_micros(self.timing.fence_us_max);
        Some(Fencer::new(agents, command, time_limit))
    }
}

fn endpoint_of(address: SocketAddr) -> Endpoint {
    Endpoint::lossy(&address::text(address))
}

/// Does not resolve host names, because a name may point elsewhere tomorrow.
fn is_loopback(endpoint: &Endpoint) -> bool {
    let host = address::certified_host(endpoint.as_str());
    match host.parse::<IpAddr>() {
        Ok(address) => address.to_canonical().is_loopback(),
        Err(_) => host.eq_ignore_ascii_case("localhost"),
    }
}
