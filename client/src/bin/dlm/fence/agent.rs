//! `dlm fence agent`: starts the *container fencer*, a service that fences a dead node by killing its containers when a
//! lock server asks for that.

use std::net::SocketAddr;
use std::panic;
use std::path::PathBuf;
use std::process;

use clap::{Args, ValueEnum};
use dlm_admin::fencing::{Action, Agent, AgentConfig, AgentService, Engine, Others};
use dlm_locks::{Servers, Tls};
use glockwork_common::signals::{Signal, Signals};
use glockwork_net::{address, files, log};

use crate::error::CommandError;

pub(crate) const HELP: &str = "\
A node's containers must have the label io.glockwork.node=NAME, where NAME is
the name of the node's session. With --cluster they must also have the label
io.glockwork.cluster=CLUSTER. The container fencer kills these containers, even
if they are paused, and replies when their processes are gone. It skips
containers that are not running. It also skips containers that started after the
dead session joined, because they run a newer session.

With TLS (--tls-ca, --tls-cert, --tls-key), only lock servers may request a
fence. The container fencer asks the servers at --endpoints whether the caller
is one of them, and refuses the request if no server responds. It uses renewed
certificates for new connections without a restart; SIGHUP also reloads them.

Without TLS, anyone who can reach the container fencer can stop nodes. To listen
on a non-loopback address, give --insecure and use a dedicated network.

Example:
  dlm fence agent --action off --others refuse";

#[derive(Debug, Args)]
pub(super) struct AgentArguments {
    /// The address to listen on.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:7179", value_parser = address::parse)]
    listen: SocketAddr,

    /// The container engine's socket, which must serve the Docker API.
    #[arg(long, value_name = "SOCKET", default_value = "/var/run/docker.sock")]
    engine: PathBuf,

    /// What to do with a dead node's container.
    #[arg(long, value_enum, default_value = "reboot")]
    action: AgentAction,

    /// What to do with a dead session that has no container.
    #[arg(long, value_enum, default_value = "lease")]
    others: AgentOthers,

    /// Fence only this cluster's containers. Use it if the engine runs several clusters.
    #[arg(long, value_name = "CLUSTER", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    cluster: Option<String>,

    /// Allow listening on a non-loopback address without TLS.
    #[arg(long)]
    insecure: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum AgentAction {
    /// Kill the container and start it again.
    Reboot,
    /// Kill the container and leave it stopped.
    Off,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum AgentOthers {
    /// Wait until the session's lease expires, and then assume that it has stopped. `dlm fence call` does not accept
    /// that for a session that may write to shared storage.
    Lease,
    /// Do not fence the session. An operator must run `dlm fence confirm`.
    Refuse,
}

pub(super) async fn run(servers: &Servers, arguments: &AgentArguments) -> Result<(), CommandError> {
    let listen = arguments.listen;
    if servers.tls().is_none() && !listen.ip().is_loopback() && !arguments.insecure {
        return Err(CommandError::PlainAgent { listen });
    }
    log::redirect(log_line);
    files::raise_limit();
    // After a panic in any task the fencer may not work, so exit. The servers retry the fence once the fencer has
    // restarted.
    panic::set_hook(Box::new(|panic| {
        let panic = panic.to_string().replace('\n', " ");
        log_line(&format!("the container fencer {panic}; start it again"));
        process::exit(1);
    }));
    tokio::spawn(Tls::renew_on_hangup(servers.tls()).map_err(CommandError::Runtime)?);
    let agent = Agent::new(
        Engine::new(&arguments.engine),
        AgentConfig {
            action: match arguments.action {
                AgentAction::Reboot => Action::Reboot,
                AgentAction::Off => Action::Off,
            },
            others: match arguments.others {
                AgentOthers::Lease => Others::Lease,
                AgentOthers::Refuse => Others::Refuse,
            },
            cluster: arguments.cluster.clone(),
            tell: log_line,
        },
    );
    let ending = [Signal::INT, Signal::TERM];
    let mut signals = Signals::listen_even_if_ignored(&ending).map_err(CommandError::Runtime)?;
    let listener = AgentService::bind(listen).await?.guarded_by(servers);
    let at = address::text(listener.addr());
    log_line(&format!("the container fencer listens on {at}"));
    if let Err(error) = agent.engine().ping().await {
        // Not fatal: the engine may start later.
        log_line(&error.to_string());
    }
    tokio::select! {
        ended = listener.serve(agent, servers.tls()) => Ok(ended?),
        _ = signals.next() => Ok(()),
    }
}

fn log_line(line: &str) {
    crate::warning::say(line);
}
