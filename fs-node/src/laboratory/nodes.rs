//! Starts the nodes for the demo and the benchmark. Their workloads access mapped memory only through `Mapping`, so
//! they do not need userfaultfd.

use clap::Args;
use dlm_locks::internal::HoldRule;
use fs_node::node::Cancel;
use fs_node::{Node, NodeConfig, NodeError};

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct RuleArgs {
    /// Choose how long a node keeps a glock that another node wants: "turns" gives the nodes alternating time slices,
    /// and "gfs2" behaves like the kernel, which can livelock under the nofault policy
    #[arg(
        long,
        env = "GLOCKWORK_HOLD_RULE",
        value_name = "RULE",
        default_value = "turns"
    )]
    pub(crate) hold_rule: HoldRule,
}

pub(crate) fn start(config: NodeConfig, rule: HoldRule) -> Result<Node, NodeError> {
    let node = Node::try_start(config, None, &Cancel::default()).map_err(|failed| failed.error)?;
    fs_node::internal::set_hold_rule(&node, rule);
    Ok(node)
}

/// Names the mechanism by which these nodes detect page faults on this host.
pub(crate) fn page_faults() -> &'static str {
    match fs_node::userfaultfd_available() {
        Ok(()) => "userfaultfd",
        Err(_) => "page protection",
    }
}
