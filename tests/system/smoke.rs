//! Runs `deploy/cluster smoke`, which starts a cluster in containers, injects faults and removes the cluster. Also
//! checks that Compose alone builds the image.

use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Output};
use std::thread::sleep;
use std::time::{Duration, Instant};

use glockwork_testing::child::write_program;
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

/// Has Compose create two containers without their image, and starts neither. The base images are replaced by a mock
/// image, in which cargo copies `true` and most other build tools are `true`. The variables only keep the names apart
/// from other clusters.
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

for tool in dlm-server dlm fs-node groupadd useradd strip; do ln -s /bin/true "$tools/$tool"; done
# Only the build stage has a real install; the other one lacks the user.
printf '#!/bin/sh\n[ "$1" = -d ] || exec real-install "$@"\n' >"$tools/install"
cp "$(command -v install)" "$tools/real-install"
# mkdir fails if the build was given the host's target directory.
cat >"$tools/cargo" <<'END'
#!/bin/sh -e
[ -s fs-node/src/lib.rs ] || exec mkdir target target/debug
cd /usr/bin && cp dlm-server dlm fs-node "$OLDPWD/target/debug"
END
chmod +x "$tools/cargo" "$tools/install"
set -- --with find
for tool in cargo groupadd useradd install real-install strip; do set -- "$@" --with "$tools/$tool"; done
deploy/image --from "$tools" "$@" "$name-tools"
# Every image of the build inherits the label.
printf 'FROM %s-tools\nLABEL %s=""\n' "$name" "$name" | docker build --tag "$name-base" -

# docker-compose 1.29 would wait for the servers' health before it creates a node.
compose up --no-start dlm1 fence
image=$(docker image inspect --format '{{.Id}}' "$name")
test "$(docker inspect --format '{{.Image}}' "$name-dlm1" "$name-fence" | uniq)" = "$image"
# deploy/cluster finds the volumes under these names.
docker volume inspect "${name}_dlm1"

# The real cargo finds each of the programs' targets in the outline.
docker build --target outline --build-arg GLOCKWORK_RUST_IMAGE --tag "$name-outline" --file deploy/Dockerfile .
docker run --rm --pull never --volume "$tools:/out" "$name-outline" cp -r /outline /out
cargo tree --locked --offline --manifest-path "$tools/outline/Cargo.toml" --depth 0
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

/// A fake `docker` in which dlm3 was killed, node1 is paused and node2 is off the network. It records what it connects
/// and runs. Each `dlm` fails, as if it had missed that server.
const ENGINE_WITH_FAULTS: &str = r#"#!/bin/sh
for last; do :; done
case $* in
    "network connect"*) echo "connect $last" >>"$0.done" ;;
    run*" sh -c "*) exec sh -c "dlm() { echo \"\$*\" >>'$0.done'; false; }; $last" ;;
    run*) all=$*; echo "${all#* dlm }" >>"$0.done"; exit 1 ;;
    *State.Status*dlm3) echo exited ;;
    *State.Status*node1) echo paused ;;
    *State.Status*) echo running ;;
    *Networks*node2) ;;
    *Networks*) echo yes ;;
esac
"#;

/// Runs `deploy/cluster` with a script as its `docker`. Returns its output, and the script's record.
fn with_engine(script: &str, line: &str) -> (Output, String) {
    let programs = tempfile::tempdir().expect("a directory");
    let engine = programs.path().join("docker");
    write_program(&engine, script);
    let path = std::env::var("PATH").expect("a path");
    let output = Command::new(repository("deploy/cluster"))
        .args(line.split(' '))
        .env("PATH", format!("{}:{path}", programs.path().display()))
        .env("GLOCKWORK_CLUSTER", "made-up")
        .output()
        .expect("deploy/cluster");
    let done = std::fs::read_to_string(engine.with_extension("done"));
    (output, done.unwrap_or_default())
}

#[test]
fn heal_restarts_only_a_container_that_awaits_its_restart_and_is_off_the_network() {
    let (healed, done) = with_engine(ENGINE, "heal");
    assert!(healed.status.success(), "{healed:?}");
    assert_eq!(
        done,
        "restart made-up-node2\nnetwork made-up-node2\nnetwork made-up-node3\nnetwork made-up-node4\n"
    );
}

#[test]
fn heal_restores_all_links_of_a_node_while_a_server_is_down() {
    let (healed, done) = with_engine(ENGINE_WITH_FAULTS, "heal node2");
    assert!(healed.status.success(), "{healed:?}");
    assert!(String::from_utf8_lossy(&healed.stdout).contains("dlm3 is unreachable"));
    let mut done = Vec::from_iter(done.lines());
    done.sort_unstable();
    assert_eq!(
        done.join("; "),
        "connect made-up-node2; fault heal 1,node2; fault heal 2,node2; fault heal 3,node2"
    );
}

#[test]
fn the_status_lists_the_faults_of_containers_even_if_no_server_answers() {
    for line in ["status", "dlm status", "dlm status --json"] {
        let (output, _) = with_engine(ENGINE_WITH_FAULTS, line);
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        let said = if line.ends_with("--json") {
            output.stderr
        } else {
            output.stdout
        };
        let said = String::from_utf8_lossy(&said);
        let faults = said
            .lines()
            .filter_map(|line| Some(line.trim().split_once(';')?.0));
        assert_eq!(
            Vec::from_iter(faults),
            [
                "dlm3 is down",
                "node1 is paused",
                "node2 is off the network"
            ]
        );
    }
}

#[test]
fn a_split_cuts_exactly_the_links_between_its_groups() {
    for (line, expected) in [
        (
            "partition dlm1+node1",
            "1,2 1,3 2,node1 3,node1 1,node2 1,node3 1,node4",
        ),
        (
            "partition server1+server2+node1+node2+node3 node4",
            "1,3 2,3 3,node1 3,node2 3,node3 1,node4 2,node4 3,node4",
        ),
    ] {
        let (output, done) = with_engine(ENGINE_WITH_FAULTS, line);
        let links = done
            .lines()
            .map(|it| it.trim_start_matches("fault partition "));
        assert_eq!(Vec::from_iter(links).join(" "), expected, "{output:?}");
    }
}

#[test]
fn a_link_needs_a_server_and_another_member() {
    for (line, expected) in [
        ("partition server1,server2", "fault partition 1,2\n"),
        (
            "partition node1,dlm2 --one-way",
            "fault partition node1,2 --one-way\n",
        ),
        ("slow dlm1,node3 --delay 1s", "fault delay 1,node3 1s\n"),
        ("heal dlm2,dlm1", "fault heal 2,1\n"),
    ] {
        assert_eq!(with_engine(ENGINE_WITH_FAULTS, line).1, expected);
    }
    for line in [
        "partition node1,node2",
        "partition dlm1,server1",
        "partition dlm1,",
        "partition dlm1+dlm1",
        "partition dlm1+node9",
        "partition dlm1+dlm2+dlm3+node1+node2+node3+node4",
        "partition dlm1,dlm2 node1",
        "slow dlm1,dlm9",
        "slow dlm1 --one-way",
        "heal dlm1,dlm2,dlm3",
    ] {
        let (output, done) = with_engine(ENGINE_WITH_FAULTS, line);
        let lines = String::from_utf8_lossy(&output.stderr).lines().count();
        assert_eq!(
            (output.status.code(), lines, &*done),
            (Some(2), 1, ""),
            "{line}"
        );
    }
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
