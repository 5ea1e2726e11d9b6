//! The `dlm` command, which runs commands under cluster locks, and inspects and manages the cluster. `dlm lock` also
//! starts this program as its helper processes: the *watchdog*, which supervises the user's command, and on a terminal
//! the *keeper*, which holds the lock. `main` recognizes them by `argv[0]`.

use std::env;
use std::io;
use std::process::ExitCode;

use clap::CommandFactory;
use dlm_admin::internal::help;
use dlm_locks::Servers;

use crate::cli::{Cli, Command};
use crate::error::CommandError;
use crate::watchdog::descendants::{KEEPER, WATCHDOG};
use crate::watchdog::terminal;

mod agent;
mod bench;
mod caches;
mod cli;
mod cluster;
mod dump;
mod error;
mod evict;
mod fault_injection;
mod fence;
mod files;
mod graph;
mod health;
mod health_summary;
mod history;
mod leader;
mod lock;
mod locks;
mod lockspaces;
mod manual;
mod node;
mod output;
mod own_sessions;
mod purge;
mod server;
mod sessions;
mod signals;
mod status;
mod top;
mod value;
mod waits;
mod warning;
mod watch;
mod watchdog;

fn main() -> ExitCode {
    let mut arguments = env::args_os();
    let name = arguments.next().unwrap_or_default();
    if name == files::LOOKUP {
        return files::print_inodes(arguments);
    }
    if name == WATCHDOG {
        return watchdog::main(arguments);
    }
    if arguments
        .next()
        .is_some_and(|first| first == terminal::IN_FOREGROUND)
    {
        return terminal::exec_in_foreground(arguments);
    }
    let cli: Cli = help::parse_from(env::args_os().collect(), &cli::GROUPS);
    match run(&cli, name == KEEPER) {
        Ok(code) => code,
        // The reader, such as `head`, has closed the pipe.
        Err(CommandError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => {
            ExitCode::SUCCESS
        }
        Err(CommandError::Usage(why)) => cli::usage(why),
        Err(error) => {
            let error = health_summary::explain(error, &cli.endpoints);
            warning::say(&error);
            ExitCode::from(error.exit_code())
        }
    }
}

fn run(cli: &Cli, is_keeper: bool) -> Result<ExitCode, CommandError> {
    let mut builder = match cli.command {
        // While a write to a pager blocks, a second thread replies to the server's probes.
        Command::Locks(_) | Command::Dump(_) => tokio::runtime::Builder::new_multi_thread(),
        // While the command waits for systemd, a second thread keeps its session.
        Command::Cluster(_) => tokio::runtime::Builder::new_multi_thread(),
        _ => tokio::runtime::Builder::new_current_thread(),
    };
    let runtime = builder
        .worker_threads(1)
        .enable_all()
        .build()
        .map_err(CommandError::Runtime)?;
    if matches!(
        cli.command,
        Command::Lock(_)
            | Command::Campaign(_)
            | Command::Leader(_)
            | Command::Watch(_)
            | Command::Agent(_)
    ) {
        // These commands run long enough to reload a renewed certificate, and must log it if that is unusable.
        glockwork_net::log::redirect(|line| warning::say(line));
    }
    let ended = runtime.block_on(dispatch(cli, is_keeper));
    // Dropping the runtime would wait for a name server that does not respond.
    runtime.shutdown_background();
    ended
}

async fn dispatch(cli: &Cli, is_keeper: bool) -> Result<ExitCode, CommandError> {
    // `dlm lock` needs few files, and its command must inherit the user's limit unchanged.
    if let Command::Lock(arguments) = &cli.command {
        return lock::run(|| cli.servers(), arguments, is_keeper).await;
    }
    if let Command::Campaign(arguments) = &cli.command {
        return lock::run(|| cli.servers(), &arguments.for_lock()?, is_keeper).await;
    }
    glockwork_net::files::raise_limit();
    // Load no TLS files for commands that do not need them: not every user can read the key that the host's
    // settings name, and `dlm cluster` may have yet to write it.
    let servers = match &cli.command {
        Command::Cluster(_) | Command::Completions(_) | Command::Manual(_) => Servers::default(),
        Command::Agent(arguments) if arguments.is_local() => Servers::default(),
        _ => cli.servers()?,
    };
    match &cli.command {
        Command::Lock(_) | Command::Campaign(_) => unreachable!("handled above"),
        Command::Cluster(arguments) => cluster::run(arguments).await?,
        Command::Agent(arguments) => agent::run(servers, arguments).await?,
        Command::Graph(arguments) => return graph::run(&servers, arguments).await,
        Command::Top(arguments) => return top::run(&servers, arguments).await,
        Command::Watch(arguments) => return watch::run(&servers, arguments).await,
        Command::Value(arguments) => return value::run(servers, arguments).await,
        Command::Leader(arguments) => return leader::run(&servers, arguments).await,
        Command::History(arguments) => history::run(&servers, arguments).await?,
        Command::Status(arguments) => status::run(&servers, arguments).await?,
        Command::Locks(arguments) => locks::run(&servers, arguments).await?,
        Command::Caches(arguments) => caches::run(&servers, arguments).await?,
        Command::Lockspaces(arguments) => lockspaces::run(&servers, arguments).await?,
        Command::Dump(arguments) => dump::run(&servers, arguments).await?,
        Command::Purge(arguments) => purge::run(&servers, arguments).await?,
        Command::Sessions(arguments) => sessions::run(&servers, arguments).await?,
        Command::Evict(arguments) => evict::run(&servers, arguments).await?,
        Command::Fence(arguments) => fence::run(&servers, arguments).await?,
        Command::Health(arguments) => health::run(&servers, arguments).await?,
        Command::Server(arguments) => server::run(&servers, arguments).await?,
        Command::Fault(arguments) => fault_injection::run(&servers, arguments).await?,
        Command::Node(arguments) => node::run(&servers, arguments).await?,
        Command::Workload(arguments) => {
            return Ok(glockwork_workload::run(&servers, arguments).await?);
        }
        Command::Bench(arguments) => return bench::run(&servers, arguments).await,
        Command::Completions(arguments) => output::write(
            None,
            &glockwork_manual::completions(Cli::command(), arguments),
        )?,
        Command::Manual(arguments) => {
            let page = glockwork_manual::manual(Cli::command(), &manual::SECTIONS, arguments)?;
            output::write(None, &page)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
