//! Detects and reports a node's threads that die, and a disk that hangs.

use std::time::Duration;
use std::{panic, process, thread};

use dlm_admin::nodes::{announce_fault, announce_stall};
use fs_node_filesystem::{Node, StoreFault};
use glockwork_common::terminal::Stderr;
use tokio::time::sleep;

/// A disk counts as hung if a request is this old. The command `dlm node` has a longer timeout, so that it can name the
/// disk.
const DISK_HANGS_AFTER: Duration = Duration::from_secs(4);
const DISK_CHECK_EVERY: Duration = Duration::from_millis(500);

/// Makes a panic on any thread or task end the process before it unwinds. Unwinding would release glocks that cover
/// incomplete changes, and leave a node that renews its lease with a part of it missing.
pub fn end_on_panic() {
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

pub(super) fn disk_hangs(node: &Node) -> bool {
    node.disk_wait().1 >= DISK_HANGS_AFTER
}

/// Describes the disk's hang, if there is one.
pub fn disk_hang(node: &Node) -> Option<String> {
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
