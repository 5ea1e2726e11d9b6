//! `dlm node`: lists the filesystem nodes of a volume, and sends them *node commands* (gRPC requests) to show glocks or
//! quotas, set a quota, withdraw, or inject a storage fault.

mod quotas;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, Subcommand};
use dlm_admin::nodes::{
    FoundMount, FoundNode, NodeCallError, NodeHandle, NodeStatus, QuotaLimits, STORE_DELAY_US_MAX,
    StoreFailure, StoreFault, find, find_mounts, only_volume,
};
use dlm_admin::rights::{self, Right};
use dlm_locks::Servers;
use glockwork_common::duration;
use glockwork_common::duration::brief;
use glockwork_common::size::bytes;
use glockwork_common::table::Table;
use serde::Serialize;

use crate::error::CommandError;
use crate::output;

#[derive(Debug, Args)]
pub(crate) struct NodeArguments {
    /// The lockspace of the nodes' volume [default: the volume's lockspace, if there is only one volume].
    #[arg(long, global = true, value_name = "NAME")]
    lockspace: Option<String>,
    #[command(subcommand)]
    command: NodeCommand,
}

#[derive(Debug, Subcommand)]
enum NodeCommand {
    /// List the nodes with their addresses, activity, cache hit rates and mounts.
    #[command(after_long_help = "Example:\n  dlm node list --lockspace volume")]
    List {
        /// Print one JSON document.
        #[arg(long)]
        json: bool,
    },
    /// Print a node's glocks in the format of gfs2's debugfs file.
    #[command(after_long_help = "Example:\n  dlm node glocks node1")]
    Glocks {
        /// The node's name.
        node: String,
    },
    /// List the quota limits and usage of users and groups, as seen by one node.
    #[command(after_long_help = "Example:\n  dlm node quotas node1")]
    Quotas {
        /// The node's name.
        node: String,
        /// Print one JSON document.
        #[arg(long)]
        json: bool,
    },
    /// Set the quota of a user or a group. An omitted limit means no limit.
    #[command(
        after_long_help = "Example:\n  dlm node set-quota node1 --user 1000 --limit 10g --warn 9g"
    )]
    SetQuota {
        /// The name of any node that has quotas enabled.
        node: String,
        #[command(flatten)]
        owner: quotas::Owner,
        /// The hard limit in bytes, such as 10g.
        #[arg(long, value_name = "BYTES", value_parser = bytes)]
        limit: Option<u64>,
        /// The usage in bytes at which quota tools should warn the owner.
        #[arg(long, value_name = "BYTES", value_parser = bytes)]
        warn: Option<u64>,
    },
    /// Make a node stop using its volume and exit without closing its session, so that the cluster fences the node.
    #[command(after_long_help = "Example:\n  dlm node withdraw node3 --why 'disk errors'")]
    Withdraw {
        /// The node's name.
        node: String,
        /// The reason, for the node's log.
        #[arg(long, default_value = "by hand")]
        why: String,
    },
    /// Inject or clear a fault in a node's storage. The node must run with --allow-faults.
    #[command(after_long_help = "Example:\n  dlm node store node3 slow --delay 50ms --for 10s")]
    Store {
        /// The node's name.
        node: String,
        /// What happens to every read and write.
        #[arg(value_enum)]
        what: Store,
        /// The delay that slow adds to each read and write.
        #[arg(long, value_name = "TIME", default_value = "100ms", value_parser = delay)]
        delay: Duration,
        /// How long the fault lasts [default: until you clear it with the value works].
        #[arg(long = "for", value_name = "TIME", value_parser = duration::parse)]
        lasts: Option<Duration>,
    },
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Store {
    /// Block until the fault ends.
    Stall,
    /// Complete after --delay.
    Slow,
    /// Fail with EIO.
    Fail,
    /// Complete normally, which clears the fault.
    Works,
}

fn delay(text: &str) -> Result<Duration, String> {
    duration::parse_at_most(text, STORE_DELAY_US_MAX)
}

#[derive(Debug, Serialize)]
struct Listing {
    nodes: Vec<Listed>,
    mounts: Vec<FoundMount>,
}

/// One node in the output of `dlm node list`.
#[derive(Debug, Serialize)]
struct Listed {
    #[serde(flatten)]
    found: FoundNode,
    /// `None` if the node did not respond.
    status: Option<Status>,
    /// Empty if the node did not respond.
    settings: BTreeMap<String, String>,
}

