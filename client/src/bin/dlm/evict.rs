//! `dlm evict`: declares a session dead by hand. The cluster then fences it and releases its locks.

use clap::Args;
use dlm_admin::inspect;
use dlm_admin::rights::{self, Right};
use dlm_locks::Servers;

use crate::error::CommandError;
use crate::{output, purge};

#[derive(Debug, Args)]
pub(crate) struct EvictArguments {
    /// The session's number or name, as `dlm sessions` shows it.
    #[arg(value_name = "NODE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    node: String,
}

pub(crate) async fn run(servers: &Servers, arguments: &EvictArguments) -> Result<(), CommandError> {
    rights::require(servers, Right::Admin, "").await?;
    let status = inspect::status(servers).await?;
    let session = purge::find(&arguments.node, &status.sessions)?;
    inspect::evict(servers, session.session).await?;
    let (name, number) = (&session.name, session.session);
    let said = format!(
        "{name} ({number}) is dead. Its locks stay until it is fenced; dlm status shows the progress.\n"
    );
    output::write(None, &said)
}
