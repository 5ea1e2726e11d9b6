//! Detects and reports node threads that hang, and a mount that *pauses*: its programs wait because no
//! lock server renews the node's lease.

use std::mem;
use std::time::Duration;

use fs_node::Node;
use fs_node::mount::Mount;
use glockwork_common::terminal::Stderr;
use tokio::time::timeout;

use super::mounted::{MountConfig, report_state};

/// A background job counts as stalled after this long, which is Linux's timeout for a SCSI command.
const STALLED_AFTER: Duration = Duration::from_secs(30);
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// Describes the node's stall, if it has one.
pub(super) fn stall(node: &Node) -> Option<String> {
    let is_stalled = |&(_, age): &(_, Duration)| age >= STALLED_AFTER && !node.is_paused();
    let (what, age) = node.busy_with().filter(is_stalled)?;
    Some(format!(
        "stalled: the node has been {what} for {} s; check the volume, and dlm status for a node that is not fenced",
        age.as_secs()
    ))
}

/// Returns why the node has failed, if it has.
pub(super) fn failure(node: &Node, mount: Option<&Mount>) -> Option<String> {
    // If the session's thread hangs, only the clock shows that the lease has expired.
    let lost = || node.lease().err().map(|lost| lost.to_string());
    mount.and_then(Mount::failure).or_else(lost)
}

/// Reports stalls and pauses until the session ends or the mount fails. A stalled node keeps running: a hung volume
/// often recovers, and exiting would lose dirty data.
pub(super) async fn until_lost(
    node: &Node,
    mount: Option<&Mount>,
    config: Option<&MountConfig>,
) -> String {
    let (mut was_stalled, mut paused, fsid) = (false, None, node.lockspace());
    loop {
        if let Ok(lost) = timeout(CHECK_EVERY, node.lost()).await {
            return mount
                .and_then(Mount::failure)
                .unwrap_or_else(|| lost.to_string());
        }
        if let Some(why) = failure(node, mount) {
            return why;
        }
        let now_paused = mount.and_then(Mount::paused_for);
        match (now_paused, mem::replace(&mut paused, now_paused)) {
            (Some(_), None) => {
                let servers = node.client().servers();
                let line = format!(
                    "fsid={fsid}: paused: no leader of the lock servers at {servers} renews its lease; programs wait \
                     until a leader responds"
                );
                report_state(config, Some(&line));
            }
            (None, Some(length)) if failure(node, mount).is_none() => {
                let seconds = length.as_secs();
                Stderr::line(format_args!(
                    "fs-node: fsid={fsid}: resumed after {seconds} s"
                ));
                report_state(config, None);
            }
            _ => {}
        }
        let stall = stall(node).filter(|_| paused.is_none());
        match (&stall, was_stalled) {
            (Some(stall), false) => Stderr::line(format_args!("fs-node: {stall}")),
            (None, true) => Stderr::line("fs-node: the stall is over"),
            _ => {}
        }
        was_stalled = stall.is_some();
    }
}
