//! Opens gRPC channels from this lock server to the other servers, with TLS, timeouts and fault injection.

use std::time::Duration;

use dlm_core::ServerId;
use dlm_core::cluster::Endpoint;
use glockwork_net::address::connect_with_full_packets;
use glockwork_net::{Dialer, Io};
use glockwork_proto::plain::Probes;
use glockwork_proto::wire::founding_client::FoundingClient;
use glockwork_proto::{convert, render};
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::founding::Introduction;
use crate::gate::Gates;
use crate::tls::Tls;

/// The time limit for connecting and greeting.
pub(crate) const CONNECT_WAIT_MAX: Duration = Duration::from_secs(1);

/// How often a connection is probed, and how long the reply may take. After a partition heals, a new connection works
/// at once, but an old one waits for TCP to retransmit, and TCP's backoff grows with the partition's duration.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const PROBE_WAIT_MAX: Duration = Duration::from_millis(1000);

pub(crate) const SERVER_LINK_PROBES: Probes = Probes {
    silence: PROBE_INTERVAL,
    answer: PROBE_WAIT_MAX,
};

/// The probe interval for a connection on which no work depends.
const IDLE_PROBE_INTERVAL: Duration = Duration::from_secs(20);

/// The configuration of connections to other servers.
#[derive(Clone, Debug)]
pub(crate) struct Channels {
    /// The trusted authorities and this server's certificate, if servers use TLS.
    pub(crate) tls: Option<Tls>,
    /// The gates that inject faults into the connections.
    pub(crate) gates: Gates,
}

impl Channels {
    /// Connects to the server at `endpoint`, whatever its id.
    ///
    /// # Errors
    /// A description of why the server is unreachable.
    pub(crate) async fn connect_to_any(&self, endpoint: &Endpoint) -> Result<Channel, String> {
        let connected = self.dialer(endpoint)?.establish().await;
        connected.map_err(|error| reason(&error))
    }

    /// Connects to a server.
    ///
    /// # Errors
    /// A description of why the server is unreachable.
    pub(crate) async fn connect(
        &self,
        to: ServerId,
        endpoint: &Endpoint,
    ) -> Result<Channel, String> {
        let connected = self.gated(to, endpoint)?.establish().await;
        connected.map_err(|error| reason(&error))
    }

    /// Opens a plain link to a server. Returns `None` if the server refuses it.
    ///
    /// # Errors
    /// A description of why the server is unreachable.
    pub(crate) async fn server_link(
        &self,
        to: ServerId,
        endpoint: &Endpoint,
    ) -> Result<Option<impl Io + use<>>, String> {
        let opened = self.gated(to, endpoint)?.server_link().await;
        opened.map_err(|error| reason(&error))
    }

    /// Returns a channel to a server. The channel connects on first use.
    ///
    /// # Errors
    /// If the address is invalid.
    pub(crate) fn lazy(&self, to: ServerId, endpoint: &Endpoint) -> Result<Channel, String> {
        Ok(self.gated(to, endpoint)?.connect_lazy())
    }

    /// Works like [`Self::lazy`] for the server at `endpoint`, whatever its id.
    pub(crate) fn lazy_to_any(&self, endpoint: &Endpoint) -> Result<Channel, String> {
        Ok(self.dialer(endpoint)?.connect_lazy())
    }

    /// Returns a channel whose packets are as large as the interfaces allow.
    pub(crate) fn with_full_packets(&self, endpoint: &Endpoint) -> Result<Channel, String> {
        let dialer = self.dialer(endpoint)?;
        let dialer = dialer.timeouts(CONNECT_WAIT_MAX, IDLE_PROBE_INTERVAL, PROBE_WAIT_MAX);
        let open = |host: String, port| async move { connect_with_full_packets(&host, port).await };
        Ok(dialer.through(open).connect_lazy())
    }

    fn gated(&self, to: ServerId, endpoint: &Endpoint) -> Result<Dialer, String> {
        let gates = self.gates.clone();
        Ok(self.dialer(endpoint)?.through(move |host, port| {
            let gates = gates.clone();
            async move { gates.dial(to, &host, port).await }
        }))
    }

    fn dialer(&self, endpoint: &Endpoint) -> Result<Dialer, String> {
        let tls = self.tls.as_ref().map(Tls::credentials);
        let dialer = Dialer::new(endpoint.as_str(), tls.as_ref())?.between_servers();
        Ok(dialer.timeouts(CONNECT_WAIT_MAX, PROBE_INTERVAL, PROBE_WAIT_MAX))
    }
}

/// Returns the text of the innermost error, which is the informative one.
pub(crate) fn reason(error: &dyn std::error::Error) -> String {
    let mut last = error;
    while let Some(source) = last.source() {
        last = source;
    }
    last.to_string()
}

/// Exchanges introductions (each server's identity and cluster) with the server at `endpoint`.
pub(crate) async fn introduce(
    ours: Introduction,
    channels: &Channels,
    endpoint: &Endpoint,
) -> Result<Introduction, String> {
    let ask = async {
        let mut client = FoundingClient::new(channels.connect_to_any(endpoint).await?);
        let reply = client.introduce(render::introduction(&ours)).await;
        let reply = reply.map_err(|status| status.message().to_owned())?;
        let theirs = convert::introduction(reply.into_inner());
        theirs.map_err(|error| error.to_string())
    };
    let answered = timeout(CONNECT_WAIT_MAX, ask).await;
    answered.unwrap_or_else(|_| Err("it does not respond".into()))
}
