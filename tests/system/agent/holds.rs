//! Tests Python and Go programs that hold locks through `dlm agent`, the daemon that has one session for all programs
//! of a host. A program holds its lock as long as its `Hold` stream to the agent is open.

use std::path::PathBuf;
use std::{env, fs};

use glockwork_testing::needs::has_program;
use glockwork_testing::output::assert_contains;
use glockwork_testing::programs::program;
use glockwork_testing::repository;
use rustix::process::Signal;
use tests::process::{Process, run, until};
use tokio::process::Command;

use super::stage::{Agent, LONG_LEASE_MS, Stage};

/// Long enough for an agent's restart on a busy machine.
const LEASE_MS: u32 = 4000;

/// Returns a command line for a Python program, if there is an interpreter with the package installed.
pub(super) fn python(script: &str) -> Option<Vec<PathBuf>> {
    let python = env::var("GLOCKWORK_PYTHON").unwrap_or_else(|_| "python3".into());
    let has = has_program("python", &format!("'{python}' -c 'import glockwork.locks'"));
    has.then(|| vec![python.into(), repository(script)])
}

/// Builds the Go example with Debian's packages.
async fn go(stage: &Stage) -> Option<Vec<PathBuf>> {
    let probe = "go version && command -v protoc-gen-go-grpc && cd /usr/share/gocode/src && ls google.golang.org/grpc github.com/golang/protobuf/proto/deprecated.go google.golang.org/protobuf";
    if !has_program("go", probe) {
        return None;
    }
    // Flags that also applied to the standard library would have Go compile it again.
    let build = "mkdir src
        protoc -I \"$1\" --go_out=src --go-grpc_out=src hold.proto
        GOGC=800 GO111MODULE=off GOPATH=$PWD:/usr/share/gocode go build -gcflags='google.golang.org/...=-N -l' -o hold \"$2\"";
    let sources = [
        repository("proto/proto"),
        repository("client/examples/hold.go"),
    ];
    run(Command::new("sh")
        .args(["-ec", build, "sh"])
        .args(sources)
        .current_dir(stage.path("")))
    .await;
    Some(vec![stage.path("hold")])
}

/// A program that prints a line each time it has checked that it holds the lock "nightly".
struct Worker(Process);

impl Worker {
    fn start(stage: &Stage, agent: &Agent, line: &[PathBuf], name: &str) -> Self {
        let mut command = stage.program(agent, &line[0]);
        Self(stage.start(name, command.args(&line[1..]).env("STEPS", "100000")))
    }

    /// Starts a worker that has the lock through the first agent, and a worker that waits through the second.
    async fn holder_and_waiter(stage: &Stage, agents: [&Agent; 2], line: &[PathBuf]) -> [Self; 2] {
        let holder = Self::start(stage, agents[0], line, "first");
        holder.works_for(0.0).await;
        let waiter = Self::start(stage, agents[1], line, "second");
        is_queued(stage).await;
        [holder, waiter]
    }

    /// Returns the time and the fencing token of each check that the program has printed.
    fn checks(&self) -> Vec<(f64, u64)> {
        let parse = |line: &str| {
            let (time, token) = line
                .strip_prefix("working at ")?
                .split_once(" with token ")?;
            Some((time.parse().ok()?, token.parse().ok()?))
        };
        self.0.log().lines().filter_map(parse).collect()
    }

    /// Waits until the program has held the lock for this many more seconds.
    async fn works_for(&self, seconds: f64) {
        let known = self.checks().len();
        until("the program works", async || {
            assert!(!self.0.log().contains("is lost"), "{}", self.0.log());
            matches!(self.checks()[known..], [(first, _), .., (last, _)] if last - first > seconds)
        })
        .await;
    }

    /// Waits until `next` has the lock, and checks that this worker had stopped reporting the lock as held before that.
    async fn loses_to(mut self, next: &Self) -> String {
        next.works_for(0.0).await;
        self.0.signal(Signal::CONT);
        until("the program has ended", async || self.0.ended().is_some()).await;
        let (last, first) = (*self.checks().last().unwrap(), next.checks()[0]);
        assert!(
            last.0 < first.0 && last.1 < first.1,
            "{last:?} and {first:?}"
        );
        assert!(self.0.log().contains("is lost"), "{}", self.0.log());
        self.0.log()
    }
}

