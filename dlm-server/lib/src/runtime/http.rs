//! Opens the lock server's HTTP ports, for its status web page and its Prometheus metrics.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::TcpListener;
use tracing::info;

use crate::aside;
use crate::config::Config;
use crate::error::ServeError;
use crate::rpc::ServiceContext;
use crate::vital::Vital;
use crate::web::{self, Site};

/// Serves the page and the metrics until the task set `vital` is dropped. Returns the page's address.
pub(super) async fn serve(
    config: &Config,
    context: &Arc<ServiceContext>,
    vital: &mut Vital,
) -> Result<Option<SocketAddr>, ServeError> {
    let metrics = || context.metrics.clone();
    let whole = Site::whole(Arc::clone(context), metrics());
    let ports = [
        ("http-listen", config.settings.http_listen, whole),
        (
            "metrics-listen",
            config.settings.metrics_listen,
            Site::Metrics(Arc::new(metrics())),
        ),
    ];
    let mut page = None;
    for (setting, addr, site) in ports {
        let Some(addr) = addr else { continue };
        let failed = |source| ServeError::Http {
            setting,
            addr,
            source,
        };
        let listener = aside::run(TcpListener::bind(addr)).await.map_err(failed)?;
        let at = listener.local_addr().map_err(failed)?;
        if setting == "http-listen" {
            page = Some(at);
            info!("the page is at http://{at}/");
        }
        info!("metrics are at http://{at}/metrics");
        vital.spawn("serves HTTP", aside::run(web::serve(listener, site)));
    }
    Ok(page)
}
