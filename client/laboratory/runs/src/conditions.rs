//! The settings of the cluster and its nodes during a workload run. They can change a result more than the direct-I/O
//! policy does: for example, the hold rule `gfs2` reverses the ranking of the policies.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Settings by their names.
pub(crate) type Named = BTreeMap<String, String>;

/// The settings at the start of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conditions {
    /// The settings of the lock servers, and the faults that were already injected.
    pub cluster: BTreeMap<String, String>,
    /// Each node's settings, by the node's name. A node of version 0.1.3 or older reports none.
    pub nodes: BTreeMap<String, BTreeMap<String, String>>,
}

/// Stands for the value of a setting that was not reported.
pub(crate) const UNKNOWN: &str = "unknown";

impl Conditions {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns one text for each setting. If the nodes differ, the text names the nodes that have each value.
    pub(crate) fn merged(&self) -> Named {
        let names = BTreeSet::from_iter(self.nodes.values().flat_map(Named::keys));
        let of_nodes = names.into_iter().map(|name| {
            let nodes = self.nodes.iter();
            let values = nodes.map(|(node, settings)| (node.as_str(), settings.get(name)));
            (name.clone(), by_value(values, "on"))
        });
        of_nodes.chain(self.cluster.clone()).collect()
    }
}

/// Formats the value that several owners have, such as `turns`, or `gfs2 on node1 / turns on node2 and node3`.
pub(crate) fn by_value<'a>(
    values: impl Iterator<Item = (&'a str, Option<&'a String>)>,
    preposition: &str,
) -> String {
    let mut owners: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (owner, value) in values {
        let value = value.map_or(UNKNOWN, String::as_str);
        owners.entry(value).or_default().push(owner);
    }
    let is_shared = owners.len() == 1;
    let parts = owners.into_iter().map(|(value, owners)| match is_shared {
        true => value.to_owned(),
        false => format!("{value} {preposition} {}", owners.join(" and ")),
    });
    Vec::from_iter(parts).join(" / ")
}

/// Formats settings as a sentence, or returns `None` if there are none.
pub(crate) fn sentence(settings: &Named) -> Option<String> {
    let parts = settings
        .iter()
        .map(|(name, value)| format!("{name}={value}"));
    (!settings.is_empty()).then(|| format!("settings: {}", Vec::from_iter(parts).join(", ")))
}