async fn is_queued(stage: &Stage) {
    stage.until_dlm_says("locks --waiting", "nightly").await;
}

/// Passes the lock between two machines while a server, the network and the agents fail in turn.
async fn assert_exclusion_under_faults(mut stage: Stage, line: &[PathBuf]) {
    let (mut one, mut two) = (stage.agent("one", &[]).await, stage.agent("two", &[]).await);
    let [first, second] = Worker::holder_and_waiter(&stage, [&one, &two], line).await;
    stage.servers.kill(1).await;
    first.works_for(1.0).await;
    stage.servers.restart(1);
    stage.servers.ready().await;
    assert_eq!(second.checks(), []);
    // The network fails while the program is stopped.
    first.0.stop();
    stage.cut("one").await;
    first.loses_to(&second).await;
    stage.heal().await;
    one.until_it_says("has session", 2).await;
    // The agent dies for good.
    let third = Worker::start(&stage, &one, line, "third");
    is_queued(&stage).await;
    two.process.kill().await;
    second.loses_to(&third).await;
    two.start_again().await;
    // The agent hangs.
    let fourth = Worker::start(&stage, &two, line, "fourth");
    is_queued(&stage).await;
    one.process.stop();
    third.loses_to(&fourth).await;
    one.process.kill().await;
}

/// Restarts the agent while a program holds a lock. The program does not reclaim the lock from the new agent.
async fn assert_exclusion_after_an_agent_restart(stage: Stage, line: &[PathBuf]) {
    let (mut one, two) = (stage.agent("one", &[]).await, stage.agent("two", &[]).await);
    let [first, second] = Worker::holder_and_waiter(&stage, [&one, &two], line).await;
    one.crash().await;
    first.loses_to(&second).await;
}

#[tokio::test]
async fn the_python_example_never_reports_a_lock_that_another_holds() {
    let Some(line) = python("client/examples/hold.py") else {
        return;
    };
    tokio::join!(
        assert_exclusion_under_faults(Stage::new(3, LEASE_MS).await, &line),
        assert_exclusion_after_an_agent_restart(Stage::new(1, LEASE_MS).await, &line),
    );
}

#[tokio::test]
async fn the_go_example_never_reports_a_lock_that_another_holds() {
    let stage = Stage::new(3, LEASE_MS).await;
    let Some(line) = go(&stage).await else { return };
    assert_exclusion_under_faults(stage, &line).await;
}

#[tokio::test]
async fn the_python_package_keeps_its_lock_through_an_agent_restart_and_reports_a_loss() {
    let Some(line) = python("tests/system/agent/package.py") else {
        return;
    };
    let stage = Stage::new(1, LEASE_MS).await;
    let (mut one, mut two) = (stage.agent("one", &[]).await, stage.agent("two", &[]).await);
    let [first, mut second] = Worker::holder_and_waiter(&stage, [&one, &two], &line).await;
    for agent in [&mut one, &mut two] {
        agent.crash().await;
    }
    first.works_for(f64::from(LEASE_MS) / 1000.0 + 0.5).await;
    assert_eq!(second.checks(), []);
    stage.cut("one").await;
    let said = first.loses_to(&second).await;
    assert_contains(&said, &["told\n", "LockLost: the lock \"nightly\" is lost"]);
    second.0.kill().await;
    // A killed program's lock becomes free.
    stage.until_dlm_says("locks", "no locks").await;
}

#[tokio::test]
async fn the_python_package_keeps_no_block_running_beside_the_next_holder() {
    let Some(mut line) = python("") else { return };
    // The block neither checks its lock nor lets the exception out.
    let script = "import time
from glockwork import locks
with locks.hold('nightly') as lock:
    while True:
        try:
            print('working at', time.monotonic(), 'with token', lock.token, flush=True)
            time.sleep(0.02)
        except locks.LockLost: pass";
    line.splice(1.., ["-c".into(), script.into()]);
    let stage = Stage::new(1, LEASE_MS).await;
    let (one, two) = (stage.agent("one", &[]).await, stage.agent("two", &[]).await);
    let [first, second] = Worker::holder_and_waiter(&stage, [&one, &two], &line).await;
    stage.cut("one").await;
    let said = first.loses_to(&second).await;
    assert!(said.contains("ending the process"), "{said}");
}

