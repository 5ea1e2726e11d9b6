//! The settings of a running server. Unlike [`Settings`], this type is private, and so can gain fields.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use dlm_core::cluster::{Endpoint, Timing};
use dlm_core::{Limits, ServerId};

use crate::access::Policy;
use crate::fence::Fencer;
use crate::settings::Settings;
use crate::settings::durations::SessionLimits;
use crate::tls::Tls;

/// Fields that also exist in [`Settings`] are documented there.
#[derive(Clone)]
pub(crate) struct Config {
    pub(crate) server: ServerId,
    pub(crate) listen: SocketAddr,
    /// The address that others connect to, with the port that the server has actually bound.
    pub(crate) endpoint: Endpoint,
    pub(crate) peers: BTreeMap<ServerId, Endpoint>,
    pub(crate) join: bool,
    pub(crate) data: Option<PathBuf>,
    pub(crate) fence: Option<Arc<Fencer>>,
    pub(crate) access: Arc<Policy>,
    pub(crate) timing: Timing,
    pub(crate) limits: Limits,
    pub(crate) session_limits: SessionLimits,
    pub(crate) http_listen: Option<SocketAddr>,
    pub(crate) metrics_listen: Option<SocketAddr>,
    pub(crate) tls: Option<Tls>,
    pub(crate) faults: bool,
    pub(crate) otlp_endpoint: Option<String>,
}

impl Config {
    pub(crate) fn new(
        settings: &Settings,
        session_limits: SessionLimits,
        bound: SocketAddr,
    ) -> Self {
        Self {
            server: settings.server,
            listen: settings.listen,
            endpoint: settings.advertised(bound),
            peers: settings.peers.clone(),
            join: settings.join,
            data: settings.data.clone(),
            fence: settings.fence.as_ref().map(Fencer::of).map(Arc::new),
            access: Arc::new(settings.access.unpack()),
            timing: settings.timing,
            limits: settings.limits,
            session_limits,
            http_listen: settings.http_listen,
            metrics_listen: settings.metrics_listen,
            tls: settings.tls.clone(),
            faults: settings.faults,
            otlp_endpoint: settings.otlp_endpoint.clone(),
        }
    }
}
