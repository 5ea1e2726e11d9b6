//! Runs `deploy/cluster smoke`, which starts a cluster in containers, injects faults and removes the cluster. Also
//! checks that Compose alone builds the image.

use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};
use std::thread::sleep;
use std::time::{Duration, Instant};

use glockwork_testing::needs::has_docker;
use glockwork_testing::programs::program;
use glockwork_testing::repository;
use rustix::process::{Pid, Signal, kill_process_group};
use tests::cluster::has_userfaultfd;

/// Each step of the script has its own timeout, and together they are far below this timeout for the whole script.
const LIMIT: Duration = Duration::from_secs(600);
/// How long the script may take to clean up after SIGTERM.
const CLEANING_MAX: Duration = Duration::from_secs(120);

#[test]
fn a_cluster_in_containers_starts_survives_faults_and_is_removed() {
    if !has_docker() || !has_userfaultfd() {
        return;
    }
    let dlm = program("dlm");
    let mut smoke = Command::new(repository("deploy/cluster"));
    smoke
        .arg("smoke")
        .arg("--from")
        .arg(dlm.parent().expect("a directory"));
    // The script must not inherit the endpoints of another cluster.
    smoke.env_remove("GLOCKWORK_ENDPOINTS").process_group(0);
    let mut smoke = Ended(smoke.spawn().expect("deploy/cluster"));
    let status = smoke.within(LIMIT).expect("the script ends in time");
    assert!(status.success(), "{status}");
}

/// Has Compose create two containers without their image, and starts neither. The base images are a stand-in, in which
/// cargo copies `true` and the other build tools are `true`. The variables only keep the names apart from other
/// clusters.
const BUILD: &str = r#"
compose() { if docker compose version >/dev/null 2>&1; then docker compose "$@"; else docker-compose "$@"; fi; }
tools=$0 name=glockwork-compose-$$
export GLOCKWORK_CLUSTER=$name GLOCKWORK_IMAGE=$name GLOCKWORK_NET=10.99.$(($$ % 256))
export GLOCKWORK_RUST_IMAGE=$name-base GLOCKWORK_BASE_IMAGE=$name-base
clean() {
    set +e
    compose down --volumes
    docker image prune --all --force --filter "label=$name"
    docker rmi "$name-tools"
}
trap clean EXIT
trap 'exit 1' TERM

for tool in dlm-server dlm fs-node groupadd useradd install strip; do ln -s /bin/true "$tools/$tool"; done
# mkdir fails if the build was given the host's target directory.
echo 'mkdir target target/release && cd /usr/bin && cp dlm-server dlm fs-node "$OLDPWD/target/release"' >"$tools/cargo"
chmod +x "$tools/cargo"
set --
for tool in cargo groupadd useradd install strip; do set -- "$@" --with "$tools/$tool"; done
deploy/image --from "$tools" "$@" "$name-tools"
# Every image of the build inherits the label.
printf 'FROM %s-tools\nLABEL %s=""\n' "$name" "$name" | docker build --tag "$name-base" -

# docker-compose 1.29 would wait for the servers' health before it creates a node.
compose up --no-start dlm1 fence
image=$(docker image inspect --format '{{.Id}}' "$name")
test "$(docker inspect --format '{{.Image}}' "$name-dlm1" "$name-fence" | uniq)" = "$image"
# deploy/cluster finds the volumes under these names.
docker volume inspect "${name}_dlm1"
"#;

#[test]
fn compose_alone_builds_a_missing_image() {
    if !has_docker() {
        return;
    }
    let tools = tempfile::tempdir().expect("a directory");
    let mut script = Command::new("sh");
    script
        .args(["-ec", BUILD])
        .arg(tools.path())
        .current_dir(repository(""))
        .process_group(0);
    let mut script = Ended(script.spawn().expect("a shell"));
    let status = script.within(LIMIT).expect("the script ends in time");
    assert!(status.success(), "{status}");
}

/// A fake `docker` in which node1 and node2 wait for their restart policy, node3 was stopped, and all but node1 are off
/// the network. It records what it does to the nodes.
const ENGINE: &str = r#"#!/bin/sh
for last; do :; done
case $* in
    restart*node? | "network connect"*node?) echo "$1 $last" >>"$0.done" ;;
    *State.Status*node[12]) echo restarting ;;
    *State.Status*node3) echo exited ;;
    *State.Status*) echo running ;;
    *Networks*node1) echo yes ;;
esac
"#;

#[test]
fn heal_restarts_only_a_container_that_awaits_its_restart_and_is_off_the_network() {
    let programs = tempfile::tempdir().expect("a directory");
    let engine = programs.path().join("docker");
    // A child process writes the file: if this process had it open for writing while another test forks, it could not
    // be executed.
    let written = Command::new("sh")
        .args(["-c", r#"printf %s "$1" >"$0" && chmod +x "$0""#])
        .arg(&engine)
        .arg(ENGINE)
        .status();
    assert!(written.expect("a shell").success());
    let path = std::env::var("PATH").expect("a path");
    let healed = Command::new(repository("deploy/cluster"))
        .arg("heal")
        .env("PATH", format!("{}:{path}", programs.path().display()))
        .env("GLOCKWORK_CLUSTER", "made-up")
        .output()
        .expect("deploy/cluster");
    assert!(healed.status.success(), "{healed:?}");
    let done = std::fs::read_to_string(engine.with_extension("done"));
    assert_eq!(
        done.expect("a record"),
        "restart made-up-node2\nnetwork made-up-node2\nnetwork made-up-node3\nnetwork made-up-node4\n"
    );
}

/// The script's process. If it is still running on drop, it gets SIGTERM and removes what it created.
struct Ended(Child);

impl Ended {
    fn within(&mut self, limit: Duration) -> Option<std::process::ExitStatus> {
        let until = Instant::now() + limit;
        while Instant::now() < until {
            if let Some(status) = self.0.try_wait().expect("a child") {
                return Some(status);
            }
            sleep(Duration::from_millis(100));
        }
        None
    }
}

impl Drop for Ended {
    fn drop(&mut self) {
        if self.within(Duration::from_millis(1)).is_none() {
            let _ = kill_process_group(Pid::from_child(&self.0), Signal::TERM);
            if self.within(CLEANING_MAX).is_none() {
                let _ = self.0.kill();
            }
        }
    }
}
