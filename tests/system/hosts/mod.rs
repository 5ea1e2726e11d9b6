//! Tests filesystem nodes under real-world conditions: an old kernel, few open files, a hypervisor that pauses them,
//! and commands that are run on the wrong volume.

mod guest;
mod mappings;
mod mounted;
mod process;

use std::process::Command;

use glockwork_testing::child::Process;
use tests::cluster::{Cluster, has_userfaultfd};

/// Set if a test has re-executed itself in another environment, such as a qemu guest.
const INSIDE: &str = "GLOCKWORK_TEST_INSIDE";

/// Starts a lock server, and makes a volume with our own mkfs, because the qemu guest has no gfs2-utils.
fn new_cluster() -> Option<Cluster> {
    let cluster = has_userfaultfd().then(|| Cluster::on(|_| ()))?;
    let mut mkfs = cluster.command("mkfs -j 2 -J 8", &cluster.volume());
    assert_exit(mkfs.arg("48m"), 0);
    Some(cluster.with_nodes(|node| {
        node.lockspace = None;
        node.allow_faults = false;
    }))
}

/// Starts `fs-node run`, and waits until it has mounted.
fn start_node(command: &mut Command) -> Process {
    let node = Process::start(command);
    node.says("has joined");
    node
}

/// Runs a command, checks its exit code, and returns its standard error.
fn assert_exit(command: &mut Command, code: i32) -> String {
    let output = command.output().expect("the program starts");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{command:?}: {said}");
    said
}
