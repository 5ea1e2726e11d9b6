//! Exports a node's tracing spans to the collector given with `--otlp-endpoint`. The spans cover page faults and the
//! work that they cause. OpenTelemetry's own variables (`OTEL_TRACES_SAMPLER`) control the sampling.

use std::time::Duration;

use anyhow::Context as _;
use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider;
use opentelemetry_otlp::{SpanExporter, WithExportConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{SdkTracer, SdkTracerProvider};
use tokio::runtime::Runtime;

/// The timeout for exporting a batch, and for the final flush.
const EXPORT_WAIT_MAX: Duration = Duration::from_secs(2);

/// The span exporter. Dropping it flushes the remaining spans.
pub(crate) struct Export {
    provider: SdkTracerProvider,
    /// Runs the connection to the collector.
    _runtime: Runtime,
}

impl Export {
    /// Creates an exporter for the node named `node`. The collector at `endpoint` need not be running yet.
    pub(crate) fn new(endpoint: &str, node: &str) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("spans")
            .enable_all()
            .build()?;
        let entered = runtime.enter();
        let exporter = SpanExporter::builder()
            .with_tonic()
            .with_endpoint(endpoint)
            .with_timeout(EXPORT_WAIT_MAX)
            .build()
            .with_context(|| {
                format!("{endpoint} is not a collector's address; write http://HOST:PORT")
            })?;
        drop(entered);
        let ours = Resource::builder()
            .with_service_name("fs-node")
            .with_attributes([
                KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
                KeyValue::new("glockwork.node", node.to_owned()),
            ])
            .build();
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_resource(ours)
            .build();
        Ok(Self {
            provider,
            _runtime: runtime,
        })
    }

    /// Returns a tracer whose spans are exported.
    pub(crate) fn tracer(&self) -> SdkTracer {
        self.provider.tracer("glockwork")
    }
}

impl Drop for Export {
    fn drop(&mut self) {
        if let Err(error) = self.provider.shutdown_with_timeout(EXPORT_WAIT_MAX) {
            tracing::warn!(%error, "the last spans were not exported");
        }
    }
}
