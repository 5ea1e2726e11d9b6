//! The child processes of the demo: the lock server and the nodes. Each is the demo's own program, started with a hidden
//! command, and ends when its standard input closes.
//!
//! A child never outlives the demo: the kernel kills it if its parent dies.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;
use std::{process, thread};

use clap::{Args, Subcommand};
use dlm_admin::nodes::NodeService;
use dlm_locks::internal::HoldRule;
use fs_node_filesystem::internal::{limit_arenas, skip_write_backs};
use fs_node_filesystem::{NodeConfig, OnWithdraw, QuotaMode};
use rustix::process::{Signal, set_parent_process_death_signal};
use tokio::task::spawn_blocking;

use super::volume::{node_config, start_node};
use crate::service::{self, Runs, health, withdraw};

#[derive(Debug, Subcommand)]
pub enum Child {
    /// Run the demo's lock server
    #[command(hide = true)]
    LockServer {
        /// Listen on this address
        #[arg(long, value_name = "ADDRESS")]
        listen: SocketAddr,
        /// Allow injected network faults, such as a link delay
        #[arg(long)]
        allow_faults: bool,
    },
    /// Run one of the demo's nodes
    #[command(hide = true)]
    DemoNode(DemoNodeArgs),
}

#[derive(Debug, Args)]
pub struct DemoNodeArgs {
    /// File or block device that all nodes share
    #[arg(long)]
    volume: PathBuf,
    /// The lock server's address
    #[arg(long)]
    endpoints: String,
    /// The node's name
    #[arg(long)]
    name: String,
    /// Use a fixed minimum hold time for glocks
    #[arg(long)]
    hold_ms: Option<u32>,
    /// The quota mode of the volume's usual nodes
    #[arg(long, env = "GLOCKWORK_QUOTA", default_value_t = QuotaMode::Off)]
    quota: QuotaMode,
    /// Discard dirty pages at each glock demotion
    #[arg(long)]
    skip_write_backs: bool,
}

impl Child {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        // If the parent is already dead, standard input is closed, which also ends the child.
        if set_parent_process_death_signal(Some(Signal::KILL)).is_err() {
            tracing::warn!("cannot make this process exit with its parent");
        }
        match self {
            Self::LockServer {
                listen,
                allow_faults,
            } => serve_locks(listen, allow_faults)?,
            Self::DemoNode(args) => serve_node(&args)?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Waits until standard input closes or fails.
fn await_end_of_input() {
    let _ = io::stdin().lock().read_to_end(&mut Vec::new());
}

/// Runs a lock server, and prints its address as the first line.
fn serve_locks(listen: SocketAddr, allows_faults: bool) -> anyhow::Result<()> {
    thread::spawn(|| {
        await_end_of_input();
        // An in-memory server needs no clean shutdown.
        process::exit(0);
    });
    let ready = |address| {
        let mut out = io::stdout().lock();
        let said = writeln!(out, "{address}").and_then(|()| out.flush());
        if said.is_err() {
            process::exit(0);
        }
    };
    Ok(dlm_server_lib::embedded::run_in_memory(
        listen,
        allows_faults,
        ready,
    )?)
}

/// Runs a node that accepts node commands on loopback.
fn serve_node(args: &DemoNodeArgs) -> anyhow::Result<()> {
    limit_arenas();
    health::end_on_panic();
    let config = NodeConfig {
        hold: HoldRule::Turns.time(args.hold_ms.map(|ms| u64::from(ms) * 1000)),
        quotas: args.quota,
        on_withdraw: OnWithdraw::new(|why| withdraw(why, None)),
        ..node_config(&args.name, &args.volume, &args.endpoints)
    };
    let runtime = service::runtime()?;
    let listener = runtime.block_on(NodeService::bind((Ipv4Addr::LOCALHOST, 0).into()))?;
    let node = start_node(config.clone())?;
    if args.skip_write_backs {
        skip_write_backs(&node);
    }
    let presence = node.announce(&config.name, &listener.addr().to_string())?;
    let runs = Runs::new(node.clone(), None);
    let ended = runtime.block_on(async {
        tokio::select! {
            _ = spawn_blocking(await_end_of_input) => Ok(()),
            lost = node.lost() => Err(lost.into()),
            broken = service::serve(listener, &config, None, runs.clone(), false) => broken,
        }
    });
    // Abandon the calls that still wait for a task or a lock.
    runtime.shutdown_background();
    ended?;
    runs.end();
    drop(presence);
    Ok(node.stop()?)
}
