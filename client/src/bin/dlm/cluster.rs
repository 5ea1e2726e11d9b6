//! The command line of `dlm cluster`, which creates a cluster, and adds and removes its hosts. [`glockwork_hosts`] does
//! the work.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use clap::{Args, Subcommand};
use dlm_admin::inspect::{self, ClusterStatus};
use glockwork_common::duration;
use glockwork_common::table::{Table, or_dash};
use glockwork_hosts::health::{self, HostState};
use glockwork_hosts::{self as hosts, Linux, Store, server_count_advice, service};
use serde_json::json;

use crate::error::CommandError;
use crate::{output, warning};

const TOKEN_BYTES_MAX: u64 = 4096;

pub(crate) const HELP: &str = "\
These commands must be run as root, and are safe to repeat. They ignore --endpoints and the TLS
options.

Examples:
  dlm cluster init         # on the first host
  dlm cluster invite two   # on any host of the cluster
  dlm cluster join TOKEN   # on the host named two";

#[derive(Debug, Args)]
pub(crate) struct ClusterArguments {
    #[command(subcommand)]
    command: ClusterCommand,
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    /// Create a new cluster with TLS, with this host as its first host and lock server.
    ///
    /// If this host already belongs to a cluster, the command completes an unfinished setup, and starts a lock server
    /// if the cluster lacks one.
    #[command(after_long_help = "Example:\n  dlm cluster init --address 10.0.0.1")]
    Init {
        /// The IP address or DNS name at which the other hosts reach this host [default: the source address of its
        /// default route].
        #[arg(long, value_parser = hosts::address)]
        address: Option<String>,
    },
    /// Print a single-use token that allows one host to join the cluster.
    #[command(after_long_help = "Example:\n  dlm cluster invite two | ssh two dlm cluster join -")]
    Invite {
        /// The name of the new host, as printed by the command hostname on that host.
        #[arg(value_parser = hosts::host_name)]
        host: String,
        /// How long the token is valid.
        #[arg(long, value_name = "TIME", default_value = "60m", value_parser = duration::parse)]
        expires: Duration,
    },
    /// Add this host to the cluster that issued the token. The first five hosts that have dlm-server installed each run
    /// a lock server.
    #[command(after_long_help = "Example:\n  dlm cluster join - <token")]
    Join {
        /// The token that dlm cluster invite printed, or - to read the token from standard input.
        token: String,
        /// The IP address or DNS name at which the other hosts reach this host [default: the source address of its
        /// route to the inviting host].
        #[arg(long, value_parser = hosts::address)]
        address: Option<String>,
    },
    /// List the hosts.
    #[command(after_long_help = "Example:\n  dlm cluster list --json")]
    List {
        /// Print one JSON document.
        #[arg(long)]
        json: bool,
    },
    /// Record new addresses for hosts. The hosts keep their volumes and their lock servers' data.
    ///
    /// Run this once, on any host, after the hosts have their new addresses. The command restarts their lock servers.
    #[command(
        after_long_help = "Example:\n  dlm cluster address one=10.1.0.1 two=10.1.0.2 three=10.1.0.3"
    )]
    Address {
        /// A host's name, and its IP address or DNS name.
        #[arg(value_name = "HOST=ADDRESS", required = true, value_parser = host_and_address)]
        hosts: Vec<(String, String)>,
    },
    /// Remove a host and its lock server from the cluster, and revoke its certificates. The host may be up or down.
    ///
    /// If the host is up, it unmounts the volumes that were added with fs-node add, and deletes its keys and its lock
    /// server's data. It refuses if a program is using one of the volumes. If the host is down, it cleans up when it
    /// comes back. If another host has no lock server yet, that host starts one to replace the removed server.
    #[command(after_long_help = "Example:\n  dlm cluster remove --powered-off three")]
    Remove {
        /// The host's name.
        #[arg(value_parser = hosts::host_name)]
        host: String,
        /// Also confirm that the host is powered off, so that its dead sessions count as fenced. If the host can still
        /// write, this can corrupt data.
        #[arg(long)]
        powered_off: bool,
    },
    /// Delete this host's keys, mounts and lock server data, without notifying the cluster.
    ///
    /// Use this for the last host, or for a host whose cluster no longer exists. Otherwise use dlm cluster remove.
    #[command(after_long_help = "Example:\n  dlm cluster reset --yes")]
    Reset {
        /// Confirm the deletion.
        #[arg(long)]
        yes: bool,
    },
    /// Admit invited hosts and renew this host's certificate. The systemd unit glockwork-host runs this.
    #[command(after_long_help = "Example:\n  systemctl status glockwork-host")]
    Serve,
    /// During a shutdown, wait until other hosts that are shutting down have unmounted their volumes. The systemd unit
    /// glockwork-shutdown runs this.
    #[command(hide = true)]
    AwaitUnmounts,
}

