//! Reports to the cluster the problems that block a running mount's programs. `dlm status` includes them in its health
//! status.

use std::convert::Infallible;
use std::future::pending;
use std::path::Path;
use std::time::Duration;

use dlm_admin::nodes::{Hindrance, announce_hindrance};
use fs_node::mount::Mount;
use fs_node::node::Sharing;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::mounted::MountConfig;
use crate::commands::host::directory::mounted_on;

const LOOK_EVERY: Duration = Duration::from_secs(2);

/// A request is reported once it has been pending for this long. A lock server's failover takes less time.
const UNANSWERED_MAX: Duration = Duration::from_secs(10);

/// Keeps the report up to date until it is dropped.
pub(super) async fn announce(mounted: Option<(&Mount, &MountConfig)>) -> Infallible {
    let Some((mount, config)) = mounted.filter(|it| it.1.sharing == Sharing::Cluster) else {
        return pending().await;
    };
    let (node, mut shown) = (mount.node(), None);
    loop {
        sleep(LOOK_EVERY).await;
        let (mount, directory) = (mount.clone(), config.directory.clone());
        let found = spawn_blocking(move || find(&mount, &directory)).await;
        match found.ok().flatten() {
            None => shown = None,
            Some(found) if shown.as_ref().is_some_and(|(old, _)| *old == found) => {}
            Some(found) => {
                let guards = announce_hindrance(node.client(), node.lockspace(), found).await;
                shown = guards.ok().map(|guards| (found, guards));
            }
        }
    }
}

fn find(mount: &Mount, directory: &Path) -> Option<Hindrance> {
    let (node, waited) = (mount.node(), mount.longest_wait());
    if node.is_paused() || mount.is_ending() {
        None
    } else if mounted_on(directory).is_none() {
        Some(Hindrance::Detached)
    } else if waited >= UNANSWERED_MAX {
        Some(Hindrance::Waiting {
            seconds: waited.as_secs(),
        })
    } else {
        node.seems_full().then_some(Hindrance::Full)
    }
}
