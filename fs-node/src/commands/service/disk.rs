//! Reports that the node's disk hangs, in the node's status and to the whole cluster.

use std::time::Duration;

use dlm_admin::nodes::announce_stall;
use fs_node::Node;
use tokio::time::sleep;

/// A disk counts as hung if a request is this old. This is below the timeout of `dlm node`, so that it can name the
/// disk.
const HANGS_AFTER: Duration = Duration::from_secs(4);
const CHECK_EVERY: Duration = Duration::from_millis(500);

pub(super) fn hangs(node: &Node) -> bool {
    node.disk_wait().1 >= HANGS_AFTER
}

/// Describes the hang, if there is one.
pub(super) fn hang(node: &Node) -> Option<String> {
    let (path, age) = node.disk_wait();
    let (path, seconds) = (path.display(), age.as_secs());
    (age >= HANGS_AFTER).then(|| format!("the disk {path} has not answered for {seconds} s"))
}

/// Shows each hang to the cluster, until the session ends.
pub(super) async fn announce(node: Node) {
    let why = format!("the disk {} hangs", node.disk_wait().0.display());
    let mut announced = None;
    while node.lease().is_ok() {
        if !hangs(&node) {
            announced = None;
        } else if announced.is_none() {
            announced = announce_stall(node.client(), node.lockspace(), &why)
                .await
                .ok();
        }
        sleep(CHECK_EVERY).await;
    }
}