fn host_and_address(text: &str) -> Result<(String, String), &'static str> {
    let (name, address) = text
        .split_once('=')
        .ok_or("write HOST=ADDRESS, such as two=10.1.0.2")?;
    Ok((hosts::host_name(name)?, hosts::address(address)?))
}

pub(crate) fn this_host() -> Store {
    Store::new("/", Arc::new(Linux { program: "dlm" }))
}

pub(crate) async fn run(arguments: &ClusterArguments) -> Result<(), CommandError> {
    let store = this_host();
    let report = match &arguments.command {
        ClusterCommand::Reset { yes: false } => {
            return Err(CommandError::Usage(
                "this deletes the host's keys and its lock server's data, but no volume; confirm it with --yes",
            ));
        }
        _ if !rustix::process::geteuid().is_root() => Err(anyhow!("run this as root")),
        ClusterCommand::Init { address } => hosts::init(&store, address.as_deref()).await,
        ClusterCommand::Invite { host, expires } => {
            let token = hosts::invite(&store, host, *expires).await?;
            warning::say(format_args!(
                "on {host}, run dlm cluster join with this token"
            ));
            Ok(format!("{token}\n"))
        }
        ClusterCommand::Join { token, address } => {
            let text = match token.as_str() {
                "-" => read_token()?,
                _ => token.clone(),
            };
            // Parse it here: clap's error message would print a token that is almost right, with its secret.
            let token = text.parse().map_err(CommandError::Usage)?;
            hosts::join(&store, &token, address.as_deref()).await
        }
        ClusterCommand::Address { hosts } => hosts::change_addresses(&store, hosts).await,
        ClusterCommand::List { json } => list(&store, *json).await,
        ClusterCommand::Remove { host, powered_off } => {
            hosts::remove(&store, host, *powered_off).await
        }
        ClusterCommand::Reset { yes: true } => hosts::reset(&store),
        ClusterCommand::AwaitUnmounts => {
            hosts::await_unmounts(&store).await.map(|()| String::new())
        }
        ClusterCommand::Serve => service::run(&store).await.map(|()| String::new()),
    };
    output::write(None, &report?)
}

fn read_token() -> Result<String> {
    let mut text = String::new();
    let read = io::stdin().take(TOKEN_BYTES_MAX).read_to_string(&mut text);
    read.context("cannot read the token as UTF-8 from standard input")?;
    Ok(text)
}

async fn list(store: &Store, is_json: bool) -> Result<String> {
    let hosts = health::hosts(store)?;
    // Print the list even if the servers do not respond: it is most useful then.
    let cluster = async { anyhow::Ok(inspect::cluster(&store.servers()?).await?) }.await;
    let failure = cluster.as_ref().err().map(ToString::to_string);
    health::own_problem(store)
        .or(failure)
        .into_iter()
        .for_each(warning::say);
    let cluster = cluster.as_ref().ok();
    let document = |host: &HostState| json!({ "name": host.name, "address": host.address, "server": host.server, "state": state(host, cluster) });
    Ok(match is_json {
        true => output::json(&json!({ "hosts": Vec::from_iter(hosts.iter().map(document)) })),
        false => table(&hosts, cluster).to_string() + cluster.map_or("", server_count_advice),
    })
}

pub(crate) fn table(hosts: &[HostState], cluster: Option<&ClusterStatus>) -> Table {
    let mut table = Table::new(&["<HOST", "<ADDRESS", ">SERVER", "<STATE"]);
    for host in hosts {
        table.row([
            host.name.clone(),
            host.address.clone(),
            or_dash(host.server),
            or_dash(state(host, cluster)),
        ]);
    }
    table
}

fn state(host: &HostState, cluster: Option<&ClusterStatus>) -> Option<&'static str> {
    let (cluster, number) = cluster.zip(host.server)?;
    let found = cluster.servers.iter().find(|one| one.server == number);
    Some(found.map_or("not added", |one| crate::server::state(one, cluster.leader)))
}
