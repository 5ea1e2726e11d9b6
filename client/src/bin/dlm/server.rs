//! `dlm server`: adds, removes and lists the cluster's lock servers. Resources are hashed into *slots*, which are
//! divided among the servers.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use dlm_admin::inspect::{self, ClusterServer, ClusterStatus};
use dlm_admin::internal::identity::cluster_id;
use dlm_locks::Servers;
use glockwork_common::table::{Table, or_dash};

use crate::error::CommandError;
use crate::output::{self, JsonFlag};

#[derive(Debug, Args)]
pub(crate) struct ServerArguments {
    #[command(subcommand)]
    command: ServerCommand,
}

#[derive(Debug, Subcommand)]
enum ServerCommand {
    /// Add a server that was started with `dlm-server --join`.
    ///
    /// The server receives the Raft log, becomes a voting member, and then takes over its share of the slots (the
    /// shards into which resources are hashed). `dlm status` shows the progress.
    #[command(after_long_help = "Example:\n  dlm server add 4 dlm4.example:7170")]
    Add(AddArguments),
    /// Remove a server. Its slots move to the other servers first, so no lock is lost.
    ///
    /// Remove a permanently lost server in the same way. The other servers rebuild the locks of its slots from what the
    /// clients hold.
    #[command(after_long_help = "Example:\n  dlm server remove 3")]
    Remove(RemoveArguments),
    /// List the servers.
    #[command(after_long_help = "Example:\n  dlm server list --json")]
    List(JsonFlag),
    /// Print the cluster's id.
    ///
    /// A client whose endpoints begin with this id and an @ never uses a server of another cluster, such as a server
    /// that was reinstalled without its list of peers.
    #[command(
        after_long_help = "Example:\n  export GLOCKWORK_ENDPOINTS=$(dlm server id)@dlm1:7170,dlm2:7170,dlm3:7170"
    )]
    Id,
}

#[derive(Debug, Args)]
struct AddArguments {
    /// The server's number, 1 or higher. It is fixed for the life of the cluster.
    #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    server: u64,
    /// The address at which the other servers reach it.
    #[arg(value_name = "HOST:PORT", value_parser = peer)]
    peer_endpoint: String,
}

#[derive(Debug, Args)]
struct RemoveArguments {
    /// The server's number, as `dlm server list` shows it.
    #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    server: u64,
}

/// Validates a peer address during parsing, so that a mistake is a usage error.
fn peer(text: &str) -> Result<String, String> {
    let has_port = text.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0)
    });
    if has_port && !text.contains("//") {
        Ok(text.into())
    } else {
        Err("a host and a port are needed, such as 10.0.0.4:7170".into())
    }
}

pub(crate) async fn run(
    servers: &Servers,
    arguments: &ServerArguments,
) -> Result<(), CommandError> {
    match &arguments.command {
        ServerCommand::Add(AddArguments {
            server,
            peer_endpoint,
        }) => {
            inspect::add_server(servers, *server, peer_endpoint).await?;
            let said = format!(
                "Server {server} is added; it will receive the Raft log, become a voter and take over its share of the slots. dlm status shows the \
                 progress.\n"
            );
            output::write(None, &said)
        }
        ServerCommand::Remove(RemoveArguments { server }) => {
            inspect::remove_server(servers, *server).await?;
            let said = format!(
                "Server {server} is leaving; its slots move to the other servers. Stop it when dlm server list does \
                 not show it any more.\n"
            );
            output::write(None, &said)
        }
        ServerCommand::Id => output::write(None, &format!("{:032x}\n", cluster_id(servers).await?)),
        ServerCommand::List(JsonFlag { json }) => {
            let cluster = inspect::cluster(servers).await?;
            let document = BTreeMap::from([("servers", &cluster.servers)]);
            output::report(*json, &document, || list(&cluster))
        }
    }
}

fn list(cluster: &ClusterStatus) -> String {
    let mut table = Table::new(&[
        ">SERVER",
        "<ROLE",
        "<STATE",
        "<PEER ADDRESS",
        "<CLIENT ADDRESS",
    ]);
    for each in &cluster.servers {
        table.row([
            each.server.to_string(),
            each.role.into(),
            state(each, cluster.leader).into(),
            each.peer_endpoint.clone(),
            or_dash(each.endpoint.as_ref()),
        ]);
    }
    table.to_string()
}

/// Describes a server's state for the STATE column.
pub(crate) fn state(server: &ClusterServer, leader: Option<u64>) -> &'static str {
    match (&server.report, &server.incarnation) {
        (_, None) => "down",
        (None, Some(_)) => "no reply",
        (Some(_), Some(_)) if leader == Some(server.server) => "leads",
        (Some(report), Some(_)) if report.lease_left_us.is_none() => "no lease",
        (Some(_), Some(_)) => "follows",
    }
}

#[cfg(test)]
mod tests {
    use dlm_admin::inspect::Report;

    use super::*;

    #[test]
    fn a_line_for_each_server() {
        let server = |server, endpoint: Option<&str>| ClusterServer {
            server,
            role: "voter",
            peer_endpoint: format!("10.0.0.{server}:7171"),
            endpoint: endpoint.map(String::from),
            incarnation: endpoint.map(|_| 9),
            ..ClusterServer::default()
        };
        let report = |lease_left_us| {
            Some(Report {
                lease_left_us,
                ..Report::default()
            })
        };
        let mut servers = vec![
            server(1, Some("10.0.0.1:7170")),
            server(2, Some("10.0.0.2:7170")),
            server(3, Some("10.0.0.3:7170")),
            server(4, None),
        ];
        servers[0].report = report(Some(1));
        servers[1].report = report(None);
        let cluster = ClusterStatus {
            leader: Some(1),
            servers,
            ..ClusterStatus::default()
        };
        let expected = "\
SERVER  ROLE   STATE     PEER ADDRESS   CLIENT ADDRESS
     1  voter  leads     10.0.0.1:7171  10.0.0.1:7170
     2  voter  no lease  10.0.0.2:7171  10.0.0.2:7170
     3  voter  no reply  10.0.0.3:7171  10.0.0.3:7170
     4  voter  down      10.0.0.4:7171  -
";
        assert_eq!(list(&cluster), expected);
    }

    #[test]
    fn an_address_has_a_host_and_a_port() {
        assert_eq!(peer("node4:7170"), Ok("node4:7170".into()));
        for bad in ["node4", ":7170", "node4:0", "http://node4:7170", "node4:x"] {
            assert!(peer(bad).is_err(), "{bad}");
        }
    }
}
