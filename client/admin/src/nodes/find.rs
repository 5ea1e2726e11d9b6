//! Finds the filesystem nodes of a volume. Each node announces itself by holding a lock whose name contains the address
//! of its gRPC service. These locks have their own lockspace, named after the volume's lockspace.

use std::collections::BTreeMap;

use dlm_core::deadlock::Queue;
use dlm_locks::Servers;
use glockwork_proto::node::{NODE_AT, nodes_lockspace};
use serde::Serialize;

use crate::inspect::{InspectError, lockspaces, search};

/// A node that the cluster considers alive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct FoundNode {
    /// The node's name in the cluster.
    pub name: String,
    /// The `HOST:PORT` of the node's service.
    pub address: String,
    /// The node's session id.
    pub session: u64,
}

/// Lists the nodes that have mounted the volume of `lockspace`, sorted by name (`node2` before `node10`).
///
/// # Errors
/// [`InspectError`].
pub async fn find(servers: &Servers, lockspace: &str) -> Result<Vec<FoundNode>, InspectError> {
    let mut found = BTreeMap::new();
    for resource in search(servers, &nodes_lockspace(lockspace), |_| true).await? {
        let Ok(name) = std::str::from_utf8(resource.object.name.as_bytes()) else {
            continue;
        };
        let Some(address) = name.strip_prefix(NODE_AT) else {
            continue;
        };
        for lock in &resource.locks {
            if lock.queue == Queue::Granted {
                let node = FoundNode {
                    name: lock.session_name.clone(),
                    address: address.to_owned(),
                    session: lock.session,
                };
                found.insert(sort_key(&node.name), node);
            }
        }
    }
    Ok(found.into_values().collect())
}

/// Returns the lockspace of the only mounted volume, or of the only one whose nodes announce a service, or the default
/// name if none is mounted. If there are several, the inner `Err` holds a message for the user.
///
/// # Errors
/// [`InspectError`].
pub async fn only_volume(servers: &Servers) -> Result<Result<String, String>, InspectError> {
    let suffix = nodes_lockspace("");
    let all = lockspaces(servers).await?;
    let mounted = all.iter().filter(|one| !one.sessions.is_empty());
    let volumes = mounted.filter_map(|one| one.name.strip_suffix(&suffix));
    let volumes: Vec<&str> = volumes.collect();
    // A node that a program embeds as a library opens the announcements' lockspace too, but need not announce itself.
    let mut announced = Vec::new();
    for &volume in volumes.iter().filter(|_| volumes.len() > 1) {
        announced.extend(find(servers, volume).await?.first().map(|_| volume));
    }
    Ok(match (&volumes[..], &announced[..]) {
        ([], _) => Ok("glockwork".to_owned()),
        (&[one], _) | (_, &[one]) => Ok(one.to_owned()),
        _ => Err(format!(
            "the cluster's nodes have several volumes: {}; name one with --lockspace",
            volumes.join(", ")
        )),
    })
}

/// Returns a sort key that puts `node2` before `node10`.
fn sort_key(name: &str) -> (String, u64, String) {
    let digits = name.trim_end_matches(|c: char| c.is_ascii_digit()).len();
    let number = name[digits..].parse().unwrap_or(0);
    (name[..digits].to_owned(), number, name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_names_sort_numerically() {
        let mut names = ["node10", "node2", "other", "node", "a7", "node02"];
        names.sort_by_key(|name| sort_key(name));
        assert_eq!(names, ["a7", "node", "node02", "node2", "node10", "other"]);
    }
}
