//! `dlm health`: runs the gRPC health check against lock servers, a node or a container fencer (`dlm fence agent`).

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use clap::Args;
use dlm_admin::health;
use dlm_locks::{DEFAULT_ENDPOINT, Servers, internal};
use glockwork_common::duration;
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::error::CommandError;
use crate::{output, warning};

#[derive(Debug, Args)]
pub(crate) struct HealthArguments {
    /// The lock server, node or container fencer to check [default: all of --endpoints]
    #[arg(value_name = "HOST:PORT")]
    at: Option<Servers>,

    /// Check only this gRPC service, such as glockwork.v1.Link, instead of the whole process.
    #[arg(
        long,
        value_name = "NAME",
        default_value = "",
        hide_default_value = true
    )]
    service: String,

    /// Give up after this time (500ms, 2s).
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = duration::parse)]
    timeout: Duration,
}

/// Prints a line for each target that is serving, and fails if any is not, or if clients would refuse the servers.
pub(crate) async fn run(
    servers: &Servers,
    arguments: &HealthArguments,
) -> Result<(), CommandError> {
    let (mut failure, mut results) = (None, Vec::new());
    let mut targets = arguments.at.as_ref().unwrap_or(servers).clone();
    if let Some(tls) = servers.tls() {
        targets = targets.with_tls(tls.clone());
    }
    if let Some(id) = targets.cluster().or_else(|| servers.cluster()) {
        targets = targets.with_cluster(id);
    }
    for endpoint in targets.endpoints() {
        let at = internal::only(&targets, endpoint);
        let result = health::check(&at, &arguments.service, arguments.timeout).await;
        results.push((endpoint.as_str(), result.is_ok()));
        match result {
            Ok(()) => output::write(None, &format!("{at} serves.\n"))?,
            Err(error) => failure.replace(error).iter().for_each(warning::say),
        }
    }
    let Some(error) = failure else {
        internal::survey(&targets).await?;
        return Ok(());
    };
    let local = match arguments.at {
        Some(_) => None,
        None => local_unless_failed(&results, arguments.timeout).await,
    };
    Err(match local {
        Some(local) => CommandError::OtherUnhealthy { error, local },
        None => error.into(),
    })
}

/// Returns the address of this host's server, or `None` if its health check in `results` has failed.
async fn local_unless_failed(results: &[(&str, bool)], patience: Duration) -> Option<String> {
    let mut local = DEFAULT_ENDPOINT;
    for &(endpoint, serves) in results {
        let found = timeout(patience, lookup_host(endpoint)).await;
        if found.into_iter().flatten().flatten().any(is_ours) {
            local = serves.then_some(endpoint)?;
        }
    }
    Some(local.into())
}

/// Returns whether this host has the address. It sends nothing.
fn is_ours(mut address: SocketAddr) -> bool {
    address.set_port(0);
    UdpSocket::bind(address).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_local_server_is_named_only_if_it_has_not_failed() {
        // RFC 5737 reserves the second address for examples.
        let (here, there) = ("127.0.0.1:7000", "192.0.2.1:7170");
        for (results, named) in [
            (&[(there, false), (here, true)][..], Some(here)),
            (&[(there, false)], Some(DEFAULT_ENDPOINT)),
            (&[(there, false), (here, false)], None),
        ] {
            let local = local_unless_failed(results, Duration::from_secs(60)).await;
            assert_eq!(local.as_deref(), named, "{results:?}");
        }
    }
}
