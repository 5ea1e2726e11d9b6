//! Tests of `dlm dump`, which prints the cluster's locks in the debugfs formats of Linux' fs/dlm and gfs2. One test
//! lets the real glocktop read the output.

use std::path::Path;

use dlm_locks::glocks::Holder;
use dlm_locks::{Mode, Role, State};
use glockwork_testing::needs::has_program;
use glockwork_testing::output::assert_contains;
use glockwork_testing::wait::PATIENCE;
use tokio::process::Command;
use tokio::time::timeout;

use super::fixture::{fails, succeeds};
use super::node::Node;
use crate::serve;
use crate::server::fixture::FILE;

/// Two nodes: the first holds a file, and the second waits for it.
struct Cluster {
    _server: dlm_server::embedded::Server,
    endpoint: String,
    nodes: Vec<Node>,
    _held: Holder,
    waits: tokio::task::JoinHandle<()>,
}

impl Cluster {
    async fn start() -> Self {
        let (server, endpoint) = serve().await;
        let mut nodes = Vec::new();
        for name in ["node1", "node2"] {
            nodes.push(Node::with_task(&endpoint, name, &format!("task of {name}")).await);
        }
        let held = nodes[0].hold(FILE.number, State::Ex).await;
        let second = nodes[1].clone();
        let waits = tokio::spawn(async move {
            let _ = second.lock(FILE.number, State::Ex, Role::Operation).await;
        });
        let cluster = Self {
            _server: server,
            endpoint,
            nodes,
            _held: held,
            waits,
        };
        // After a long wait, the second node cancels its new lock, takes another in NL and converts that. Wait for
        // this.
        let converts = format!("{}00000002 2 ", cluster.nodes[1].client.id().0);
        let waits = async {
            while !cluster
                .dump(&["--file", "waiters"])
                .await
                .starts_with(&converts)
            {}
        };
        timeout(PATIENCE, waits).await.expect("a lock waits");
        cluster
    }

    async fn dump(&self, arguments: &[&str]) -> String {
        succeeds(&self.endpoint, &[&["dump"], arguments].concat()).await
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.waits.abort();
    }
}

#[tokio::test]
async fn each_format_has_every_lock_and_glock() {
    let cluster = Cluster::start().await;
    let [a, b] = [0, 1].map(|node: usize| cluster.nodes[node].client.id().0);
    let locks = cluster.dump(&[]).await;
    let row = format!("{a}00000001 {a} 1 1 0 ");
    let rows: Vec<_> = locks.lines().collect();
    assert_eq!(rows.len(), 3, "{locks}");
    assert!(
        rows[0].starts_with("id nodeid remid pid xid exflags flags sts grmode rqmode "),
        "{locks}"
    );
    assert!(
        rows[1].starts_with(&row) && rows[1].ends_with(" 0 24 \"       2           102ab\""),
        "{locks}"
    );
    let waiters = cluster.dump(&["--file", "waiters"]).await;
    assert_eq!(
        waiters,
        format!("{b}00000002 2 {b}        2           102ab\n")
    );
    assert!(
        cluster
            .dump(&["--file", "all"])
            .await
            .starts_with("version rsb 1.1 lvb 1.1 lkb 1.1\nrsb ")
    );
    assert!(
        cluster
            .dump(&["--file", "human"])
            .await
            .starts_with("\nResource ")
    );

    let glocks = cluster.dump(&["--format", "gfs2"]).await;
    let lines: Vec<_> = glocks.lines().collect();
    assert_eq!(lines[0], format!("@ node1 (session {a}), volume"));
    assert!(
        lines[1].starts_with("G:  s:EX n:2/102ab f:Dqo t:EX d:UN/"),
        "{glocks}"
    );
    assert_eq!(lines[2], " H: s:EX f:H e:0 p:1 [task of node1]");
    assert_eq!(lines[3], " I: n:1/66219 t:8 f:0x00 d:0x00000000 s:4096 p:1");
    assert_eq!(lines[4], format!("@ node2 (session {b}), volume"));
    assert!(
        lines[5].starts_with("G:  s:UN n:2/102ab f:lcqbn t:EX d:EX/0 "),
        "{glocks}"
    );
    assert_eq!(lines[6], " H: s:EX f:W e:0 p:1 [task of node2]");
    let one = cluster.dump(&["--format", "gfs2", "--node", "node2"]).await;
    assert_eq!(one.lines().collect::<Vec<_>>(), lines[5..]);

    let document = cluster.dump(&["--json"]).await;
    let document: serde_json::Value = serde_json::from_str(&document).unwrap();
    assert_eq!(document["lockspaces"][0]["name"], "volume");
    assert_eq!(document["resources"][0]["locks"][1]["requested"], "EX");
    assert_eq!(
        document["nodes"][1]["glocks"][0]["holders"][0]["flags"],
        "W"
    );
}

