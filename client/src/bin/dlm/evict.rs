//! `dlm evict`: declares a session dead by hand. The cluster then fences it and releases its locks.

use anyhow::anyhow;
use clap::Args;
use dlm_admin::inspect;
use dlm_admin::rights::{self, Right};
use dlm_locks::Servers;

use crate::error::CommandError;
use crate::fence::host::{label, sessions_of};
use crate::{output, purge};

#[derive(Debug, Args)]
pub(crate) struct EvictArguments {
    /// The session's number or name, as `dlm sessions` shows it.
    #[arg(value_name = "NODE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    node: String,
    /// Treat NODE as a hostname, and evict all sessions of that host: its mounts, its agent, and the sessions named
    /// `HOST:PID`.
    #[arg(long)]
    all: bool,
}

pub(crate) async fn run(servers: &Servers, arguments: &EvictArguments) -> Result<(), CommandError> {
    rights::require(servers, Right::Admin, "").await?;
    if arguments.all {
        return evict_host(servers, &arguments.node).await;
    }
    let status = inspect::status(servers).await?;
    let session = match purge::find(&arguments.node, &status.sessions) {
        Err(several @ CommandError::SeveralSessions { .. }) => {
            return Err(anyhow!("{several}, or add --all").into());
        }
        found => found?,
    };
    inspect::evict(servers, session.session).await?;
    output::write(
        None,
        &dead(&format!("{} ({})", session.name, session.session)),
    )
}

async fn evict_host(servers: &Servers, host: &str) -> Result<(), CommandError> {
    let all = inspect::cluster(servers).await?.sessions;
    let mut said = String::new();
    for one in sessions_of(host, &all)? {
        if let Err(error) = inspect::evict(servers, one.session).await {
            // The session may have died already, for example because the fence of the host's first session stopped it.
            let now = inspect::cluster(servers).await?.sessions;
            if now
                .iter()
                .any(|it| it.session == one.session && it.is_live())
            {
                output::write(None, &said)?;
                return Err(error.into());
            }
        }
        said += &dead(&label(one));
    }
    output::write(None, &said)
}

fn dead(who: &str) -> String {
    format!("{who} is dead. Its locks stay until it is fenced; dlm status shows the progress.\n")
}
