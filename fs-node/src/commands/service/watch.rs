//! Detects and reports node threads that die or hang, a disk that hangs, and a mount that *pauses*: its programs wait
//! because no lock server renews the node's lease.

use std::time::Duration;
use std::{mem, panic, process, thread};

use dlm_admin::nodes::{announce_fault, announce_stall};
use dlm_admin::terminal::Stderr;
use fs_node::mount::Mount;
use fs_node::{Node, StoreFault};
use tokio::time::{sleep, timeout};

use super::mounted::{MountConfig, report_state};

/// A background job counts as stalled after this long, which is Linux's timeout for a SCSI command.
const STALLED_AFTER: Duration = Duration::from_secs(30);
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// A disk counts as hung if a request is this old. The command `dlm node` has a longer timeout, so that it can name the
/// disk.
const DISK_HANGS_AFTER: Duration = Duration::from_secs(4);
const DISK_CHECK_EVERY: Duration = Duration::from_millis(500);

/// Makes a panic on any thread or task end the process before it unwinds. Unwinding would release glocks that cover
/// incomplete changes, and leave a node that renews its lease with a part of it missing.
pub(super) fn end_on_panic() {
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |panicked| {
        report(panicked);
        Stderr::line(format_args!(
            "fs-node: withdrawn: its thread {} has panicked; the cluster fences this node's session",
            thread::current().name().unwrap_or("without a name")
        ));
        process::exit(1);
    }));
}

/// Describes the node's stall, if it has one.
pub(super) fn stall(node: &Node) -> Option<String> {
    let is_stalled = |&(_, age): &(_, Duration)| age >= STALLED_AFTER && !node.is_paused();
    let (what, age) = node.busy_with().filter(is_stalled)?;
    Some(format!(
        "stalled: the node has been {what} for {} s; check the volume, and dlm status for a node that is not fenced",
        age.as_secs()
    ))
}

pub(super) fn disk_hangs(node: &Node) -> bool {
    node.disk_wait().1 >= DISK_HANGS_AFTER
}

/// Describes the disk's hang, if there is one.
pub(super) fn disk_hang(node: &Node) -> Option<String> {
    let (path, age) = node.disk_wait();
    let (path, seconds) = (path.display(), age.as_secs());
    (age >= DISK_HANGS_AFTER).then(|| format!("the disk {path} has not responded for {seconds} s"))
}

fn injected_fault(node: &Node) -> Option<String> {
    match node.store_fault() {
        StoreFault::None => None,
        StoreFault::Stall => Some("its storage hangs".into()),
        StoreFault::Delay(by) => Some(format!("its storage takes {by:?} longer")),
        StoreFault::Fail => Some("its storage fails".into()),
    }
}

/// Reports each disk hang and each injected disk fault to the cluster, until the session ends.
pub(super) async fn announce_disk_hangs(node: Node) {
    let why = format!("the disk {} hangs", node.disk_wait().0.display());
    let (mut announced, mut shown_fault) = (None, None);
    while node.lease().is_ok() {
        if !disk_hangs(&node) {
            announced = None;
        } else if announced.is_none() {
            announced = announce_stall(node.client(), node.lockspace(), &why)
                .await
                .ok();
        }
        let fault = injected_fault(&node);
        shown_fault.take_if(|(shown, _)| Some(&*shown) != fault.as_ref());
        if let (Some(fault), None) = (fault, &shown_fault) {
            let guards = announce_fault(node.client(), node.lockspace(), &fault).await;
            shown_fault = guards.ok().map(|guards| (fault, guards));
        }
        sleep(DISK_CHECK_EVERY).await;
    }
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

#[cfg(test)]
mod tests {
    use std::env;

    use super::*;

    #[test]
    fn a_panic_on_any_thread_ends_the_process() {
        const CHILD: &str = "GLOCKWORK_TEST_PANICS";
        if env::var_os(CHILD).is_some() {
            end_on_panic();
            let doomed = thread::Builder::new().name("doomed".into());
            let _ = doomed.spawn(|| panic!("on purpose")).unwrap().join();
            return;
        }
        let mut child = process::Command::new(env::current_exe().unwrap());
        child.arg("a_panic_on_any_thread_ends_the_process");
        let ended = child.env(CHILD, "1").output().unwrap();
        let said = String::from_utf8_lossy(&ended.stderr);
        assert_eq!(ended.status.code(), Some(1), "{said}");
        assert!(said.contains("its thread doomed has panicked"), "{said}");
    }
}