#[tokio::test]
async fn dump_file_covers_one_lockspace_and_goes_to_the_output_path() {
    let cluster = Cluster::start().await;
    let _other = cluster.nodes[0].client.lockspace("other").await.unwrap();
    let said = fails(&cluster.endpoint, &["dump"]).await;
    assert_contains(&said, &["volume, other; name one with --lockspace"]);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("locks");
    let path = path.to_str().unwrap();
    let said = cluster
        .dump(&["--lockspace", "volume", "--output", path])
        .await;
    assert_eq!(said, "");
    assert_eq!(std::fs::read_to_string(path).unwrap().lines().count(), 3);
    let said = fails(&cluster.endpoint, &["dump", "--tree", path]).await;
    assert_contains(&said, &["name another directory with --tree"]);
}

fn read(root: &Path, path: &str) -> String {
    let path = root.join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

#[tokio::test]
async fn tree_has_the_debugfs_layout_for_each_node() {
    let cluster = Cluster::start().await;
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    // The second dump must overwrite the first.
    for _ in 0..2 {
        cluster.dump(&["--tree", root.to_str().unwrap()]).await;
    }
    let glocks = read(root, "node1/gfs2/glockwork:volume/glocks");
    assert!(
        glocks.starts_with("G:  s:EX n:2/102ab ") && glocks.lines().count() == 3,
        "{glocks}"
    );
    let locks = read(root, "node2/dlm/volume_locks");
    let own = |line: &&str| line.split(' ').nth(1) == Some("0");
    assert_eq!(locks.lines().skip(1).filter(own).count(), 1, "{locks}");
    assert_eq!(read(root, "node2/dlm/volume_waiters"), "");
    assert!(read(root, "node2/dlm/volume_all").starts_with("version "));
    assert!(read(root, "node2/dlm/volume").contains("Master Copy"));
}

/// Runs the real glocktop in a mount namespace with its own debugfs and /proc.
#[tokio::test]
async fn glocktop_reads_the_tree() {
    let probe = "unshare -m sh -c 'command -v glocktop && mount -t tmpfs none /proc && test -d /sys/kernel/debug'";
    if !has_program("gfs2-utils", probe) {
        return;
    }
    let cluster = Cluster::start().await;
    // glocktop does not show converting locks, so add a waiting one.
    let space = cluster.nodes[1].client.lockspace("volume").await.unwrap();
    let waits = tokio::spawn(async move { space.lock(FILE.resource().as_bytes(), Mode::Ex).await });
    let waiters = async { while cluster.dump(&["--file", "waiters"]).await.lines().count() < 2 {} };
    timeout(PATIENCE, waiters).await.expect("a lock waits");
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().to_str().unwrap();
    cluster.dump(&["--tree", root, "--node", "node1"]).await;
    waits.abort();
    let script = "mount --bind \"$0\" /sys/kernel/debug && mount -t tmpfs none /proc \
                  && echo debugfs /sys/kernel/debug debugfs rw 0 0 >/proc/mounts && exec timeout 60 glocktop -n 1";
    let output = Command::new("unshare")
        .args(["-m", "sh", "-c", script, root])
        .stdin(std::process::Stdio::null())
        .output()
        .await
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    let waiter = cluster.nodes[1].client.id().0;
    assert_contains(
        &said,
        &[
            "@ volume ",
            " G:  s:EX n:2/102ab f:Dqo t:EX d:UN/",
            "  D: Granted EX on this node to pid 1 ",
            &format!("  D: Waiting for node {waiter}, pid "),
            "  H: s:EX f:H e:0 p:1 [task of node1]",
            "Held:Exclusive",
            "held by pid 1 [task of node1]",
        ],
    );
}