#[derive(Debug, Serialize)]
struct Status {
    version: String,
    incarnation: u64,
    uptime_us: u64,
    lease_left_us: Option<u64>,
    volume: String,
    bytes_total: u64,
    bytes_free: u64,
    policy: &'static str,
    phase: &'static str,
    run: u64,
    store_fault: String,
    glock_requests: u64,
    glock_hits: u64,
    demotions: u64,
    lock_messages: u64,
    page_faults: u64,
    page_fills: u64,
    page_write_backs: u64,
    invalidations: u64,
    io_errors: u64,
}

impl Status {
    /// Returns whether the node's lease has run out, and the node waits for a renewal.
    const fn is_paused(&self) -> bool {
        matches!(self.lease_left_us, Some(0))
    }

    fn disk_hang(&self) -> Option<String> {
        let hangs = self.store_fault == StoreFault::Stall.to_string();
        hangs.then(|| format!("the disk {} hangs", self.volume))
    }

    fn trouble(&self) -> Option<String> {
        match self.lease_left_us {
            None => Some("its session has ended, and is waiting to be fenced".into()),
            Some(0) => Some("paused until a leader renews its lease".into()),
            Some(_) => self.disk_hang(),
        }
    }
}

impl From<NodeStatus> for Status {
    fn from(status: NodeStatus) -> Self {
        let counters = status.counters;
        Self {
            version: status.version,
            incarnation: status.incarnation,
            uptime_us: status.uptime_us,
            lease_left_us: status.lease_left_us,
            volume: status.volume,
            bytes_total: status.bytes_total,
            bytes_free: status.bytes_free,
            policy: status.policy.name(),
            phase: status.phase.name(),
            run: status.run,
            store_fault: status.store_fault.to_string(),
            glock_requests: counters.glock_requests,
            glock_hits: counters.glock_hits,
            demotions: counters.demotions,
            lock_messages: counters.lock_messages,
            page_faults: counters.faults,
            page_fills: counters.page_fills,
            page_write_backs: counters.page_write_backs,
            invalidations: counters.invalidations,
            io_errors: counters.io_errors,
        }
    }
}

/// Finds the volume's lockspace, and checks that the caller has the permission that the command needs in it.
async fn lockspace(servers: &Servers, arguments: &NodeArguments) -> Result<String, CommandError> {
    let right = match arguments.command {
        NodeCommand::List { .. } | NodeCommand::Glocks { .. } | NodeCommand::Quotas { .. } => {
            Right::Look
        }
        _ => Right::Orders,
    };
    let lockspace = match &arguments.lockspace {
        Some(lockspace) => lockspace.clone(),
        None => {
            rights::require(servers, right, "").await?;
            let only = only_volume(servers).await?;
            only.map_err(|why| CommandError::SeveralVolumes { why })?
        }
    };
    rights::require(servers, right, &lockspace).await?;
    Ok(lockspace)
}

pub(crate) async fn run(servers: &Servers, arguments: &NodeArguments) -> Result<(), CommandError> {
    let lockspace = lockspace(servers, arguments).await?;
    let found = find(servers, &lockspace).await?;
    let said = match &arguments.command {
        NodeCommand::List { json } => {
            let nodes = fetch_statuses(servers, found).await?;
            let mounts = find_mounts(servers, &lockspace).await?;
            if *json {
                output::json(&Listing { nodes, mounts })
            } else {
                table(&nodes) + &mount_table(&mounts, &nodes)
            }
        }
        NodeCommand::Glocks { node } => node_handle(servers, &found, node)?.glocks().await?,
        NodeCommand::Quotas { node, json } => {
            let node = node_handle(servers, &found, node)?;
            quotas::render(
                &with_timeout_cause(&node, node.quotas().await).await?,
                *json,
            )
        }
        NodeCommand::SetQuota {
            node,
            owner,
            limit,
            warn,
        } => {
            let limits = QuotaLimits {
                bytes_max: *limit,
                bytes_warn: *warn,
            };
            let node = node_handle(servers, &found, node)?;
            with_timeout_cause(&node, node.set_quota(owner.quota(), limits).await).await?;
            String::new()
        }
        NodeCommand::Withdraw { node, why } => {
            node_handle(servers, &found, node)?.withdraw(why).await?;
            format!("{node} withdraws: it exits now, and the cluster fences its session.\n")
        }
        NodeCommand::Store {
            node,
            what,
            delay,
            lasts,
        } => {
            let fault = match what {
                Store::Stall => StoreFault::Stall,
                Store::Slow => StoreFault::Delay {
                    us: duration::micros(*delay),
                },
                Store::Fail => StoreFault::Fail,
                Store::Works => StoreFault::None,
            };
            let for_us = lasts.map(duration::micros);
            let failure = StoreFailure { fault, for_us };
            node_handle(servers, &found, node)?
                .fail_store(failure)
                .await?;
            let lasts = lasts.map_or_else(String::new, |lasts| format!(", for {lasts:?}"));
            match fault {
                StoreFault::None => format!("The storage of {node} works again.\n"),
                fault => format!("The storage of {node}: {fault}{lasts}.\n"),
            }
        }
    };
    output::write(None, &said)
}

