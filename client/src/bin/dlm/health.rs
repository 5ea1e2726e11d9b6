//! `dlm health`.

use std::time::Duration;

use clap::Args;
use dlm_admin::health;
use dlm_locks::{DEFAULT_ENDPOINT, Servers};

use crate::error::CommandError;
use crate::{duration, output};

#[derive(Debug, Args)]
pub(crate) struct HealthArguments {
    /// The lock server, node or fence agent to check.
    #[arg(value_name = "HOST:PORT", default_value = DEFAULT_ENDPOINT)]
    at: Servers,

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

/// Prints a confirmation if the target is serving, and fails otherwise.
pub(crate) async fn run(
    servers: &Servers,
    arguments: &HealthArguments,
) -> Result<(), CommandError> {
    let mut at = arguments.at.clone();
    if let Some(tls) = servers.tls() {
        at = at.with_tls(tls.clone());
    }
    health::check(&at, &arguments.service, arguments.timeout).await?;
    output::write(None, &format!("{at} serves.\n"))
}
