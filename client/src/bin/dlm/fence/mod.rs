//! `dlm fence`: the subcommands for fencing dead nodes. This file also implements `dlm fence confirm`, by which an
//! operator declares that a dead node can no longer write. A restarted node can declare the same about its own former
//! session, which is called *vouching*. The command then has nothing left to confirm.

mod agent;
mod call;

use clap::{Args, Subcommand};
use dlm_admin::rights::{self, Right};
use dlm_admin::{inspect, vouching};
use dlm_locks::{Servers, SessionId};

use crate::error::CommandError;
use crate::{output, purge};

#[derive(Debug, Args)]
pub(crate) struct FenceArguments {
    #[command(subcommand)]
    command: FenceCommand,
}

#[derive(Debug, Subcommand)]
enum FenceCommand {
    /// Confirm that a dead node is down: powered off, or cut off from everything it could write to.
    ///
    /// The cluster treats the node as fenced without its fence command, and grants its locks to others. If the node
    /// is still running, two nodes may write to the same place at once and lose data.
    #[command(
        after_long_help = "Example:\n  dlm fence confirm node7    # only after you have powered node7 off"
    )]
    Confirm(ConfirmArguments),
    /// Run the container fencer, which stops the containers of dead nodes on request. No other program needs the
    /// container engine's socket.
    #[command(after_long_help = agent::HELP)]
    Agent(agent::AgentArguments),
    /// Ask a container fencer to fence a session, and wait until the session can no longer write.
    #[command(after_long_help = call::HELP)]
    Call(Box<call::CallArguments>),
}

#[derive(Debug, Args)]
struct ConfirmArguments {
    /// The dead session's number or name, as `dlm sessions` shows it.
    #[arg(value_name = "NODE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    node: String,
}

pub(crate) async fn run(servers: &Servers, arguments: &FenceArguments) -> Result<(), CommandError> {
    match &arguments.command {
        FenceCommand::Confirm(arguments) => confirm(servers, arguments).await,
        FenceCommand::Agent(arguments) => agent::run(servers, arguments).await,
        FenceCommand::Call(arguments) => call::run(servers, arguments).await,
    }
}

async fn confirm(servers: &Servers, arguments: &ConfirmArguments) -> Result<(), CommandError> {
    rights::require(servers, Right::Admin, "").await?;
    let status = inspect::status(servers).await?;
    // A machine that has rebooted has a live session of the same name.
    let cluster = inspect::cluster(servers).await?;
    let is_silent = |session| {
        cluster
            .sessions
            .iter()
            .any(|one| one.session == session && one.is_silent())
    };
    let dead = status
        .sessions
        .iter()
        .filter(|one| one.dead || is_silent(one.session));
    let dead = Vec::from_iter(dead.cloned());
    let session = match purge::find(&arguments.node, &dead) {
        Err(CommandError::NoSession { .. }) => purge::find(&arguments.node, &status.sessions)?,
        found => found?,
    };
    let (name, number) = (&session.name, session.session);
    if !(session.dead || is_silent(number))
        && *name == arguments.node
        && vouching::has_vouched(servers, SessionId(number)).await
    {
        let said = format!(
            "{name} is running again, and has vouched for its former session; nothing is left to confirm.\n"
        );
        return output::write(None, &said);
    }
    inspect::confirm_fence(servers, number).await?;
    let said = format!("{name} ({number}) is fenced, and its locks are released.\n");
    output::write(None, &said)
}
