//! The settings of a running server. They add to [`Settings`] what exists only once the server has started.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use dlm_core::cluster::{Endpoint, Timing};
use dlm_core::{Limits, ServerId};

use crate::access::Policy;
use crate::backends::{Backends, Export};
use crate::durations::SessionLimits;
use crate::error::ServeError;
use crate::fence::Fencer;
use crate::settings::Settings;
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
    otlp_endpoint: Option<String>,
    backends: Option<&'static dyn Backends>,
}

impl Config {
    pub(crate) fn new(
        settings: &Settings,
        backends: Option<&'static dyn Backends>,
        bound: SocketAddr,
    ) -> Self {
        Self {
            server: settings.server,
            listen: settings.listen,
            endpoint: settings.advertised(bound),
            peers: settings.peers.clone(),
            join: settings.join,
            data: settings.data.clone(),
            fence: settings.fencer().map(Arc::new),
            access: Arc::new(settings.access.clone()),
            timing: settings.timing,
            limits: settings.limits,
            session_limits: settings.session_limits,
            http_listen: settings.http_listen,
            metrics_listen: settings.metrics_listen,
            tls: settings.tls.clone(),
            faults: settings.faults,
            otlp_endpoint: settings.otlp_endpoint.clone(),
            backends,
        }
    }

    pub(crate) fn backends(&self) -> &'static dyn Backends {
        self.backends
            .expect("a server with a data directory or a collector has backends")
    }

    /// Starts to export spans, if the settings name a collector.
    pub(crate) fn export(&self) -> Result<Option<Export>, ServeError> {
        let start = |endpoint| self.backends().export(endpoint, self.server);
        let export = self.otlp_endpoint.as_deref().map(start);
        export.transpose().map_err(ServeError::Export)
    }
}
