//! `dlm fence`: the subcommands for fencing dead nodes.

mod agent;
mod call;
mod confirm;
pub(crate) mod host;

use clap::{Args, Subcommand};
use dlm_locks::Servers;

use crate::error::CommandError;

#[derive(Debug, Args)]
pub(crate) struct FenceArguments {
    #[command(subcommand)]
    command: FenceCommand,
}

#[derive(Debug, Subcommand)]
enum FenceCommand {
    /// Confirm that a dead node is down: powered off, or disconnected from all storage that it could write to.
    ///
    /// The cluster treats the node as fenced without running the fence command, and grants its locks to other nodes. If
    /// the node is still running, two nodes may write to the same place at once and lose data.
    #[command(
        after_long_help = "Example:\n  dlm fence confirm node7    # only after you have powered node7 off"
    )]
    Confirm(confirm::ConfirmArguments),
    /// Run the container fencer, which stops the containers of dead nodes when a lock server asks it to. It is the only
    /// program that needs access to the container engine's socket.
    #[command(after_long_help = agent::HELP)]
    Agent(agent::AgentArguments),
    /// Ask a container fencer to fence a session, and wait until the session can no longer write.
    #[command(after_long_help = call::HELP)]
    Call(Box<call::CallArguments>),
}

pub(crate) async fn run(servers: &Servers, arguments: &FenceArguments) -> Result<(), CommandError> {
    match &arguments.command {
        FenceCommand::Confirm(arguments) => confirm::run(servers, arguments).await,
        FenceCommand::Agent(arguments) => agent::run(servers, arguments).await,
        FenceCommand::Call(arguments) => call::run(servers, arguments).await,
    }
}
