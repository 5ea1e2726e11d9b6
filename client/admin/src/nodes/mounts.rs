//! Mount discovery. A mount's daemon holds locks whose names spell its directory, and why it failed or stalls.
//!
//! The daemon's gRPC service could not tell this to other machines, because it listens on loopback by default.

use std::collections::BTreeMap;

use dlm_locks::{Client, Guard, LockError, Mode, Servers};
use glockwork_proto::node::nodes_lockspace;
use serde::Serialize;

use crate::graph::GraphSnapshot;
use crate::inspect::{InspectError, search};

const ON: &[u8] = b"on ";
const FAILED: &[u8] = b"failed ";
const STALL: &[u8] = b"stall ";
/// With its prefix, a digit and a space, a piece of text fills the 64 bytes of a resource's name.
const PIECE_BYTES: usize = 55;

/// A mount of a volume on some machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct FoundMount {
    /// The node's name in the cluster.
    pub name: String,
    /// The node's session id. A mount that has failed reports that in a new session.
    pub session: u64,
    /// The mount point on the node's machine.
    pub directory: String,
    /// Why the mount answers EIO, if it does.
    pub failure: Option<String>,
    /// What its programs wait for, if its disk hangs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stall: Option<String>,
}

/// Shows a mount to [`find_mounts`] until the result is dropped. Each text is cut after 550 bytes.
///
/// # Errors
/// [`LockError`].
pub async fn announce_mount(
    client: &Client,
    lockspace: &str,
    directory: &str,
    failure: Option<&str>,
) -> Result<Vec<Guard>, LockError> {
    // The directory comes last, because a mount is listed as soon as it has one.
    let texts = [(FAILED, failure.unwrap_or_default()), (ON, directory)];
    announce(client, lockspace, &texts).await
}

/// Shows why a node stalls to [`find_mounts`] and [`stalls`], until the result is dropped.
///
/// # Errors
/// [`LockError`].
pub async fn announce_stall(
    client: &Client,
    lockspace: &str,
    why: &str,
) -> Result<Vec<Guard>, LockError> {
    announce(client, lockspace, &[(STALL, why)]).await
}

async fn announce(
    client: &Client,
    lockspace: &str,
    texts: &[(&[u8], &str)],
) -> Result<Vec<Guard>, LockError> {
    let lockspace = client.lockspace(&nodes_lockspace(lockspace)).await?;
    let mut guards = Vec::new();
    for &(prefix, text) in texts {
        for (digit, piece) in (b'0'..=b'9').zip(text.as_bytes().chunks(PIECE_BYTES)) {
            let name = [prefix, &[digit, b' '], piece].concat();
            guards.push(lockspace.lock(name, Mode::Pr).await?);
        }
    }
    Ok(guards)
}

/// Lists the mounts of the volume of `lockspace`, oldest first.
///
/// # Errors
/// [`InspectError`].
pub async fn find_mounts(
    servers: &Servers,
    lockspace: &str,
) -> Result<Vec<FoundMount>, InspectError> {
    let mut sessions = BTreeMap::<_, Vec<_>>::new();
    for resource in search(servers, &nodes_lockspace(lockspace), |_| true).await? {
        for lock in resource.locks {
            let held = sessions.entry((lock.session, lock.session_name));
            held.or_default()
                .push(resource.object.name.as_bytes().to_vec());
        }
    }
    let mounts = sessions
        .into_iter()
        .filter_map(|((session, name), mut held)| {
            held.sort();
            Some(FoundMount {
                name,
                session,
                directory: text(&held, ON)?,
                failure: text(&held, FAILED),
                stall: text(&held, STALL),
            })
        });
    Ok(mounts.collect())
}

/// Says in a line for each node why it stalls, as far as the graph has the nodes' lockspaces.
#[must_use]
pub fn stalls(graph: &GraphSnapshot) -> Vec<String> {
    let (beside, mut sessions) = (nodes_lockspace(""), BTreeMap::<_, Vec<_>>::new());
    for resource in &graph.resources {
        let name = resource.object.name.as_bytes();
        if name.starts_with(STALL) && resource.object.lockspace.ends_with(&beside) {
            for lock in &resource.locks {
                let held = sessions.entry((lock.session, &lock.session_name));
                held.or_default().push(name.to_vec());
            }
        }
    }
    let lines = sessions
        .into_iter()
        .filter_map(|((_, name), held)| Some(format!("{name}: {}", text(&held, STALL)?)));
    lines.collect()
}

fn text(names: &[Vec<u8>], prefix: &[u8]) -> Option<String> {
    let pieces = names
        .iter()
        .filter_map(|name| name.strip_prefix(prefix)?.get(2..));
    let mut text = String::from_utf8_lossy(&pieces.collect::<Vec<_>>().concat()).into_owned();
    text.retain(|each| !each.is_control());
    (!text.is_empty()).then_some(text)
}
