//! Lets a node that grows the volume check that all other nodes can use the new space.
//!
//! Before a node opens the volume's lockspace, it takes a lock in the nodes' lockspace ([`nodes_lockspace`]) whose name
//! contains the size of its device. If another node asks for that lock, the holder measures its device again. A node
//! without such a lock runs a version that notices neither new resource groups nor new journals.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dlm_admin::inspect::{self, Resource};
use dlm_admin::nodes::nodes_lockspace;
use dlm_locks::{Guard, LockError, Lockspace, Mode, Owner, RequestFlags};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::volume::Volume;

const PREFIX: &str = "device blocks ";

/// How long the other nodes have to measure their devices again. A node that is joining or leaving also needs some
/// time.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// The interval between two checks of the other nodes.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// Why the volume must not grow now.
#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error(
        "{0} runs an earlier version, which would not notice the change; upgrade or unmount it first"
    )]
    Old(String),
    #[error(
        "{0} does not see the device's new size; rescan or refresh the device on its host first"
    )]
    Small(String),
    #[error("the lock servers cannot say which nodes have the volume mounted ({0}); try again")]
    Unknown(anyhow::Error),
}

/// Publishes the device's size until the session ends.
pub(super) async fn publish(nodes: Lockspace, volume: Arc<Volume>) -> Result<(), LockError> {
    let mut guard = lock(&nodes, &volume).await?;
    tokio::spawn(async move {
        while guard.blocked().await.is_some() {
            // A lock gets only one callback per grant, so take it again.
            match lock(&nodes, &volume).await {
                Ok(new) => guard = new,
                Err(error) => tracing::debug!(%error, "cannot publish the device's size"),
            }
        }
    });
    Ok(())
}

async fn lock(nodes: &Lockspace, volume: &Arc<Volume>) -> Result<Guard, LockError> {
    // Getting the size may block on the device's inode lock or a file server, and this thread must keep renewing the
    // lease.
    let volume = Arc::clone(volume);
    let measured = spawn_blocking(move || volume.length()).await;
    let blocks = measured.map_err(|_| LockError::Gone)?;
    nodes.lock(format!("{PREFIX}{blocks}"), Mode::Pr).await
}

/// Checks that each live node in the volume's lockspace can handle growth, and has a device of at least `blocks`.
pub(super) async fn check_all(volume: &Lockspace, blocks: u64) -> Result<(), Obstacle> {
    let until = Instant::now() + ANSWER_MAX;
    loop {
        let found = find_obstacle(volume, blocks).await;
        match found.unwrap_or_else(|error| Some(Obstacle::Unknown(error))) {
            None => return Ok(()),
            Some(obstacle) if Instant::now() >= until => return Err(obstacle),
            Some(_) => sleep(CHECK_EVERY).await,
        }
    }
}

/// Checks once, and asks nodes with a smaller device to measure again.
async fn find_obstacle(volume: &Lockspace, blocks: u64) -> anyhow::Result<Option<Obstacle>> {
    let (client, nodes) = (volume.client(), nodes_lockspace(volume.name()));
    let cluster = inspect::cluster(client.servers()).await?;
    anyhow::ensure!(cluster.leader == Some(cluster.server), "no leader responds");
    let size = |resource: &Resource| -> Option<u64> {
        let name = std::str::from_utf8(resource.object.name.as_bytes()).ok()?;
        name.strip_prefix(PREFIX)?.parse().ok()
    };
    let mut sizes = BTreeMap::new();
    for resource in inspect::search(client.servers(), &nodes, |one| size(one).is_some()).await? {
        let shown = resource.locks.iter();
        let shown = shown.filter(|lock| lock.granted == Some(Mode::Pr));
        sizes.extend(shown.filter_map(|lock| Some((lock.session, size(&resource)?))));
    }
    let mut obstacle = None;
    for node in cluster.sessions {
        if !node.is_live() || !node.lockspaces.iter().any(|name| name == volume.name()) {
            continue;
        }
        match sizes.get(&node.session) {
            None => return Ok(Some(Obstacle::Old(node.name))),
            Some(&size) if size < blocks => {
                let flags = RequestFlags::NOQUEUE | RequestFlags::NOQUEUEBAST;
                let (nodes, name) = (client.lockspace(&nodes).await?, format!("{PREFIX}{size}"));
                // The trylock is meant to fail. Its blocking callback makes the holders measure their devices again.
                drop(nodes.request(name, Mode::Ex, flags, Owner(0)).await);
                obstacle = Some(Obstacle::Small(node.name));
            }
            Some(_) => {}
        }
    }
    Ok(obstacle)
}
