//! Starts the laboratory's nodes. Their workloads load and store only through `Mapping`, and so need no userfaultfd.

use fs_node::node::Cancel;
use fs_node::{Node, NodeConfig, NodeError};

pub(crate) fn start(config: NodeConfig) -> Result<Node, NodeError> {
    Node::try_start(config, None, &Cancel::default()).map_err(|failed| failed.error)
}

/// Names the way in which such a node learns of page faults on this machine.
pub(crate) fn page_faults() -> &'static str {
    match fs_node::userfaultfd_available() {
        Ok(()) => "userfaultfd",
        Err(_) => "page protection",
    }
}