fn node_handle(
    servers: &Servers,
    found: &[FoundNode],
    name: &str,
) -> Result<NodeHandle, CommandError> {
    let Some(node) = found.iter().find(|node| node.name == name) else {
        let known: Vec<&str> = found.iter().map(|node| &node.name[..]).collect();
        let known = if known.is_empty() {
            "none".into()
        } else {
            known.join(", ")
        };
        let wanted = name.to_owned();
        return Err(CommandError::NoNode { wanted, known });
    };
    Ok(NodeHandle::new(&node.name, &node.address, servers.tls())?)
}

/// Adds the cause to the error of a node command that has timed out, if the node still reports its status.
async fn with_timeout_cause<T>(
    node: &NodeHandle,
    result: Result<T, NodeCallError>,
) -> Result<T, CommandError> {
    if let Err(NodeCallError::Late { .. }) = result
        && let Ok(status) = node.status().await
    {
        let status = Status::from(status);
        let why = status.trouble();
        return Err(CommandError::NodeWaits {
            node: node.name().into(),
            why: why.unwrap_or_else(|| "dlm graph shows whether it waits for a lock".into()),
        });
    }
    Ok(result?)
}

/// Fetches the status of all nodes concurrently.
async fn fetch_statuses(
    servers: &Servers,
    found: Vec<FoundNode>,
) -> Result<Vec<Listed>, CommandError> {
    let mut asking = Vec::new();
    for node in found {
        let handle = NodeHandle::new(&node.name, &node.address, servers.tls())?;
        let ask = async move { handle.status().await };
        asking.push((node, tokio::spawn(ask)));
    }
    let mut nodes = Vec::new();
    for (found, reply) in asking {
        let (settings, status) = match reply.await.expect("the task does not panic") {
            Ok(status) => (status.settings.clone(), Some(status.into())),
            Err(error) => {
                crate::warning::say(&error);
                (BTreeMap::new(), None)
            }
        };
        nodes.push(Listed {
            found,
            status,
            settings,
        });
    }
    Ok(nodes)
}

fn table(nodes: &[Listed]) -> String {
    if nodes.is_empty() {
        return "There are no nodes; fs-node run --volume VOLUME --name NAME starts one.\n".into();
    }
    let mut table = Table::new(&[
        "<NODE",
        "<ADDRESS",
        ">SESSION",
        ">LEASE LEFT",
        "<WORKLOAD",
        "<POLICY",
        ">GLOCK REQUESTS",
        ">CACHE HITS",
        ">PAGE FAULTS",
        "<STORAGE",
        "<HOLD RULE",
    ]);
    for Listed {
        found,
        status,
        settings,
    } in nodes
    {
        let unknown = || "-".to_owned();
        let of = |what: &dyn Fn(&Status) -> String| status.as_ref().map_or_else(unknown, what);
        table.row([
            found.name.clone(),
            found.address.clone(),
            found.session.to_string(),
            of(&|status| match status.is_paused() {
                true => "paused".into(),
                false => status.lease_left_us.map_or_else(|| "over".into(), brief),
            }),
            of(&|status| status.phase.into()),
            of(&|status| status.policy.into()),
            of(&|status| status.glock_requests.to_string()),
            of(&|status| share(status.glock_hits, status.glock_requests)),
            of(&|status| status.page_faults.to_string()),
            of(&|status| match &status.store_fault[..] {
                "none" => "works".into(),
                fault => status.disk_hang().unwrap_or_else(|| fault.into()),
            }),
            settings.get("hold-rule").cloned().unwrap_or_else(unknown),
        ]);
    }
    table.to_string()
}

fn mount_table(mounts: &[FoundMount], nodes: &[Listed]) -> String {
    let mut table = Table::new(&["<NODE", "<MOUNTED ON", "<FAILURE"]);
    for mount in mounts {
        let node = nodes
            .iter()
            .find(|node| node.found.session == mount.session);
        let status = node.and_then(|node| node.status.as_ref());
        let failure = mount.failure.clone().or_else(|| status?.trouble());
        let failure = failure.or_else(|| mount.stall.clone());
        let failure = failure.unwrap_or_else(|| status.map_or("-", |_| "none").into());
        table.row([mount.name.clone(), mount.directory.clone(), failure]);
    }
    table.section()
}

fn share(part: u64, whole: u64) -> String {
    if whole == 0 {
        return "-".into();
    }
    format!("{:.1} %", part as f64 / whole as f64 * 100.0)
}
