//! Serves *node commands*: the gRPC requests with which `dlm node`, `dlm workload` and the demo control a running node.
//!
//! | file | job |
//! |---|---|
//! | `node_commands.rs` | handles the commands |
//! | `runs.rs` | the current workload |
//! | `space.rs` | how full the volume is, for the node's status |
//! | `settings.rs` | the settings that are saved with a workload's results |
//! | `health.rs` | detects threads that die, and a disk that hangs |

pub mod health;
mod node_commands;
mod runs;
mod settings;
mod space;

use std::io;
use std::sync::Arc;

use dlm_admin::nodes::NodeService;
use dlm_locks::Tls;
use fs_node_filesystem::NodeConfig;
use fs_node_filesystem::internal::glocks;
use tokio::runtime::{Builder, Runtime};

use self::node_commands::CommandHandler;
pub use self::node_commands::withdraw;
pub use self::runs::{NodeMount, Runs};

/// Builds the runtime that serves a node's commands.
pub fn runtime() -> io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("orders")
        .enable_all()
        .build()
}

/// Serves the commands for the node of `runs`, and returns only after an error. A node that `is_dedicated` to its mount
/// refuses workloads.
pub async fn serve(
    listener: NodeService,
    config: &NodeConfig,
    tls: Option<&Tls>,
    runs: Runs,
    is_dedicated: bool,
) -> anyhow::Result<()> {
    listener
        .guarded_by(&config.servers, runs.node.lockspace())
        .with_diagnostics(glocks(&runs.node).clone())
        .serve(
            Arc::new(CommandHandler::new(config, runs, is_dedicated)),
            tls,
        )
        .await?;
    anyhow::bail!("the node's gRPC server has stopped; start the node again")
}
