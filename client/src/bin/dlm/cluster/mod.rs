//! `dlm cluster`: creates a cluster, and adds and removes its hosts. It sets each host up with TLS certificates,
//! systemd units and possibly a lock server. This file has the command line; `roster.rs` explains the design.

mod calls;
mod identity;
mod joining;
mod keys;
mod leaving;
mod roster;
mod server_file;
mod service;
mod store;
#[cfg(test)]
mod tests;
mod units;
mod waiting;

use std::time::Duration;

use anyhow::{Result, anyhow};
use clap::{Args, Subcommand};
use dlm_admin::inspect;
use dlm_admin::machine;
use serde_json::json;

use self::store::Store;
use self::waiting::server_count_advice;
use crate::error::CommandError;
use crate::table::{Table, or_dash};
use crate::{duration, output, warning};

pub(crate) const HELP: &str = "\
These commands need root, ignore --endpoints and the TLS options, and can be repeated.

Examples:
  dlm cluster init         # on the first host
  dlm cluster invite two   # on any host of the cluster
  dlm cluster join TOKEN   # on two";

#[derive(Debug, Args)]
pub(crate) struct ClusterArguments {
    #[command(subcommand)]
    command: ClusterCommand,
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    /// Make this machine the first host of a new cluster, with TLS and a lock server.
    #[command(after_long_help = "Example:\n  dlm cluster init --address 10.0.0.1")]
    Init {
        /// The IP address or DNS name at which the other hosts reach this one [default: that of its default route].
        #[arg(long, value_parser = keys::address)]
        address: Option<String>,
    },
    /// Print a token with which one host can join once.
    #[command(after_long_help = "Example:\n  dlm cluster invite two | ssh two dlm cluster join -")]
    Invite {
        /// The host's name, as the command hostname prints it there.
        #[arg(value_parser = keys::host_name)]
        host: String,
        /// How long the token is valid.
        #[arg(long, value_name = "TIME", default_value = "60m", value_parser = duration::parse)]
        expires: Duration,
    },
    /// Make this machine a host of the token's cluster. The first five hosts that have dlm-server run it.
    #[command(after_long_help = "Example:\n  dlm cluster join - <token")]
    Join {
        /// The line that dlm cluster invite has printed, or - to read it from standard input.
        token: String,
        /// The IP address or DNS name at which the other hosts reach this one [default: that of its route to the
        /// inviting host].
        #[arg(long, value_parser = keys::address)]
        address: Option<String>,
    },
    /// List the hosts.
    #[command(after_long_help = "Example:\n  dlm cluster list --json")]
    List {
        /// Print one JSON document.
        #[arg(long)]
        json: bool,
    },
    /// Remove a host, dead or alive, with its lock server, and revoke its certificates.
    ///
    /// A live host unmounts the volumes of fs-node add, and refuses if a program uses one. It deletes its keys and its
    /// server's data. A dead host does that when it comes back.
    #[command(after_long_help = "Example:\n  dlm cluster remove --powered-off three")]
    Remove {
        /// The host's name.
        #[arg(value_parser = keys::host_name)]
        host: String,
        /// Also confirm the fence of its dead sessions. If the host can still write, this can corrupt data.
        #[arg(long)]
        powered_off: bool,
    },
    /// Delete this host's keys, mounts and lock server's data, without telling its cluster.
    ///
    /// Use this for the last host, or for one whose cluster is gone. Otherwise use dlm cluster remove.
    #[command(after_long_help = "Example:\n  dlm cluster reset --yes")]
    Reset {
        /// Confirm the deletion.
        #[arg(long)]
        yes: bool,
    },
    /// Admit invited hosts and renew this host's certificate. The unit glockwork-host runs this.
    #[command(after_long_help = "Example:\n  systemctl status glockwork-host")]
    Serve,
}

pub(crate) async fn run(arguments: &ClusterArguments) -> Result<(), CommandError> {
    let store = Store(machine::DIRECTORY.into());
    let report = match &arguments.command {
        ClusterCommand::Reset { yes: false } => {
            return Err(CommandError::Usage(
                "this deletes the host's keys and its lock server's data, but no volume; confirm it with --yes",
            ));
        }
        _ if !rustix::process::geteuid().is_root() => Err(anyhow!("run this as root")),
        ClusterCommand::Init { address } => joining::init(&store, address.as_deref()).await,
        ClusterCommand::Invite { host, expires } => {
            let token = joining::invite(&store, host, *expires).await?;
            warning::say(format_args!(
                "on {host}, run dlm cluster join with this token"
            ));
            Ok(format!("{token}\n"))
        }
        ClusterCommand::Join { token, address } => {
            let text = match token.as_str() {
                "-" => joining::read_token()?,
                _ => token.clone(),
            };
            // Parse it here: clap's error message would print a token that is almost right, with its secret.
            let token = text.parse().map_err(CommandError::Usage)?;
            joining::join(&store, &token, address.as_deref()).await
        }
        ClusterCommand::List { json } => list(&store, *json).await,
        ClusterCommand::Remove { host, powered_off } => {
            leaving::remove(&store, host, *powered_off).await
        }
        ClusterCommand::Reset { yes: true } => leaving::reset(&store),
        ClusterCommand::Serve => service::run(&store).await.map(|()| String::new()),
    };
    output::write(None, &report?)
}

async fn list(store: &Store, is_json: bool) -> Result<String> {
    let mut hosts = Vec::from_iter(store.membership()?.roster.hosts.into_values());
    hosts.sort_by(|one, other| one.name.cmp(&other.name));
    // Print the list even if the servers do not answer: it is most useful then.
    let cluster = inspect::cluster(&store.servers()?).await;
    let cluster = cluster.map_err(warning::say).ok();
    let mut table = Table::new(&[">HOST", ">ADDRESS", "<SERVER", ">STATE"]);
    let mut documents = Vec::new();
    for host in hosts {
        let state = cluster.as_ref().zip(host.server).map(|(cluster, number)| {
            let found = cluster.servers.iter().find(|one| one.server == number);
            found.map_or("not added", |one| crate::server::state(one, cluster.leader))
        });
        let (name, address, server) = (host.name, host.address, host.server);
        documents
            .push(json!({ "name": name, "address": address, "server": server, "state": state }));
        table.row([name, address, or_dash(server), or_dash(state)]);
    }
    Ok(match is_json {
        true => output::json(&json!({ "hosts": documents })),
        false => table.to_string() + cluster.as_ref().map_or("", server_count_advice),
    })
}
