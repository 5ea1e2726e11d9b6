//! Announces a node's mount to the cluster, and lists the announced mounts.
//!
//! A node publishes a text (its mount point, why the mount failed, or why the node stalls) by holding locks whose names
//! contain numbered pieces of that text. The locks are in the *nodes' lockspace*, which accompanies the volume's
//! lockspace. [`glockwork_views::mounts`] decodes them.

use std::collections::BTreeMap;

use dlm_locks::{Client, Guard, LockError, Mode, Servers};
use glockwork_proto::node::nodes_lockspace;
use glockwork_views::mounts::{self, FAILED, HINDERED, Held, ON, STALL, text};
pub use glockwork_views::mounts::{FREEZE_LIMIT, FoundMount, Hindrance};

use crate::graph::GraphSnapshot;
use crate::inspect::{InspectError, search};

/// With its prefix, a digit and a space, a piece of text fills the 64 bytes of a resource's name.
const PIECE_BYTES: usize = 55;

/// The prefix of the lock names for an injected fault.
const FAULT: &[u8] = b"fault ";

/// Makes a mount visible to [`find_mounts`] until the result is dropped. Each text is truncated to 550 bytes.
///
/// # Errors
/// [`LockError`].
pub async fn announce_mount(
    client: &Client,
    lockspace: &str,
    directory: &str,
    failure: Option<&str>,
) -> Result<Vec<Guard>, LockError> {
    // The directory comes last, because a mount is listed as soon as its directory is announced.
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

/// Shows what hinders a mount's programs to [`find_mounts`], until the result is dropped.
///
/// # Errors
/// [`LockError`].
#[doc(hidden)]
pub async fn announce_hindrance(
    client: &Client,
    lockspace: &str,
    what: Hindrance,
) -> Result<Vec<Guard>, LockError> {
    announce(client, lockspace, &[(HINDERED, &what.word())]).await
}

/// Shows a fault that was injected into a node to [`find_faults`], until the result is dropped.
///
/// # Errors
/// [`LockError`].
#[doc(hidden)]
pub async fn announce_fault(
    client: &Client,
    lockspace: &str,
    what: &str,
) -> Result<Vec<Guard>, LockError> {
    announce(client, lockspace, &[(FAULT, what)]).await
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
    Ok(mounts::of(held(servers, lockspace).await?))
}

/// Returns a line for each node of the volume of `lockspace` that has an injected fault.
///
/// # Errors
/// [`InspectError`].
#[doc(hidden)]
pub async fn find_faults(servers: &Servers, lockspace: &str) -> Result<Vec<String>, InspectError> {
    let sessions = held(servers, lockspace).await?.into_iter();
    let lines = sessions.filter_map(|((_, name), mut held)| {
        held.sort();
        let what = text(&held, FAULT)?;
        let remedy = format!("dlm node store {name} works --lockspace {lockspace}");
        Some(format!(
            "{name} has an injected fault: {what}; {remedy} ends it"
        ))
    });
    Ok(lines.collect())
}

async fn held(servers: &Servers, lockspace: &str) -> Result<Held, InspectError> {
    let mut sessions = Held::new();
    for resource in search(servers, &nodes_lockspace(lockspace), |_| true).await? {
        for lock in resource.locks {
            let held = sessions.entry((lock.session, lock.session_name));
            held.or_default()
                .push(resource.object.name.as_bytes().to_vec());
        }
    }
    Ok(sessions)
}

/// Returns a line for each stalled node, with the reason. The graph must include the nodes' lockspace.
#[must_use]
pub fn stalls(graph: &GraphSnapshot) -> Vec<String> {
    let (suffix, mut sessions) = (nodes_lockspace(""), BTreeMap::<_, Vec<_>>::new());
    for resource in &graph.resources {
        let name = resource.object.name.as_bytes();
        if name.starts_with(STALL) && resource.object.lockspace.ends_with(&suffix) {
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
