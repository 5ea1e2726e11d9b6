//! `dlm health`: runs the gRPC health check against lock servers, a node or a container fencer (`dlm fence agent`).

use std::time::Duration;

use clap::Args;
use dlm_admin::health;
use dlm_locks::Servers;

use crate::error::CommandError;
use crate::{duration, output, warning};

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

/// Prints a line for each target that is serving, and fails if any is not.
pub(crate) async fn run(
    servers: &Servers,
    arguments: &HealthArguments,
) -> Result<(), CommandError> {
    let mut failure = None;
    for endpoint in arguments.at.as_ref().unwrap_or(servers).endpoints() {
        let mut at = Servers::parse(endpoint.as_str())?;
        if let Some(tls) = servers.tls() {
            at = at.with_tls(tls.clone());
        }
        match health::check(&at, &arguments.service, arguments.timeout).await {
            Ok(()) => output::write(None, &format!("{at} serves.\n"))?,
            Err(error) => failure.replace(error).iter().for_each(warning::say),
        }
    }
    failure.map_or(Ok(()), |error| Err(error.into()))
}
