//! `dlm fence call`: the fence command for nodes in containers. It asks the *container fencer* (`dlm fence agent`) to
//! kill the containers of a dead session's node, and waits for the result.

use std::time::Duration;

use anyhow::anyhow;
use clap::Args;
use dlm_admin::fencing::{self, FenceOrder, FenceOutcome};
use dlm_admin::nodes::Name;
use dlm_locks::{Servers, SessionId};
use glockwork_common::duration;

use crate::error::CommandError;
use crate::output;

pub(crate) const HELP: &str = "\
Lock servers run this as their fence command. They append the session's number
and name, and set these variables:
  GLOCKWORK_CLUSTER_ID     the session's cluster; if unset, the container fencer
                           does not remember what it has fenced
  GLOCKWORK_AGE_MS         the session's minimum age; if unset, the container
                           fencer stops any container with that name
  GLOCKWORK_LEASE_LEFT_MS  an upper bound on the remaining lease; if unset, a
                           container fencer that relies on the lease waits for
                           a full lease period
  GLOCKWORK_MAY_WRITE      if yes, the session may write to shared storage, so
                           the fence fails if the session has no container

Examples:
  dlm fence call fence:7179 7 node1
  dlm-server --fence-command 'dlm fence call fence:7179'

Exit status: 0 if the session can no longer write, 1 if it still might.";

#[derive(Debug, Args)]
pub(super) struct CallArguments {
    /// The address of the container fencer, or several addresses separated by commas. dlm uses the first address that
    /// it can reach.
    #[arg(value_name = "HOST:PORT")]
    agent: Servers,

    /// The dead session's number.
    #[arg(value_name = "SESSION", value_parser = clap::value_parser!(u64).range(1..))]
    session: u64,

    /// The session's name, which is the label of its node's containers.
    #[arg(value_name = "NAME", value_parser = name)]
    name: Name,

    /// Give up after this time (500ms, 10s, 2m).
    #[arg(long, value_name = "TIME", default_value = "55s", value_parser = duration::parse)]
    timeout: Duration,

    /// The id of the session's cluster.
    #[arg(long, hide = true, value_name = "NUMBER", env = "GLOCKWORK_CLUSTER_ID", value_parser = cluster)]
    cluster: Option<u128>,

    /// A lower bound on the session's age, in milliseconds. Containers that started after the session are not stopped.
    #[arg(
        long,
        hide = true,
        value_name = "MS",
        env = "GLOCKWORK_AGE_MS",
        default_value_t = 0
    )]
    age_ms: u64,

    /// An upper bound on the remaining time of the session's lease, in milliseconds.
    #[arg(long, hide = true, value_name = "MS", env = "GLOCKWORK_LEASE_LEFT_MS")]
    lease_left_ms: Option<u64>,

    /// Whether the session may write to shared storage.
    #[arg(long, hide = true, env = "GLOCKWORK_MAY_WRITE", value_parser = clap::builder::BoolishValueParser::new())]
    may_write: bool,
}

fn name(text: &str) -> Result<Name, String> {
    Name::new(text).map_err(|error| error.to_string())
}

/// Parses a cluster id, which servers write as 32 hexadecimal digits.
fn cluster(text: &str) -> Result<u128, std::num::ParseIntError> {
    u128::from_str_radix(text, 16)
}

pub(super) async fn run(servers: &Servers, arguments: &CallArguments) -> Result<(), CommandError> {
    let mut agent = arguments.agent.clone();
    if let Some(tls) = servers.tls() {
        agent = agent.with_tls(tls.clone());
    }
    let order = FenceOrder {
        session: SessionId(arguments.session),
        name: arguments.name.clone(),
        cluster: arguments.cluster,
        age_us: arguments.age_ms.saturating_mul(1000),
        lease_left_us: arguments.lease_left_ms.map(|ms| ms.saturating_mul(1000)),
    };
    let answer = fencing::ask(&agent, &order, arguments.timeout).await?;
    let name = &arguments.name;
    // The session may run on another host, whose writes can outlast its lease.
    if arguments.may_write && answer.outcome == FenceOutcome::Lease {
        let why = anyhow!(
            "{name} has no container, but may still write; power its host off, and run dlm fence confirm"
        );
        return Err(why.into());
    }
    output::write(None, &format!("{name} is fenced: {answer}.\n"))
}
