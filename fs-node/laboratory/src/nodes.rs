//! The settings and abilities of a node that matter for direct I/O from mappings.

use clap::Args;
use dlm_locks::internal::HoldRule;

#[derive(Clone, Copy, Debug, Args)]
pub struct RuleArgs {
    /// Choose how long a node keeps a glock that another node wants: "turns" gives the nodes alternating time slices,
    /// and "gfs2" behaves like the kernel, which can livelock under the nofault policy
    #[arg(
        long,
        env = "GLOCKWORK_HOLD_RULE",
        value_name = "RULE",
        default_value = "turns"
    )]
    pub hold_rule: HoldRule,
}

/// Names the mechanism by which nodes detect page faults on this host.
pub fn page_faults() -> &'static str {
    match fs_node_filesystem::userfaultfd_available() {
        Ok(()) => "userfaultfd",
        Err(_) => "page protection",
    }
}
