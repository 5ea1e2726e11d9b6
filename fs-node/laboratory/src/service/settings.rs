//! Lists the settings of a running node that affect its performance. `dlm workload` saves them with each run, because
//! results are comparable only if these settings are equal.

use std::collections::BTreeMap;

use fs_node_filesystem::internal::{has_userfaultfd, is_fenced};
use fs_node_filesystem::{Node, NodeConfig};

/// Lists the settings that do not change while the node runs.
pub(super) fn fixed(config: &NodeConfig, node: &Node, has_mount: bool) -> BTreeMap<String, String> {
    let either =
        |condition: bool, [yes, no]: [&str; 2]| if condition { yes } else { no }.to_owned();
    let hold = config.hold;
    let hold_ms = match hold.min == hold.max {
        true => (hold.min / 1000).to_string(),
        false => "adaptive".into(),
    };
    let settings = [
        ("hold-ms", hold_ms),
        ("cache-pages", config.cache_pages_max.to_string()),
        ("quota", config.quotas.to_string()),
        ("fenced", either(is_fenced(node), ["yes", "no"])),
        ("mount", either(has_mount, ["yes", "no"])),
        (
            "page-faults",
            either(has_userfaultfd(node), ["userfaultfd", "protection"]),
        ),
        (
            "build",
            either(cfg!(debug_assertions), ["debug", "release"]),
        ),
        ("version", env!("CARGO_PKG_VERSION").into()),
    ];
    settings.map(|(name, value)| (name.into(), value)).into()
}
