//! Starts the library's lock server with its backends: `raft-engine` for the data directory, and OTLP for traces.

use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::time::Duration;

use dlm_core::ServerId;
use dlm_machine::members::ServerIdentity;
use dlm_server_lib::backends::{Backends, Export};
use dlm_server_lib::embedded::{self, ServeError, Settings};
use opentelemetry::KeyValue;
use opentelemetry::global::BoxedTracer;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::{SpanExporter, WithExportConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tokio::net::TcpListener;
use tracing::warn;

use crate::storage::draft::Draft;
use crate::storage::{EngineStorage, Founding, Identity, Storage, StorageError, Stored};

/// The time limit for exporting the remaining spans when the server stops.
const FLUSH_WAIT_MAX: Duration = Duration::from_secs(1);

/// The time limit for exporting a batch of spans while the server runs.
const EXPORT_WAIT_MAX: Duration = Duration::from_secs(5);

/// Serves until the process gets SIGINT or SIGTERM, as [`embedded::run`] describes.
pub fn run(
    settings: &Settings,
    ready: impl FnOnce(SocketAddr),
    stalled: Option<fn(Duration)>,
) -> Result<(), ServeError> {
    embedded::run(settings, Some(&AllBackends), ready, stalled)
}

/// A running lock server. It stops when it is dropped; [`stop`](Self::stop) waits until it has.
#[derive(Debug)]
pub struct Server(embedded::Server);

impl Server {
    /// Starts a standalone server in memory, on a loopback address.
    pub async fn start(listen: SocketAddr) -> Result<Self, ServeError> {
        Self::start_with(&Settings::alone(listen)).await
    }

    /// Starts a server on the caller's tokio runtime, as [`embedded::Server::start`] describes.
    pub async fn start_with(settings: &Settings) -> Result<Self, ServeError> {
        let started = embedded::Server::start(settings, Some(&AllBackends));
        started.await.map(Self)
    }

    pub(crate) async fn start_on(
        listener: TcpListener,
        settings: &Settings,
    ) -> Result<Self, ServeError> {
        let started = embedded::Server::start_on(listener, settings, Some(&AllBackends));
        started.await.map(Self)
    }

    /// Stops the server, and waits until its data directory is free.
    pub async fn stop(self) {
        self.0.stop().await;
    }
}

impl Deref for Server {
    type Target = embedded::Server;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Server {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

struct AllBackends;

impl Backends for AllBackends {
    fn draw_identity(
        &self,
        dir: &Path,
        server: ServerId,
        random: u128,
    ) -> Result<ServerIdentity, StorageError> {
        Ok(Draft::find_or_draw(dir, server, random.to_le_bytes())?.server_identity)
    }

    fn create(
        &self,
        dir: &Path,
        identity: Identity,
        founding: Founding,
    ) -> Result<(), StorageError> {
        EngineStorage::create(dir, identity, founding)
    }

    fn open(&self, dir: &Path) -> Result<(Box<dyn Storage + Send>, Stored), StorageError> {
        let (storage, stored) = EngineStorage::open(dir)?;
        Ok((Box::new(storage), stored))
    }

    fn export(&self, endpoint: &str, server: ServerId) -> Result<Export, String> {
        let exporter = SpanExporter::builder()
            .with_tonic()
            .with_endpoint(endpoint)
            .with_timeout(EXPORT_WAIT_MAX)
            .build()
            .map_err(|error| error.to_string())?;
        let server = i64::try_from(server.0).unwrap_or(i64::MAX);
        let ours = Resource::builder()
            .with_service_name("dlm-server")
            .with_attributes([
                KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
                KeyValue::new("glockwork.server", server),
            ])
            .build();
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_resource(ours)
            .build();
        Ok(Export {
            tracer: BoxedTracer::new(Box::new(provider.tracer("glockwork"))),
            flush: Box::new(move || {
                if let Err(error) = provider.shutdown_with_timeout(FLUSH_WAIT_MAX) {
                    warn!(%error, "the last spans were not exported");
                }
            }),
        })
    }
}
