//! End-to-end tests that start `dlm-server`, `dlm` and `fs-node` as a user does, with leases long enough for a busy
//! host.

use std::cell::Cell;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use glockwork_testing::needs::{has, has_program};
use glockwork_testing::output::succeeded;
use glockwork_testing::programs::program;
use serde_json::Value;
use tests::process::{Process, Servers, run, within};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::sleep;

const LIMIT: Duration = Duration::from_secs(600);

async fn servers(count: usize) -> Servers {
    let leases = ["--server-lease-ms=3000", "--session-lease-ms=60000"];
    Servers::new(count, &leases).await
}

/// A `dlm lock` whose command runs until it is told to end.
struct Holder {
    child: Child,
    token: u64,
}

impl Holder {
    async fn start(servers: &Servers) -> Self {
        let mut dlm = servers.dlm_command();
        dlm.args(["lock", "ledger", "--", "sh", "-c"]);
        dlm.arg("echo $GLOCKWORK_TOKEN; read line");
        let child = dlm.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.expect("dlm starts");
        let output = BufReader::new(child.stdout.take().expect("piped"));
        let line = output.lines().next_line().await.expect("text");
        let token = line.expect("the command runs").parse().expect("a token");
        Self { child, token }
    }

    /// Ends the command, checks that it never lost the lock, and returns its token.
    async fn finish(mut self) -> u64 {
        let input = self.child.stdin.as_mut().expect("piped");
        input.write_all(b"\n").await.expect("the command runs");
        let status = self.child.wait().await.expect("a child");
        assert!(status.success(), "{status}");
        self.token
    }
}

/// Checks that a second holder waits for the first, and then gets a larger fencing token. `asked` is the number of the
/// server whose status is polled.
async fn hand_over(servers: &Servers, first: Holder, asked: usize) {
    let is_released = Cell::new(false);
    let release = async {
        let is_waited_for = |status: Value| status["waiting"] == 1;
        while !servers.status(asked).await.is_some_and(is_waited_for) {
            sleep(Duration::from_millis(50)).await;
        }
        is_released.set(true);
        first.finish().await
    };
    let take = async {
        let second = Holder::start(servers).await;
        assert!(is_released.get(), "two commands hold the lock");
        second
    };
    let (first, second) = tokio::join!(release, take);
    assert!(second.finish().await > first);
}

#[tokio::test]
async fn a_lock_passes_from_one_command_to_the_next() {
    within(LIMIT, "a lock", async {
        let servers = servers(1).await;
        hand_over(&servers, Holder::start(&servers).await, 1).await;
    })
    .await;
}

#[tokio::test]
async fn a_lock_outlives_the_death_of_any_server() {
    within(LIMIT, "a failover", async {
        let mut servers = servers(3).await;
        for dead in servers.numbers() {
            let holder = Holder::start(&servers).await;
            servers.kill(dead).await;
            hand_over(&servers, holder, dead % 3 + 1).await;
            servers.restart(dead);
            servers.ready().await;
        }
    })
    .await;
}

/// The demo runs crosswise direct I/O under each locking policy. Only `block` does nothing against deadlocks.
#[tokio::test]
async fn the_demo_deadlocks_only_without_a_policy() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut demo = Command::new(program("glockwork-demo"));
    demo.args(["--json", "--stress", "--seconds", "1", "--seed", "5"]);
    let output = demo.current_dir(&directory).kill_on_drop(true).output();
    let output = within(LIMIT, "the demo", output)
        .await
        .expect("the demo starts");
    let report: Value = succeeded(&output).parse().expect("JSON");
    let runs = report["policies"].as_array().expect("a list");
    assert_eq!(runs.len(), fs_node::Policy::ALL.len(), "{report}");
    for run in runs {
        assert_eq!(run["data_errors"], 0, "{run}");
        assert_eq!(run["deadlocked"], run["policy"] == "block", "{run}");
    }
}

#[test]
fn an_interrupted_mkfs_can_be_repeated() {
    let directory = tempfile::tempdir().expect("a directory");
    let volume = directory.path().join("volume");
    let made = File::create(&volume).and_then(|file| file.set_len(64 << 20));
    made.expect("a file");
    let mkfs = |before: &str| {
        let mut shell = std::process::Command::new("sh");
        let script = format!(r#"{before}; exec "$0" mkfs -q -J 8 "$1""#);
        shell.arg("-c").arg(script).arg(program("fs-node"));
        shell.arg(&volume).status().expect("a shell").success()
    };
    // The kernel ends the first run at its first write beyond 4 MiB.
    assert!(!mkfs("ulimit -c 0; ulimit -f 8192"));
    let written = fs::read(&volume).expect("the file");
    assert!(written[1 << 17..1 << 20].iter().any(|&byte| byte != 0));
    assert!(mkfs(":"));
    assert!(!mkfs(":"), "a finished volume is overwritten");
}

/// A node that serves a mount. Dropping it removes the mount, even after a failure.
struct Mounted {
    node: Process,
    path: PathBuf,
}

impl Mounted {
    async fn start(servers: &Servers, volume: &Path, name: &str) -> Self {
        let path = servers.dir().join(name);
        fs::create_dir(&path).expect("a mount point");
        let mut mount = Command::new(program("fs-node"));
        mount.args(["mount", "--foreground", "--name", name]);
        mount.args([volume, &path]);
        mount.env("GLOCKWORK_ENDPOINTS", servers.endpoints());
        let node = Process::start(name, &mut mount, &path.with_extension("log"));
        let mut node = node.expect("fs-node starts");
        let device = |path: &Path| fs::metadata(path).expect("a directory").dev();
        while device(&path) == device(servers.dir()) {
            assert_eq!(node.ended(), None, "{}", node.log_tail());
            sleep(Duration::from_millis(50)).await;
        }
        Self { node, path }
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let mut unmount = std::process::Command::new("sh");
        unmount.args(["-c", "umount -l \"$0\" || fusermount3 -uz \"$0\""]);
        let _ = unmount.arg(&self.path).output();
    }
}

#[tokio::test]
async fn one_mount_reads_the_other_mounts_writes() {
    let device = File::options().read(true).write(true).open("/dev/fuse");
    let may_mount = "unshare -m true || test -u \"$(command -v fusermount3)\"";
    let device = device.map_err(|error| format!("/dev/fuse: {error}"));
    if !has("fuse", device) || !has_program("fuse", may_mount) {
        return;
    }
    within(LIMIT, "two mounts", async {
        let servers = servers(1).await;
        let volume = servers.dir().join("volume");
        let mut mkfs = Command::new(program("fs-node"));
        mkfs.args(["mkfs", "-q", "-j", "2", "-J", "8", "-t", "test:test"]);
        run(mkfs.arg(&volume).arg("64m")).await;
        let one = Mounted::start(&servers, &volume, "one").await;
        let other = Mounted::start(&servers, &volume, "other").await;
        for (from, to, text) in [(&one, &other, "hello"), (&other, &one, "hi")] {
            fs::write(from.path.join("file"), text).expect("written");
            assert_eq!(fs::read_to_string(to.path.join("file")).unwrap(), text);
        }
        for mut mounted in [one, other] {
            let status = mounted.node.terminate().await;
            assert!(status.success(), "{}", mounted.node.log_tail());
        }
    })
    .await;
}
