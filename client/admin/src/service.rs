//! The gRPC server that nodes and container fencers share: socket, TLS, permissions, health and reflection.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use dlm_locks::Tls;
use dlm_locks::internal::listen;
use tokio::net::TcpListener;
use tonic::service::Routes;
use tonic_health::server::{HealthReporter, health_reporter};
use tonic_reflection::server::Builder;

use crate::rights::AccessChecker;

#[derive(Debug)]
pub(crate) struct ServiceSocket {
    listener: TcpListener,
    pub(crate) addr: SocketAddr,
    pub(crate) checker: Option<Arc<AccessChecker>>,
}

impl ServiceSocket {
    pub(crate) async fn bind(addr: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind(addr).await?;
        Ok(Self {
            addr: listener.local_addr()?,
            listener,
            checker: None,
        })
    }

    /// Returns the checker of callers' permissions. There is none without TLS, since callers then have no certificate.
    pub(crate) fn checker(&self, tls: Option<&Tls>) -> Option<Arc<AccessChecker>> {
        tls.and(self.checker.as_ref()).cloned()
    }

    /// Serves `routes` until the future is dropped. `bad_tls` and `broken` build the caller's errors.
    pub(crate) async fn serve<E>(
        self,
        routes: Routes,
        tls: Option<&Tls>,
        bad_tls: fn(String) -> E,
        broken: fn(String) -> E,
    ) -> Result<(), E> {
        let checker = self.checker(tls);
        let (mut server, incoming) = listen(self.listener, tls).map_err(bad_tls)?;
        let serving = server.add_routes(routes).serve_with_incoming(incoming);
        tokio::select! {
            ended = serving => ended.map_err(|error| broken(error.to_string())),
            () = AccessChecker::refresh_servers(checker.as_deref()) => Ok(()),
        }
    }
}

/// Returns the routes for health and reflection, and the handle that sets the health status.
pub(crate) fn standard_routes(descriptors: &[u8]) -> (Routes, HealthReporter) {
    let (reporter, health) = health_reporter();
    let reflection = reflection(descriptors).build_v1();
    let reflection = reflection.expect("the build generates valid descriptors");
    (Routes::new(health).add_service(reflection), reporter)
}

pub(crate) fn reflection(descriptors: &[u8]) -> Builder<'_> {
    Builder::configure()
        .register_encoded_file_descriptor_set(descriptors)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
}
