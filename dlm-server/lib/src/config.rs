//! The settings of a running server. They add to [`Settings`] what exists only once the server has started.

use std::net::SocketAddr;
use std::sync::Arc;

use dlm_core::cluster::Endpoint;

use crate::backends::{Backends, Export};
use crate::error::ServeError;
use crate::fence::Fencer;
use crate::settings::Settings;

#[derive(Clone)]
pub(crate) struct Config {
    pub(crate) settings: Settings,
    /// The address that others connect to, with the port that the server has actually bound.
    pub(crate) endpoint: Endpoint,
    pub(crate) fence: Option<Arc<Fencer>>,
    backends: Option<&'static dyn Backends>,
}

impl Config {
    pub(crate) fn new(
        settings: &Settings,
        backends: Option<&'static dyn Backends>,
        bound: SocketAddr,
    ) -> Self {
        Self {
            settings: settings.clone(),
            endpoint: settings.advertised(bound),
            fence: settings.fencer().map(Arc::new),
            backends,
        }
    }

    pub(crate) fn backends(&self) -> &'static dyn Backends {
        self.backends
            .expect("a server with a data directory or a collector has backends")
    }

    /// Starts to export spans, if the settings name a collector.
    pub(crate) fn export(&self) -> Result<Option<Export>, ServeError> {
        let start = |endpoint| self.backends().export(endpoint, self.settings.server);
        let export = self.settings.otlp_endpoint.as_deref().map(start);
        export.transpose().map_err(ServeError::Export)
    }
}