#[tokio::test]
async fn a_holder_learns_that_its_waiter_has_left_whichever_server_is_the_master() {
    let Some(line) = python("") else { return };
    let stage = Stage::new(3, LONG_LEASE_MS).await;
    let agent = stage.agent("one", &[]).await;
    let script = "import socket, json, os, time
from concurrent.futures import ThreadPoolExecutor
from glockwork import locks
def hold(name):
    with locks.hold(bytes([name])) as lock, socket.socket(socket.AF_UNIX) as waiter:
        waiter.connect(os.environ['GLOCKWORK_AGENT'] + '/hold')
        waiter.sendall(json.dumps(dict(lockspace='', name=[name], mode=4, ticket=[], task=0)).encode() + b'\\n')
        while lock.wanted != 'PR': time.sleep(0.05)
        waiter.close()
        while lock.wanted: time.sleep(0.05)
list(ThreadPoolExecutor(12).map(hold, range(0, 252, 21)))";
    run(stage.program(&agent, &line[0]).args(["-c", script])).await;
}

#[test]
fn the_python_package_passes_its_own_tests() {
    let Some(line) = python("client/python/tests") else {
        return;
    };
    let programs = ["dlm", "dlm-server"].map(program);
    let mut pytest = std::process::Command::new(&line[0]);
    pytest
        .args(["-B", "-m", "pytest", "-p", "no:cacheprovider"])
        .arg(&line[1]);
    pytest.env("GLOCKWORK_PROGRAMS", programs[0].parent().unwrap());
    assert!(pytest.status().unwrap().success());
}

#[tokio::test]
async fn the_manuals_python_instructions_work_without_root() {
    let Some(line) = python("") else { return };
    if !has_program("root", "unshare -n true") {
        return;
    }
    let manual = fs::read_to_string(repository("docs/clients.md")).unwrap();
    let block = |kind: &str| {
        manual
            .split(kind)
            .nth(1)
            .unwrap()
            .split("```")
            .next()
            .unwrap()
    };
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("example.py"), block("```python\n")).unwrap();
    // The page's server has a fixed port, and the user may not be able to reach the repository.
    let as_root = r#"ip link set lo up
        cp "$1" "$2" .
        cp -r "$("$3" -c 'import glockwork; print(*glockwork.__path__)')" .
        chown -R 54321 .
        export HOME=$PWD PATH=$PWD:$PATH
        unset XDG_STATE_HOME XDG_RUNTIME_DIR
        exec setpriv --reuid 54321 --regid 54321 --clear-groups bash -ec "$4""#;
    let typed = block("```console\n").replace("$ ", "")
        + "trap 'kill $(jobs -p); wait' EXIT; /usr/bin/python3 example.py";
    let mut shell = Command::new("unshare");
    shell.args(["-n", "sh", "-ec", as_root, "sh"]);
    shell
        .args(["dlm", "dlm-server"].map(program))
        .arg(&line[0])
        .arg(typed);
    let said = run(shell.current_dir(&home)).await;
    assert!(said.contains("writing 2 with token"), "{said}");
}

#[tokio::test]
async fn the_manuals_examples_and_the_packages_messages_are_up_to_date() {
    let manual = fs::read_to_string(repository("docs/clients.md")).unwrap();
    let [python_example, go_example] = ["py", "go"]
        .map(|end| fs::read_to_string(repository(format!("client/examples/hold.{end}"))).unwrap());
    assert!(manual.contains(&python_example));
    assert!(manual.contains(&go_example[go_example.find("func main").unwrap()..]));
    let Some(line) = python("") else { return };
    let stage = Stage::new(1, LONG_LEASE_MS).await;
    fs::write(
        stage.path("descriptors"),
        glockwork_proto::AGENT_DESCRIPTORS,
    )
    .unwrap();
    let compare = "from glockwork import hold_pb2; from google.protobuf import descriptor_pb2 as d
ours = d.FileDescriptorSet.FromString(open('descriptors', 'rb').read()).file[0]
its = d.FileDescriptorProto.FromString(hold_pb2.DESCRIPTOR.serialized_pb)
fields = lambda file: [(f.name, f.number, f.type) for m in file.message_type for f in m.field]
assert fields(ours) == fields(its), 'run protoc as CONTRIBUTING.md says'";
    run(Command::new(&line[0])
        .args(["-c", compare])
        .current_dir(stage.path("")))
    .await;
}
